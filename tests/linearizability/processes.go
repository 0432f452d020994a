package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// A processes runs the nodes of a stopped `kvasir dev` itself, for the faults that the console lacks: a graceful stop, a
// link that fails in one direction, and a wrong clock. After the first error, which stays in err, nothing waits.
type processes struct {
	ctx            context.Context
	binary, folder string
	settings       []string
	// Debian's libfaketime.
	library string
	running [nodes]*exec.Cmd
	// A node reads the rules for dropping its frames from its standard input.
	rules [nodes]io.Writer
	ids   [nodes]string
	err   error
}

type status struct {
	AnsweredBy  string
	Safety      struct{ Verdict string }
	WrongClocks map[string]int
	Journal     struct {
		Acceptors []string
		Leader    struct{ Node string }
	}
}

func startProcesses(ctx context.Context, binary, folder string, settings ...string) (*processes, error) {
	libraries, _ := filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
	if libraries == nil {
		return nil, errors.New("libfaketime is missing. try: apt-get install libfaketime")
	}
	p := &processes{ctx: ctx, binary: binary, folder: filepath.Join(folder, "cluster"), settings: settings, library: libraries[0]}
	for node := range nodes {
		p.setClock(node, "+0")
		p.start(node)
	}
	p.awaitSafe()
	for node := range nodes {
		p.ids[node] = p.status(node).AnsweredBy
	}
	return p, nil
}

func (p *processes) fail(err error) {
	if p.err == nil {
		p.err = err
	}
}

func (p *processes) path(node int, name string) string {
	return filepath.Join(p.folder, fmt.Sprintf("node-%d", node), name)
}

func (p *processes) start(node int) {
	process := exec.Command(p.binary, "serve", "--config", p.path(node, "config.yaml"), "--exit-with-stdin")
	for _, setting := range p.settings {
		process.Args = append(process.Args, "--set", setting)
	}
	process.Env = []string{"LD_PRELOAD=" + p.library, "FAKETIME_TIMESTAMP_FILE=" + p.path(node, "clock"),
		"FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"}
	log, err := os.OpenFile(p.path(node, "log"), os.O_APPEND|os.O_WRONLY, 0)
	if err == nil {
		defer log.Close()
		process.Stdout, process.Stderr = log, log
		p.rules[node], err = process.StdinPipe()
	}
	if err == nil {
		err = process.Start()
	}
	if p.fail(err); err == nil {
		p.running[node] = process
	}
}

func (p *processes) signal(node int, signal syscall.Signal) {
	if p.running[node] != nil {
		p.fail(p.running[node].Process.Signal(signal))
	}
}

// end sends a signal to all of these nodes at once, and waits until they have exited because of it.
func (p *processes) end(signal syscall.Signal, which ...int) {
	for _, node := range which {
		p.signal(node, signal)
	}
	for _, node := range which {
		if process := p.running[node]; process != nil {
			late := time.AfterFunc(patience, func() { process.Process.Kill() })
			err := process.Wait()
			late.Stop()
			if err != nil && process.ProcessState.Sys().(syscall.WaitStatus).Signal() != signal {
				p.fail(fmt.Errorf("node %d: %w", node, err))
			}
			p.running[node] = nil
		}
	}
}

// drop makes a node lose the frames that it sends to these nodes, and no others.
func (p *processes) drop(from int, to ...int) {
	cut := []string{}
	for _, node := range to {
		cut = append(cut, p.ids[node])
	}
	p.fail(json.NewEncoder(p.rules[from]).Encode(map[string]any{"cut": cut}))
}

// setClock takes an offset such as +2d.
func (p *processes) setClock(node int, offset string) {
	p.fail(os.WriteFile(p.path(node, "clock"), []byte(offset), 0o644))
}

// get returns whether a node's admin port has answered with success.
func (p *processes) get(node int, path string, body any) bool {
	client := http.Client{Timeout: clientTimeout}
	response, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d%s", *basePort+200+node, path))
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK && (body == nil || json.NewDecoder(response.Body).Decode(body) == nil)
}

// status is empty if the node does not answer.
func (p *processes) status(node int) (s status) {
	p.get(node, "/v1/status", &s)
	return s
}

func (p *processes) wait(duration time.Duration) {
	if p.err == nil {
		select {
		case <-p.ctx.Done():
			p.fail(errors.New("interrupted"))
		case <-time.After(duration):
		}
	}
}

func (p *processes) until(what string, holds func() bool) {
	for deadline := time.Now().Add(patience); p.err == nil && !holds(); p.wait(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			p.fail(fmt.Errorf("timed out waiting until %s", what))
		}
	}
}

func (p *processes) awaitSafe() {
	for node := range nodes {
		p.until(fmt.Sprintf("node %d is ready, reports SAFE and knows a leader", node), func() bool {
			s := p.status(node)
			return p.get(node, "/readyz", nil) && s.Safety.Verdict == "safe" && s.Journal.Leader.Node != ""
		})
	}
}
