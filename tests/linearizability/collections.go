package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// In these workloads, the keys of a group are lists or sets. The value of each is its elements, separated by commas.
var (
	severalLists = &workload{"several-lists", serial, []command{readLists, pushSeveral, pushSeveral, moveOne, moveAll, trimHead, rename}}
	severalSets  = &workload{"several-sets", serial, []command{readSets, addSeveral, addSeveral, moveMember, storeUnion, storeDifference}}
)

// The scripts get their keys as arguments, so that the leader does not know them in advance.
var scripts = map[string]string{
	"@lists": `local all = {}
		for i, key in ipairs(ARGV) do all[i] = table.concat(redis.call('LRANGE', key, 0, -1), ',') end
		return all`,
	"@sets": `local all = {}
		for i, key in ipairs(ARGV) do all[i] = table.concat(redis.call('SORT_RO', key, 'ALPHA'), ',') end
		return all`,
	"@moveAll": `local moved = 0
		while redis.call('LMOVE', ARGV[1], ARGV[2], 'LEFT', 'RIGHT') do moved = moved + 1 end
		return moved`,
}

func elements(value string) []string {
	return strings.FieldsFunc(value, func(letter rune) bool { return letter == ',' })
}

// setList stores the elements, and returns their number.
func setList(value *string, all ...[]string) string {
	joined := slices.Concat(all...)
	*value = strings.Join(joined, ",")
	return strconv.Itoa(len(joined))
}

func setMembers(value *string, all ...[]string) string {
	return setList(value, slices.Compact(slices.Sorted(slices.Values(slices.Concat(all...)))))
}

func difference(from, removed []string) []string {
	return slices.DeleteFunc(slices.Clone(from), func(member string) bool { return slices.Contains(removed, member) })
}

func (s selection) member() string { return fmt.Sprintf("member-%d", s.random.Intn(30)) }

func several(count int, next func() string) (all []string) {
	for range count {
		all = append(all, next())
	}
	return all
}

func readWith(script string) command {
	return onGroup("script that does a GET", func(s selection) (model, string) {
		return s.step(func(x, y, z *string) string { return *x + " " + *y + " " + *z }), "EVAL_RO " + script + " 0 X Y Z"
	})
}

var (
	readLists   = readWith("@lists")
	readSets    = readWith("@sets")
	pushSeveral = onGroup("RPUSH", func(s selection) (model, string) {
		pushed := several(8, s.value)
		return s.step(func(x, _, _ *string) string { return setList(x, elements(*x), pushed) }), "RPUSH X " + strings.Join(pushed, " ")
	})
	moveOne = onGroup("RPOPLPUSH", func(s selection) (model, string) {
		return s.step(func(x, y, _ *string) string {
			all := elements(*x)
			kept := max(len(all)-1, 0)
			setList(x, all[:kept])
			setList(y, all[kept:], elements(*y))
			return strings.Join(all[kept:], "")
		}), "RPOPLPUSH X Y"
	})
	moveAll = onGroup("script of LMOVE", func(s selection) (model, string) {
		return s.step(func(x, y, _ *string) string {
			all := elements(*x)
			setList(y, elements(*y), all)
			*x = ""
			return strconv.Itoa(len(all))
		}), "EVAL @moveAll 0 X Y"
	})
	trimHead = onGroup("LTRIM", func(s selection) (model, string) {
		return s.step(func(x, _, _ *string) string {
			all := elements(*x)
			setList(x, all[min(len(all), 20):])
			return "OK"
		}), "LTRIM X 20 -1"
	})
	addSeveral = onGroup("SADD", func(s selection) (model, string) {
		added := several(5, s.member)
		return s.step(func(x, _, _ *string) string {
			before := len(elements(*x))
			setMembers(x, elements(*x), added)
			return strconv.Itoa(len(elements(*x)) - before)
		}), "SADD X " + strings.Join(added, " ")
	})
	moveMember = onGroup("SMOVE", func(s selection) (model, string) {
		moved := []string{s.member()}
		return s.step(func(x, y, _ *string) string {
			if !slices.Contains(elements(*x), moved[0]) {
				return "0"
			}
			setMembers(x, difference(elements(*x), moved))
			setMembers(y, elements(*y), moved)
			return "1"
		}), "SMOVE X Y " + moved[0]
	})
	storeUnion = onGroup("SUNIONSTORE", func(s selection) (model, string) {
		return s.step(func(x, y, z *string) string { return setMembers(x, elements(*y), elements(*z)) }), "SUNIONSTORE X Y Z"
	})
	storeDifference = onGroup("SDIFFSTORE", func(s selection) (model, string) {
		return s.step(func(x, y, _ *string) string { return setMembers(x, difference(elements(*x), elements(*y))) }), "SDIFFSTORE X X Y"
	})
)
