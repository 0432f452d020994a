package main

import (
	"errors"
	"fmt"
	"math/rand"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	clientsPerNode = 3
	// A key is replaced after so many operations. Each with an unknown outcome can double the checker's search.
	operationsPerKey = 100
	unknownPerKey    = 5
)

type outcome int

const (
	answered outcome = iota
	// By WATCH, which may abort without a conflict.
	aborted
	refused
	unknown
)

// An operation is a request together with what it does in a sequential store.
type operation struct {
	text  string
	model model
	// It changes nothing, and is no atomic operation.
	plainRead bool
	// The member of a plain ZADD that merges. It is not atomic, and has no model.
	merged string
}

type record struct {
	operation
	client, node     int
	called, returned time.Duration
	outcome          outcome
	// The reply, or the error.
	reply string
}

type key struct {
	*workload
	name string
	// The rest is guarded by the load's mutex.
	records          []record
	checked, unknown int
	// The latest value that any client saw, so that conditions hold often but not always.
	seen version
}

type version struct{ value, etag string }

// A load is the clients and all that they recorded.
type load struct {
	workloads []*workload
	// Added to the timeout of every Redis command.
	extraTime time.Duration
	planted   bool
	began     time.Time
	clients   int
	stopped   atomic.Bool
	running   sync.WaitGroup

	mutex sync.Mutex
	// The last key of each workload is the one in use.
	keys       map[*workload][]*key
	succeeded  map[*workload]map[string]bool
	complained map[string]error
}

func newLoad(workloads []*workload, planted bool) *load {
	l := &load{workloads: workloads, planted: planted, began: time.Now(), complained: map[string]error{}}
	l.keys, l.succeeded = map[*workload][]*key{}, map[*workload]map[string]bool{}
	for _, w := range l.workloads {
		l.succeeded[w] = map[string]bool{}
	}
	return l
}

func (l *load) now() time.Duration { return time.Since(l.began) }

// spawn runs a new client of a node.
func (l *load) spawn(node int, work func(*client)) {
	c := &client{id: l.clients, node: node, load: l, extraTime: l.extraTime, redis: map[*bucket]*connection{}}
	c.random = rand.New(rand.NewSource(*seed<<8 + int64(c.id)))
	c.http = http.Client{Timeout: clientTimeout, Transport: &http.Transport{}}
	l.clients++
	l.running.Add(1)
	go func() {
		defer l.running.Done()
		defer c.disconnect()
		work(c)
	}()
}

func (l *load) addClients(node int) {
	for i := 0; i < clientsPerNode; i++ {
		l.spawn(node, func(c *client) {
			for !l.stopped.Load() {
				w := l.workloads[c.random.Intn(len(l.workloads))]
				command := w.commands[c.random.Intn(len(w.commands))]
				if l.planted && command.needsAtomic {
					continue
				}
				if err := command.run(c, l.current(w)); err == nil {
					l.mutex.Lock()
					l.succeeded[w][command.name] = true
					l.mutex.Unlock()
				} else if err != errAborted {
					time.Sleep(50 * time.Millisecond)
				}
			}
		})
	}
}

func (l *load) stop() {
	l.stopped.Store(true)
	l.running.Wait()
}

// readAll reads every key on the healed cluster, which shows writes that were lost after the key went out of use.
func (l *load) readAll() {
	keys := make(chan *key)
	deadline := time.Now().Add(patience)
	for node := 0; node < nodes; node++ {
		l.spawn(node, func(c *client) {
			for k := range keys {
				err := k.commands[0].run(c, k)
				for ; err != nil && !errors.Is(err, errUnexpected) && time.Now().Before(deadline); err = k.commands[0].run(c, k) {
					time.Sleep(200 * time.Millisecond)
				}
				if err != nil {
					l.complain(k, "cannot be read after all faults were healed", err)
				}
			}
		})
	}
	for _, w := range l.workloads {
		for _, k := range l.keys[w] {
			keys <- k
		}
	}
	close(keys)
	l.running.Wait()
}

func (l *load) current(w *workload) *key {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	keys := l.keys[w]
	if n := len(keys); n == 0 || keys[n-1].checked >= operationsPerKey || keys[n-1].unknown >= unknownPerKey {
		keys = append(keys, &key{workload: w, name: fmt.Sprintf("%s-%d", w.name, n)})
		l.keys[w] = keys
	}
	return keys[len(keys)-1]
}

// perform records an operation that is made by send.
func (c *client) perform(k *key, op operation, send func() (string, error)) (string, error) {
	l := c.load
	r := record{operation: op, client: c.id, node: c.node, called: l.now()}
	reply, err := send()
	r.returned, r.reply = l.now(), reply
	if err != nil {
		r.outcome, r.reply = unknown, err.Error()
		if err == errAborted {
			r.outcome = aborted
		} else if errors.Is(err, errRefused) || op.plainRead {
			r.outcome = refused
		}
		if errors.Is(err, errUnexpected) {
			l.complain(k, "got an unexpected reply", fmt.Errorf("%s on node %d: %w", op.text, c.node, err))
		}
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	k.records = append(k.records, r)
	if r.outcome == unknown {
		k.unknown++
	} else if r.outcome == answered {
		k.checked++
	}
	return reply, err
}

func (l *load) seen(k *key) version {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return k.seen
}

func (l *load) see(k *key, v version) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	k.seen = v
}

// complain keeps the first example of each problem in each workload.
func (l *load) complain(k *key, problem string, example error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if id := k.workload.name + problem; l.complained[id] == nil {
		l.complained[id] = fmt.Errorf("%s %s: %w", k.name, problem, example)
	}
}

func (l *load) complaints() (all []error) {
	for _, err := range l.complained {
		all = append(all, err)
	}
	return all
}

func (l *load) records() (all []record) {
	for _, keys := range l.keys {
		for _, k := range keys {
			all = append(all, k.records...)
		}
	}
	return all
}
