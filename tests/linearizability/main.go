// Checks with Porcupine that atomic operations on one key are linearizable, on real nodes under faults.
//
//	go run . [-seconds N] [-seed N] [-only faults|planted|shapes|serial] KVASIR
//
// A second run turns atomic operations off, and the checker must then find violations. The seed fixes the faults and the
// clients' random numbers, but not the timing, so a failure may need several runs to return. A third run changes the
// replication factors and data centers. A fourth checks requests on several keys, in a database of mode `serial`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

var (
	seconds  = flag.Int("seconds", 30, "how long to inject faults; each kind occurs at least once, which may take longer")
	seed     = flag.Int64("seed", 1, "of the faults and the clients")
	basePort = flag.Int("base-port", 19100, "of the cluster")
	only     = flag.String("only", "", "make just one run: faults, planted, shapes or serial")
	large    = flag.Bool("large", false, "under faults, treat every collection as large, with a cache for only a few")
)

const (
	// Without consensus, clients that collide are enough to break the order.
	plantedTime = 5 * time.Second
	// Fewer answers in a workload would pass the checker without showing much.
	fewestAnswers = 100
)

func main() {
	flag.Parse()
	if flag.NArg() != 1 || !slices.Contains([]string{"", "faults", "planted", "shapes", "serial"}, *only) {
		fmt.Fprintln(os.Stderr, "usage: linearizability [options] KVASIR")
		flag.PrintDefaults()
		os.Exit(2)
	}
	// `kvasir dev` outlives its stdin, so a signal must not skip stopping it.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	wanted := func(name string) bool { return err == nil && (*only == "" || *only == name) }
	if wanted("faults") {
		fmt.Printf("atomic operations under faults, -seed %d\n", *seed)
		err = inFolder(func(folder string) error { return run(ctx, flag.Arg(0), folder, false) })
	}
	if wanted("planted") {
		fmt.Println("planted bug: the same clients with `--atomic off`")
		err = inFolder(func(folder string) error { return run(ctx, flag.Arg(0), folder, true) })
	}
	if wanted("shapes") {
		fmt.Println("from 1 replica to 3, 5, 3, 3+3 and another data center")
		err = inFolder(func(folder string) error { return runShapes(ctx, flag.Arg(0), folder) })
	}
	if wanted("serial") {
		fmt.Println("several keys in a database of mode serial, under faults of its leader")
		err = inFolder(func(folder string) error { return runSerial(ctx, flag.Arg(0), folder) })
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "FAILED with -seed %d:\n%v\n", *seed, err)
		os.Exit(1)
	}
}

// inFolder gives a run a new directory, which is kept after a failure.
func inFolder(work func(folder string) error) error {
	folder, err := os.MkdirTemp("", "kvasir-linearizability-")
	if err != nil {
		return err
	}
	if err := work(folder); err != nil {
		return fmt.Errorf("%w\nlogs and histories are in %s", err, folder)
	}
	return os.RemoveAll(folder)
}

// run records and checks the histories of a new cluster.
func run(ctx context.Context, binary, folder string, planted bool) error {
	cluster, err := startCluster(ctx, binary, folder)
	if err != nil {
		return err
	}
	defer cluster.stop()
	if err := cluster.declare(buckets, planted); err != nil {
		return err
	}

	load := newLoad(workloads, planted)
	for node := 0; node < nodes; node++ {
		load.addClients(node)
	}
	var faults []fault
	if planted {
		cluster.wait(plantedTime)
	} else {
		faults = injectFaults(cluster, load, rand.New(rand.NewSource(*seed)), time.Duration(*seconds)*time.Second)
	}
	load.stop()
	if cluster.err == nil && !planted {
		load.readAll()
	}
	cluster.stop()

	// What was recorded is checked even if the cluster failed.
	verdicts := check(load, faults, folder)
	problems := append(load.complaints(), cluster.err)
	if planted {
		problems = append(problems, judgePlanted(verdicts))
	} else {
		problems = append(problems, judge(verdicts), judgeFaults(faults, load.records()))
	}
	return errors.Join(problems...)
}

func judge(verdicts []verdict) error {
	var problems []error
	for _, v := range verdicts {
		if v.illegal > 0 {
			problems = append(problems, fmt.Errorf("%s: %d of %d keys are not linearizable", v.name, v.illegal, v.keys))
		}
		if v.undecided > 0 {
			problems = append(problems, fmt.Errorf("%s: the checker timed out on %d keys", v.name, v.undecided))
		}
		if v.example != "" {
			problems = append(problems, fmt.Errorf("  see %s.*", v.example))
		}
		if v.outcomes[answered] < fewestAnswers {
			problems = append(problems, fmt.Errorf("%s: only %d operations succeeded", v.name, v.outcomes[answered]))
		}
		for _, command := range v.neverAnswered {
			problems = append(problems, fmt.Errorf("%s: %s never succeeded", v.name, command))
		}
	}
	return errors.Join(problems...)
}

// judgePlanted wants a violation from Porcupine for each protocol, since their clients share no code.
func judgePlanted(verdicts []verdict) error {
	var redis, http int
	for _, v := range verdicts {
		if v.bucket == siblings {
			http += v.illegal
		} else if v.workload != mergingScores {
			redis += v.illegal
		}
	}
	if redis == 0 || http == 0 {
		return fmt.Errorf("the planted bug was missed: %d Redis keys and %d HTTP keys are not linearizable", redis, http)
	}
	fmt.Println("the planted bug was found")
	return nil
}
