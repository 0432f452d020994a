package main

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// A model returns all that an operation may do to a key in a sequential store.
//
// States are text, and empty for a key that does not exist. A set is its sorted members, separated by spaces, and a hash
// is a set of `field=value`. A sorted set is a hash of scores. A list is its elements in order, separated by spaces.
type model func(state string) []result

type result struct{ state, reply string }

func just(state, reply string) []result { return []result{{state, reply}} }

func read(state string) []result { return just(state, state) }

func swap(value string) model {
	return func(state string) []result { return just(value, state) }
}

func store(value string) model {
	return func(string) []result { return just(value, "OK") }
}

func remove(state string) []result { return just("", count(state != "")) }

// storeIf replies yes or no.
func storeIf(holds func(state string) bool, value, yes, no string) model {
	return func(state string) []result {
		if holds(state) {
			return just(value, yes)
		}
		return just(state, no)
	}
}

func exists(state string) bool { return state != "" }

func is(value string) func(string) bool {
	return func(state string) bool { return state == value }
}

func appendText(value string) model {
	return func(state string) []result { return just(state+value, strconv.Itoa(len(state+value))) }
}

func increment(amount int) model {
	return func(state string) []result {
		number, _ := strconv.Atoi(state)
		return read(strconv.Itoa(number + amount))
	}
}

// onField applies the model of a string to one field of a hash.
func onField(field string, inner model) model {
	return func(state string) []result {
		old := ""
		for _, pair := range strings.Fields(state) {
			if value, found := strings.CutPrefix(pair, field+"="); found {
				old, state = value, without(state, pair)
			}
		}
		results := inner(old)
		for i, r := range results {
			if results[i].state = state; r.state != "" {
				results[i].state = with(state, field+"="+r.state)
			}
		}
		return results
	}
}

// create stores a value, and replies whether there was none.
func create(value string) model {
	return func(state string) []result { return just(value, count(state == "")) }
}

func addMember(member string) model {
	return func(state string) []result {
		next := with(state, member)
		return just(next, count(next != state))
	}
}

func removeMember(member string) model {
	return func(state string) []result {
		next := without(state, member)
		return just(next, count(next != state))
	}
}

func pop(state string) (results []result) {
	if state == "" {
		return read(state)
	}
	for _, member := range strings.Fields(state) {
		results = append(results, result{without(state, member), member})
	}
	return results
}

func length(list string) []result { return just(list, strconv.Itoa(len(strings.Fields(list)))) }

func pushLeft(element string) model {
	return func(list string) []result { return length(strings.TrimSpace(element + " " + list)) }
}

func pushRight(element string) model {
	return func(list string) []result { return length(strings.TrimSpace(list + " " + element)) }
}

func popLeft(list string) []result {
	first, rest, _ := strings.Cut(list, " ")
	return just(rest, first)
}

func popRight(list string) []result {
	last := strings.LastIndex(list, " ") + 1
	return just(strings.TrimSpace(list[:last]), list[last:])
}

func rotateRight(list string) []result {
	popped := popRight(list)[0]
	return just(strings.TrimSpace(popped.reply+" "+popped.state), popped.reply)
}

func keepFirst(limit int) model {
	return func(list string) []result {
		elements := strings.Fields(list)
		return just(strings.Join(elements[:min(limit, len(elements))], " "), "OK")
	}
}

// parseScore takes a score or `member=score`. A missing score is 0.
func parseScore(text string) float64 {
	score, _ := strconv.ParseFloat(text[strings.Index(text, "=")+1:], 64)
	return score
}

func addScore(amount string) model {
	return func(score string) []result {
		return read(strconv.FormatFloat(parseScore(score)+parseScore(amount), 'f', -1, 64))
	}
}

func raiseScore(score string) model {
	return storeIf(func(old string) bool { return old == "" || parseScore(old) < parseScore(score) }, score, "1", "0")
}

func byScore(a, b string) int {
	if order := cmp.Compare(parseScore(a), parseScore(b)); order != 0 {
		return order
	}
	return cmp.Compare(a, b)
}

func popByScore(choose func(pairs []string, order func(a, b string) int) string) model {
	return func(state string) []result {
		if state == "" {
			return read(state)
		}
		pair := choose(strings.Fields(state), byScore)
		return just(without(state, pair), strings.Replace(pair, "=", " ", 1))
	}
}

func removeFirstRank(state string) []result {
	return just(popByScore(slices.MinFunc[[]string])(state)[0].state, count(state != ""))
}

func removeUpTo(limit string) model {
	return func(state string) []result {
		pairs := strings.Fields(state)
		kept := slices.DeleteFunc(strings.Fields(state), func(pair string) bool { return parseScore(pair) <= parseScore(limit) })
		return just(strings.Join(kept, " "), strconv.Itoa(len(pairs)-len(kept)))
	}
}

// then is a transaction of two commands.
func then(first, second model) model {
	return func(state string) (results []result) {
		for _, a := range first(state) {
			for _, b := range second(a.state) {
				results = append(results, result{b.state, a.reply + " " + b.reply})
			}
		}
		return results
	}
}

func with(set, member string) string { return sorted(without(set, member) + " " + member) }

func without(set, member string) string {
	return strings.Join(slices.DeleteFunc(strings.Fields(set), is(member)), " ")
}

func sorted(set string) string {
	members := strings.Fields(set)
	slices.Sort(members)
	return strings.Join(members, " ")
}

func count(one bool) string {
	if one {
		return "1"
	}
	return "0"
}
