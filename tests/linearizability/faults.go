package main

import (
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"syscall"
	"time"
)

const (
	// Longer than a client waits, so that commands are left unanswered and may take effect later.
	faultTime = clientTimeout + 500*time.Millisecond
	calmTime  = time.Second
)

type faultKind int

const (
	kill faultKind = iota
	killTwo
	partition
	pause
	slow
	join
)

type fault struct {
	kind        faultKind
	description string
	// The node that it is aimed at, or the first of them.
	node int
	// From just before it was ordered until its repair began.
	from, to time.Duration
}

func (f fault) overlaps(r record) bool { return r.returned >= f.from && r.called <= f.to }

// injectFaults goes through all kinds in random order, again and again for two thirds of the time. The join comes last,
// because the console takes no commands until it is done.
func injectFaults(c *cluster, l *load, random *rand.Rand, duration time.Duration) (faults []fault) {
	c.wait(calmTime)
	var kinds []int
	for c.err == nil && (len(faults) < int(join) || l.now() < duration*2/3) {
		if len(kinds) == 0 {
			kinds = random.Perm(int(join))
		}
		faults, kinds = append(faults, inject(c, l, random, faultKind(kinds[0]))), kinds[1:]
		c.wait(calmTime)
	}
	return append(faults, joinNode(c, l, random, duration/3))
}

// joinNode adds a node, and pauses another while partitions move. It waits no longer than duration: a whole join under
// load takes about 40 s.
func joinNode(c *cluster, l *load, random *rand.Rand, duration time.Duration) fault {
	f := fault{kind: join, node: nodes, from: l.now()}
	process := c.processOf(random.Intn(nodes))
	c.order("is joining", "add")
	l.addClients(f.node)
	ready := fmt.Sprintf("node %d is ready", f.node)
	done := c.watch(ready, duration/3)
	if !done && c.err == nil {
		if c.err = process.Signal(syscall.SIGSTOP); c.err == nil {
			done = c.watch(ready, faultTime)
			c.err = errors.Join(c.err, process.Signal(syscall.SIGCONT))
		}
	}
	done = done || c.watch(ready, max(calmTime, f.from+duration-l.now()))
	f.description, f.to = fmt.Sprintf("join %d, unfinished", f.node), l.now()
	if done {
		f.description = fmt.Sprintf("join %d", f.node)
	}
	return f
}

func inject(c *cluster, l *load, random *rand.Rand, kind faultKind) fault {
	order := random.Perm(nodes)
	a, b := order[0], order[1]
	f := fault{kind: kind, node: a, from: l.now()}
	hold := func(format string, arguments ...any) {
		c.wait(faultTime)
		f.description, f.to = fmt.Sprintf(format, arguments...), l.now()
	}
	switch kind {
	case kill:
		c.order("was killed", "kill %d", a)
		hold("kill %d", a)
		c.order("is ready", "start %d", a)
	case killTwo:
		// Delayed frames die with the node, which leaves its rounds half done. Some keys then have no majority.
		c.order("are delayed", "slow %d 100ms", a)
		c.wait(300 * time.Millisecond)
		c.order("was killed", "kill %d", a)
		c.order("was killed", "kill %d", b)
		hold("kill %d and %d", a, b)
		c.order("is healed", "heal")
		c.order("is ready", "start %d", a)
		c.order("is ready", "start %d", b)
	case partition:
		sides := []string{fmt.Sprint(a), fmt.Sprintf("%d,%d", a, b), fmt.Sprintf("%d | %d", a, b)}[random.Intn(3)]
		c.order("is partitioned", "partition %s", sides)
		hold("partition %s", sides)
		c.order("is healed", "heal")
	case pause:
		c.order("is paused", "pause %d", a)
		hold("pause %d", a)
		c.order("has resumed", "resume %d", a)
	case slow:
		delay := 20 + random.Intn(400)
		c.order("are delayed", "slow %d %dms", a, delay)
		hold("slow %d %dms", a, delay)
		c.order("is healed", "heal")
	}
	return f
}

// judgeFaults prints what clients saw of each fault. Those that cut clients off must have made operations fail.
func judgeFaults(faults []fault, records []record) error {
	var problems []error
	hit := map[faultKind]bool{}
	for _, f := range faults {
		var succeeded, failed int
		for _, r := range records {
			if !f.overlaps(r) {
				continue
			}
			if r.outcome == answered {
				succeeded++
			} else if r.outcome != aborted {
				failed++
			}
		}
		hit[f.kind] = hit[f.kind] || failed > 0
		fmt.Printf("%5.1f s  %-18s %5d succeeded, %4d failed", f.from.Seconds(), f.description, succeeded, failed)
		if f.kind == kill {
			gap, before := longestGap(records, f.node, f.from, f.to), longestGap(records, f.node, f.from-calmTime, f.from)
			fmt.Printf("; longest gap on the other nodes %d ms (%d ms before the kill)", gap.Milliseconds(), before.Milliseconds())
			// Every key still has a majority.
			if gap >= faultTime {
				problems = append(problems, fmt.Errorf("%s: no atomic operation succeeded on the other nodes", f.description))
			}
		}
		fmt.Println()
	}
	if !hit[kill] || !hit[partition] || !hit[pause] {
		problems = append(problems, errors.New("a kill, a partition and a pause must each have made an operation fail"))
	}
	return errors.Join(problems...)
}

// longestGap returns the longest time without a successful atomic operation on any node but one. All clients use all
// current keys, so a single key that stalls soon stops them all.
func longestGap(records []record, without int, from, to time.Duration) (gap time.Duration) {
	times := []time.Duration{from, to}
	for _, r := range records {
		if r.outcome == answered && !r.plainRead && r.merged == "" && r.node != without && r.returned > from && r.returned < to {
			times = append(times, r.returned)
		}
	}
	slices.Sort(times)
	for i := 1; i < len(times); i++ {
		gap = max(gap, times[i]-times[i-1])
	}
	return gap
}
