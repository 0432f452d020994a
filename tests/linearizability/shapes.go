package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// The nodes of the second data center, after those of the first.
const remoteNodes = 3

// runShapes takes one cluster from a single node to another data center, under load.
func runShapes(ctx context.Context, binary, folder string) error {
	s := &shapes{ctx: ctx, binary: binary, folder: folder}
	defer s.stop()
	s.start()
	s.command("init --nodes 1 --replicas 1")
	for _, b := range buckets {
		s.command(strings.Join(b.declaration(false), " "))
	}
	// With a second data center, reads could miss the writes at a local level.
	s.command("bucket set " + merging.name + " --server " + httpAddress(0) + " -w quorum")
	if s.err != nil {
		return s.err
	}
	load := newLoad(workloads, false)
	load.addClients(0)
	for _, step := range []struct {
		nodes   int
		factors string
	}{{3, "3"}, {nodes, "5"}, {nodes, "3"}, {nodes + remoteNodes, "dc1=3,dc2=3"}, {nodes + remoteNodes, "dc1=0"}} {
		grows := len(s.processes) < step.nodes
		for len(s.processes) < step.nodes && s.err == nil {
			s.command(fmt.Sprintf("ring apply join m%d --yes", s.start()))
		}
		s.command("status --wait 90s")
		if grows {
			load.addClients(step.nodes - 1)
		}
		began := time.Now()
		s.command("ring apply replicas " + step.factors + " --yes --wait 5m")
		fmt.Printf("  replicas %s: %.1f s\n", step.factors, time.Since(began).Seconds())
	}
	load.stop()
	if s.err == nil {
		load.readAll()
	}
	s.stop()
	for _, r := range load.records() {
		if r.outcome == refused || r.outcome == unknown {
			fmt.Printf("  a failure at %v: %s on node %d: %s\n", r.called, r.text, r.node, r.reply)
			break
		}
	}
	return errors.Join(append(load.complaints(), s.err, judge(check(load, nil, folder)))...)
}

// shapes runs nodes and commands. After the first error, which stays in err, it does nothing.
type shapes struct {
	ctx            context.Context
	binary, folder string
	processes      []*exec.Cmd
	err            error
}

func address(offset int) string { return fmt.Sprintf("127.0.0.1:%d", *basePort+offset) }

// start starts the next node, and returns its number once the first node has discovered it.
func (s *shapes) start() int {
	node := len(s.processes)
	folder := filepath.Join(s.folder, fmt.Sprint(node))
	process := exec.Command(s.binary, "serve", "--set=workers.count=1", "--set=node.data_dir="+folder,
		fmt.Sprintf("--set=node.machine=m%d", node), fmt.Sprintf("--set=node.datacenter=dc%d", 1+node/nodes),
		fmt.Sprintf("--set=node.seeds=[%q]", address(100)))
	for number, port := range []string{"http", "peer", "admin", "redis"} {
		process.Args = append(process.Args, "--set="+port+".listen="+address(100*number+node))
	}
	var log *os.File
	if log, s.err = os.Create(folder + ".log"); s.err != nil {
		return node
	}
	defer log.Close()
	process.Stdout, process.Stderr = log, log
	if s.err = process.Start(); s.err != nil {
		return node
	}
	s.processes = append(s.processes, process)
	for deadline := time.Now().Add(patience); time.Now().Before(deadline) && s.ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
		if status, _ := s.output("status -o json"); strings.Contains(string(status), httpAddress(node)) {
			return node
		}
	}
	s.err = fmt.Errorf("node %d did not appear", node)
	return node
}

func (s *shapes) output(line string) ([]byte, error) {
	command := exec.CommandContext(s.ctx, s.binary, strings.Fields(line)...)
	command.Env = append(os.Environ(), "KVASIR_URL="+httpAddress(0), "KVASIR_ADMIN_URL="+address(200))
	return command.CombinedOutput()
}

func (s *shapes) command(line string) {
	if s.err == nil {
		if output, err := s.output(line); err != nil {
			s.err = fmt.Errorf("kvasir %s: %w\n%s", line, err, output)
		}
	}
}

func (s *shapes) stop() {
	for _, process := range s.processes {
		process.Process.Kill()
		process.Wait()
	}
	s.processes = nil
}
