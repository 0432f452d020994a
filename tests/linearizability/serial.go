package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"syscall"
	"time"
)

// A node gives up on the leader after 2.5 s, and its clients must wait for that.
const leaderTime = 2 * time.Second

// A leaderFault strikes the journal's leader, which is the first of the nodes. The other acceptors come next.
type leaderFault struct {
	name string
	// It may fail no request of another node's clients.
	isUnnoticed bool
	// It returns when the fault is over.
	inject func(p *processes, order []int)
}

var leaderFaults = []leaderFault{
	{"kill", true, func(p *processes, order []int) { p.killFor(faultTime, order[0]) }},
	{"freeze", true, func(p *processes, order []int) {
		p.signal(order[0], syscall.SIGSTOP)
		p.wait(faultTime + leaderTime)
		p.signal(order[0], syscall.SIGCONT)
	}},
	{"kill with the next acceptor", false, func(p *processes, order []int) { p.killFor(faultTime, order[:2]...) }},
	{"kill with all others", false, func(p *processes, order []int) { p.killFor(0, order...) }},
	{"isolate", true, func(p *processes, order []int) { p.cutFor(order[:1], order[1:], true) }},
	{"isolate with a node of clients", false, func(p *processes, order []int) {
		p.cutFor([]int{order[0], order[4]}, order[1:4], true)
	}},
	{"drop what it sends", true, func(p *processes, order []int) { p.cutFor(order[:1], order[1:], false) }},
	{"drop what it receives", false, func(p *processes, order []int) { p.cutFor(order[1:], order[:1], false) }},
	{"drop what it sends to two nodes", false, func(p *processes, order []int) { p.cutFor(order[:1], order[2:4], false) }},
	{"set two clocks wrong, and kill", false, func(p *processes, order []int) {
		p.setClock(order[0], "-2d")
		p.setClock(order[1], "+2d")
		p.until("the nodes report both clocks", func() bool { return len(p.status(order[2]).WrongClocks) == 2 })
		p.killFor(faultTime, order[0])
		p.awaitSafe()
		p.setClock(order[0], "+0")
		p.setClock(order[1], "+0")
	}},
}

func (p *processes) killFor(duration time.Duration, which ...int) {
	p.end(syscall.SIGKILL, which...)
	p.wait(duration)
	for _, node := range which {
		p.start(node)
	}
}

func (p *processes) cutFor(from, to []int, bothWays bool) {
	for _, node := range from {
		p.drop(node, to...)
	}
	for _, node := range to {
		if bothWays {
			p.drop(node, from...)
		}
	}
	p.wait(faultTime + leaderTime)
	for node := range nodes {
		p.drop(node)
	}
}

// byRole returns the leader, the other acceptors, and the remaining nodes.
func (p *processes) byRole(random *rand.Rand) []int {
	p.awaitSafe()
	p.wait(calmTime)
	journal, order := p.status(0).Journal, random.Perm(nodes)
	rank := func(node int) int {
		if p.ids[node] == journal.Leader.Node {
			return 0
		} else if slices.Contains(journal.Acceptors, p.ids[node]) {
			return 1
		}
		return 2
	}
	slices.SortStableFunc(order, func(a, b int) int { return rank(a) - rank(b) })
	return order
}

// runSerial checks a database of mode `serial`: through every fault of its leader, again and again, and a rolling restart.
func runSerial(ctx context.Context, binary, folder string) error {
	cluster, err := startCluster(ctx, binary, folder)
	if err != nil {
		return err
	}
	err = cluster.declare([]*bucket{serial}, false)
	if cluster.stop(); err != nil {
		return err
	}
	// Most requests must load their keys from the owners, and most collections have several pages.
	p, err := startProcesses(ctx, binary, folder, "redis.collection_cache_bytes=1KiB", "redis.page_bytes=128B")
	if err != nil {
		return err
	}
	load, random := newLoad(serialWorkloads, false), rand.New(rand.NewSource(*seed))
	load.extraTime = leaderTime
	for node := range nodes {
		load.addClients(node)
	}
	var faults, unnoticed []fault
	for p.err == nil && (faults == nil || load.now() < time.Duration(*seconds)*time.Second) {
		for _, at := range random.Perm(len(leaderFaults)) {
			kind, order := leaderFaults[at], p.byRole(random)
			f := fault{node: order[0], from: load.now(), description: fmt.Sprintf("leader %d: %s", order[0], kind.name)}
			kind.inject(p, order)
			p.awaitSafe()
			f.to = load.now()
			if faults = append(faults, f); kind.isUnnoticed {
				unnoticed = append(unnoticed, f)
			}
		}
	}
	restarts := restartEach(p, load, p.byRole(random))
	if load.stop(); p.err == nil {
		load.readAll()
	}
	p.end(syscall.SIGKILL, random.Perm(nodes)...)

	problems := append(judgeRestarts(load, restarts), p.err)
	faults = append(faults, restarts...)
	for _, f := range faults {
		problems = append(problems, judgeOthers(f, load.records(), slices.Contains(unnoticed, f) || slices.Contains(restarts, f)))
	}
	problems = append(problems, judge(check(load, faults, folder)))
	return errors.Join(append(problems, load.complaints()...)...)
}

func restartEach(p *processes, l *load, order []int) (restarts []fault) {
	for _, node := range order {
		f := fault{node: node, from: l.now(), description: fmt.Sprintf("restart %d", node)}
		p.end(syscall.SIGTERM, node)
		p.start(node)
		p.awaitSafe()
		p.wait(calmTime)
		f.to = l.now()
		restarts = append(restarts, f)
	}
	return restarts
}

// judgeRestarts accepts only a closed connection and LOADING from a node that restarts, which is how it sends its clients
// elsewhere. Such a request counts as refused, so Porcupine rejects any effect of it.
func judgeRestarts(l *load, restarts []fault) (problems []error) {
	for _, keys := range l.keys {
		for _, k := range keys {
			for i, r := range k.records {
				if r.outcome < refused || !slices.ContainsFunc(restarts, func(f fault) bool { return f.node == r.node && f.overlaps(r) }) {
					continue
				}
				k.records[i].outcome = refused
				signs := []string{"EOF", "connection reset", "connection refused", "broken pipe", "LOADING"}
				if !slices.ContainsFunc(signs, func(sign string) bool { return strings.Contains(r.reply, sign) }) {
					problems = append(problems, fmt.Errorf("a restart has failed a request: %v", r))
				}
			}
		}
	}
	return problems
}

// judgeOthers prints what the clients of the other nodes saw of a fault.
func judgeOthers(f fault, records []record, isUnnoticed bool) error {
	var succeeded int
	var longest time.Duration
	var failed []record
	for _, r := range records {
		if r.node == f.node || !f.overlaps(r) {
			continue
		}
		if longest = max(longest, r.returned-r.called); r.outcome >= refused {
			failed = append(failed, r)
		} else {
			succeeded++
		}
	}
	fmt.Printf("%5.1f s  %-42s other nodes: %5d succeeded, %4d failed, the slowest in %4d ms\n",
		f.from.Seconds(), f.description, succeeded, len(failed), longest.Milliseconds())
	if isUnnoticed && failed != nil {
		return fmt.Errorf("%s: %d requests of other nodes failed, such as %v", f.description, len(failed), failed[0])
	}
	return nil
}
