package main

import (
	"slices"
	"strconv"
	"strings"
)

// In these workloads, a key stands for a group of Redis strings with one history. Its state is their values, separated
// by spaces, as in the reply to MGET.
const groupSize = 3

// Longer than any run, and shorter than the error of a wrong clock.
const daySeconds = "86400"

var serial = &bucket{name: "redis-0", mode: "serial"}

var serialWorkloads = []*workload{
	{"several-strings", serial, []command{readGroup, readOne, mset, msetnx, rename, delTwo, moveAndAppend, setExpiring, watchTwo}},
	{"transfers", serial, []command{readGroup, transfer, transfer, incrementOne}},
	severalLists,
	severalSets,
}

// A selection is the members of a group in a random order.
type selection struct {
	*client
	key     *key
	members []int
}

// onGroup makes a command from a function that chooses a model and the commands, in which X, Y and Z stand for the keys.
func onGroup(name string, choose func(s selection) (m model, script string)) command {
	return command{name: name, run: func(c *client, k *key) error {
		s := selection{c, k, c.random.Perm(groupSize)}
		m, script := choose(s)
		_, err := s.run(operation{model: m, plainRead: strings.HasSuffix(name, "GET")}, script)
		return err
	}}
}

func (s selection) commands(script string) (commands [][]string) {
	for line := range strings.SplitSeq(script, " / ") {
		words := strings.Fields(line)
		for i, word := range words {
			if at := slices.Index([]string{"X", "Y", "Z"}, word); at >= 0 {
				words[i] = s.key.name + ":" + strconv.Itoa(s.members[at])
			} else if source, isScript := scripts[word]; isScript {
				words[i] = source
			}
		}
		commands = append(commands, words)
	}
	return commands
}

func (s selection) run(op operation, script string) (string, error) {
	commands := s.commands(script)
	for _, words := range commands {
		op.text += strings.Join(strings.Fields(strings.Join(words, " ")), " ") + " / "
	}
	return s.perform(s.key, op, func() (string, error) { return s.send(s.key.bucket, commands...) })
}

// step makes a model from a function that changes the values of X, Y and Z, and returns the reply.
func (s selection) step(change func(x, y, z *string) string) model {
	return func(state string) []result {
		values := make([]string, groupSize)
		copy(values, strings.Split(state, " "))
		reply := change(&values[s.members[0]], &values[s.members[1]], &values[s.members[2]])
		return just(strings.TrimRight(strings.Join(values, " "), " "), reply)
	}
}

func add(value *string, amount int) string {
	*value = increment(amount)(*value)[0].state
	return *value
}

var (
	readGroup = onGroup("MGET", func(s selection) (model, string) {
		return s.step(func(x, y, z *string) string { return *x + " " + *y + " " + *z }), "MGET X Y Z"
	})
	readOne = onGroup("GET", func(s selection) (model, string) {
		return s.step(func(x, _, _ *string) string { return *x }), "GET X"
	})
	mset = onGroup("MSET", func(s selection) (model, string) {
		value := s.value()
		return s.step(func(x, y, _ *string) string {
			*x, *y = value, value
			return "OK"
		}), "MSET X " + value + " Y " + value
	})
	msetnx = onGroup("MSETNX", func(s selection) (model, string) {
		value := s.value()
		return s.step(func(x, y, _ *string) string {
			if *x+*y != "" {
				return "0"
			}
			*x, *y = value, value
			return "1"
		}), "MSETNX X " + value + " Y " + value
	})
	rename = onGroup("RENAME", func(s selection) (model, string) {
		return s.step(func(x, y, _ *string) string {
			if *x == "" {
				return noSuchKey
			}
			*x, *y = "", *x
			return "OK"
		}), "RENAME X Y"
	})
	delTwo = onGroup("DEL", func(s selection) (model, string) {
		return s.step(func(x, y, _ *string) string {
			deleted := len(strings.Fields(*x + " " + *y))
			*x, *y = "", ""
			return strconv.Itoa(deleted)
		}), "DEL X Y"
	})
	moveAndAppend = onGroup("MULTI GETDEL APPEND", func(s selection) (model, string) {
		value := s.value()
		return s.step(func(x, y, _ *string) string {
			taken := *x
			*x, *y = "", *y+value
			return taken + " " + strconv.Itoa(len(*y))
		}), "MULTI / GETDEL X / APPEND Y " + value + " / EXEC"
	})
	setExpiring = onGroup("SET EX", func(s selection) (model, string) {
		value := s.value()
		return s.step(func(x, _, _ *string) string {
			*x = value
			return "OK"
		}), "SET X " + value + " EX " + daySeconds
	})
	transfer = onGroup("MULTI DECRBY INCRBY", func(s selection) (model, string) {
		amount := 1 + s.random.Intn(1000)
		text := strconv.Itoa(amount)
		return s.step(func(x, y, _ *string) string { return add(x, -amount) + " " + add(y, amount) }),
			"MULTI / DECRBY X " + text + " / INCRBY Y " + text + " / EXEC"
	})
	incrementOne = onGroup("INCR", func(s selection) (model, string) {
		return s.step(func(x, _, _ *string) string { return add(x, 1) }), "INCR X"
	})
)

// watchTwo writes Z on the condition that X and Y are still what it has read.
var watchTwo = command{name: "WATCH", run: func(c *client, k *key) error {
	s := selection{c, k, c.random.Perm(groupSize)}
	both := s.step(func(x, y, _ *string) string { return *x + " " + *y })
	seen, err := s.run(operation{model: both, plainRead: true}, "WATCH X Y / MGET X Y")
	if err != nil {
		return err
	}
	value := c.value()
	_, err = s.run(operation{model: s.step(func(x, y, z *string) string {
		if *x+" "+*y != seen {
			return "a conflict"
		}
		*z = value
		return "OK"
	})}, "MULTI / SET Z "+value+" / EXEC")
	return err
}}
