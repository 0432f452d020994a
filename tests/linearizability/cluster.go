package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	// Before the join.
	nodes = 5
	// Nodes give up before clients do, so that their claim that a command had no effect is checked.
	nodeTimeout   = time.Second
	clientTimeout = 2 * time.Second
	// For a console command. Only a failure takes that long.
	patience = 90 * time.Second
)

// A cluster is `kvasir dev` and its console. After the first error, which stays in err, commands do nothing.
type cluster struct {
	ctx     context.Context
	binary  string
	process *exec.Cmd
	console io.Writer
	lines   chan string
	err     error
}

func httpAddress(node int) string  { return fmt.Sprintf("127.0.0.1:%d", *basePort+node) }
func redisAddress(node int) string { return fmt.Sprintf("127.0.0.1:%d", *basePort+300+node) }

func startCluster(ctx context.Context, binary, folder string) (*cluster, error) {
	c := &cluster{ctx: ctx, binary: binary, lines: make(chan string)}
	c.process = exec.Command(binary, "dev", "--nodes", strconv.Itoa(nodes), "--n", "3",
		"--base-port", strconv.Itoa(*basePort), "--keep", filepath.Join(folder, "cluster"),
		"--set", "http.timeout="+nodeTimeout.String())
	if *large {
		c.process.Args = append(c.process.Args, "--set=redis.large_collection_bytes=0B", "--set=redis.collection_cache_bytes=32KiB")
	}
	console, err := c.process.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := c.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.console, c.process.Stderr = console, c.process.Stdout
	if err := c.process.Start(); err != nil {
		return nil, err
	}
	go func() {
		for scanner := bufio.NewScanner(output); scanner.Scan(); {
			c.lines <- scanner.Text()
		}
		close(c.lines)
	}()
	if c.expect("nodes are ready"); c.err != nil {
		c.stop()
	}
	return c, c.err
}

func (c *cluster) stop() {
	if c.process.ProcessState == nil {
		c.process.Process.Signal(syscall.SIGTERM)
		for range c.lines {
		}
		c.process.Wait()
	}
}

// watch reads the console until a line contains text, or the time is over. A node that exits by itself is an error.
func (c *cluster) watch(text string, limit time.Duration) (seen bool) {
	over := time.After(limit)
	for c.err == nil {
		select {
		case line, open := <-c.lines:
			switch {
			case !open:
				c.err = fmt.Errorf("kvasir dev has exited")
			case strings.HasPrefix(line, "error:") || strings.Contains(line, " exited with "):
				c.err = fmt.Errorf("kvasir dev: %s", line)
			case text != "" && strings.Contains(line, text):
				return true
			}
		case <-c.ctx.Done():
			c.err = fmt.Errorf("interrupted")
		case <-over:
			return false
		}
	}
	return false
}

func (c *cluster) wait(duration time.Duration) { c.watch("", duration) }

func (c *cluster) expect(text string) {
	if !c.watch(text, patience) && c.err == nil {
		c.err = fmt.Errorf("kvasir dev did not say %q within %v", text, patience)
	}
}

// order types a command and waits for the reply that says it is done.
func (c *cluster) order(reply, format string, arguments ...any) {
	if c.err == nil {
		_, c.err = fmt.Fprintf(c.console, format+"\n", arguments...)
		c.expect(reply)
	}
}

// processOf asks a node which process it is, for signals while the console is busy.
func (c *cluster) processOf(node int) (process *os.Process) {
	asker := client{node: node, redis: map[*bucket]*connection{}}
	defer asker.disconnect()
	info, err := asker.send(defaults, []string{"INFO", "server"})
	_, rest, _ := strings.Cut(info, "process_id:")
	var id int
	if err == nil {
		_, err = fmt.Sscan(rest, &id)
	}
	if err == nil {
		process, err = os.FindProcess(id)
	}
	if err != nil && c.err == nil {
		c.err = fmt.Errorf("the process id of node %d: %w", node, err)
	}
	return process
}

// declaration returns the arguments of the command that sets up a bucket.
func (b *bucket) declaration(planted bool) []string {
	arguments := []string{"bucket", "set", b.name, "--server", httpAddress(0), "--durability", "group"}
	if b.mode != "" {
		return append(arguments, "--mode", b.mode)
	}
	if b == merging || b == siblings || planted {
		// Plain reads are linearizable only without fallback replicas. The other buckets never use them.
		arguments = append(arguments, "--sloppy", "false")
	}
	if planted {
		// A Redis database does without atomic operations only at a local level.
		return append(arguments, "-w", "local_quorum", "--atomic", "off")
	} else if b.w != "" {
		return append(arguments, "-w", b.w)
	} else if b.atomic != "" {
		return append(arguments, "--atomic", b.atomic)
	}
	return arguments
}

// declare sets up the buckets, and waits until every node has their settings.
func (c *cluster) declare(buckets []*bucket, planted bool) error {
	for _, b := range buckets {
		arguments := b.declaration(planted)
		if output, err := exec.CommandContext(c.ctx, c.binary, arguments...).CombinedOutput(); err != nil {
			return fmt.Errorf("kvasir %s: %w\n%s", strings.Join(arguments, " "), err, output)
		}
	}
	wanted, err := epoch(0)
	deadline := time.Now().Add(patience)
	for node := 1; node < nodes && err == nil && c.err == nil; {
		var has int
		if has, err = epoch(node); has >= wanted {
			node++
		} else if c.wait(50 * time.Millisecond); time.Now().After(deadline) {
			err = fmt.Errorf("node %d did not get the bucket settings", node)
		}
	}
	// A setting holds once all nodes have it, which they learn from each other by gossip.
	c.wait(2 * time.Second)
	return errors.Join(err, c.err)
}

// epoch returns the version of the cluster document on a node.
func epoch(node int) (int, error) {
	client := http.Client{Timeout: patience}
	response, err := client.Get("http://" + httpAddress(node) + "/v1/buckets/" + siblings.name)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("bucket settings of node %d: %s", node, response.Status)
	}
	var body struct{ Epoch int }
	err = json.NewDecoder(response.Body).Decode(&body)
	return body.Epoch, err
}
