package main

import (
	"fmt"
	"slices"
	"strings"
)

// At a local level, a plain ZADD merges, so it is not ordered with atomic pops, and checkMembers takes the place of Porcupine.
var mergingScores = &workload{"zsets-merging", merging, []command{
	plainRead("ZRANGE", verbatim, "0", "-1"), addNewMember, addNewMember, addNewMember, zpopmin, zpopmax,
}}

var addNewMember = command{name: "ZADD", run: func(c *client, k *key) error {
	member := c.value()
	_, score := c.number()
	_, err := c.perform(k, operation{text: "ZADD " + score + " " + member, merged: member}, func() (string, error) {
		return c.send(k.bucket, []string{"ZADD", k.name, score, member})
	})
	return err
}}

// checkMembers takes a history of adds of unique members, single pops, and reads of all members. It returns an error if an
// acknowledged member is lost, or if one is popped twice, is read after its pop, or appears without an add.
func checkMembers(records []record) error {
	adds, pops := map[string]record{}, map[string]record{}
	var reads, unknownPops []record
	for _, r := range records {
		switch {
		case r.outcome == refused:
		case r.merged != "":
			adds[r.merged] = r
		case r.plainRead:
			reads = append(reads, r)
		case r.outcome == unknown:
			unknownPops = append(unknownPops, r)
		case r.reply != "":
			member := strings.Fields(r.reply)[0]
			if other, found := pops[member]; found {
				return fmt.Errorf("%s was popped twice: %v, and %v", member, other, r)
			}
			pops[member] = r
		}
	}
	wasAdded := func(member string, before record) bool {
		add, found := adds[member]
		return found && add.called <= before.returned
	}
	for member, pop := range pops {
		if !wasAdded(member, pop) {
			return fmt.Errorf("%s was popped but not added: %v", member, pop)
		}
	}
	for _, read := range reads {
		members := strings.Fields(read.reply)
		for i, member := range members {
			if !wasAdded(member, read) || slices.Contains(members[:i], member) {
				return fmt.Errorf("%s was read more often than added: %v", member, read)
			}
			if pop, found := pops[member]; found && pop.returned < read.called {
				return fmt.Errorf("%s was read after its pop: %v", member, read)
			}
		}
		var missing []string
		for member, add := range adds {
			pop, popped := pops[member]
			mayBeGone := popped && pop.called <= read.returned
			if add.outcome == answered && add.returned < read.called && !mayBeGone && !slices.Contains(members, member) {
				missing = append(missing, member)
			}
		}
		// A pop with an unknown outcome may have taken one.
		taken := 0
		for _, pop := range unknownPops {
			if pop.called <= read.returned {
				taken++
			}
		}
		if len(missing) > taken {
			return fmt.Errorf("%v are lost, and unknown pops explain only %d: %v", missing, taken, read)
		}
	}
	return nil
}
