package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// For one key, which normally takes milliseconds.
const checkerTimeout = 20 * time.Second

// Both the input and the output of an operation are its record.
var sequential = porcupine.NondeterministicModel{
	Init: func() []any { return []any{""} },
	Step: func(state, input, _ any) (next []any) {
		r := input.(record)
		for _, result := range r.model(state.(string)) {
			if r.outcome == unknown || r.reply == result.reply {
				next = append(next, result.state)
			}
		}
		return next
	},
	Equal:             func(a, b any) bool { return a == b },
	DescribeOperation: func(input, _ any) string { return input.(record).String() },
	DescribeState:     func(state any) string { return fmt.Sprintf("%q", state) },
}

func (r record) String() string {
	return fmt.Sprintf("node %d: %s -> %s%q", r.node, r.text, [...]string{"", "aborted ", "refused ", "unknown "}[r.outcome], r.reply)
}

type verdict struct {
	*workload
	keys, illegal, undecided int
	outcomes                 [unknown + 1]int
	neverAnswered            []string
	// The path, without extension, of the files about the first key that failed.
	example string
}

// check runs Porcupine on each key, and prints a line for each workload.
func check(l *load, faults []fault, folder string) (verdicts []verdict) {
	model, end := sequential.ToModel(), l.now()
	const row = "%-15v %9v %8v %8v %8v %5v %17v\n"
	fmt.Printf(row, "workload", "succeeded", "aborted", "refused", "unknown", "keys", "not linearizable")
	for _, w := range l.workloads {
		v := verdict{workload: w, keys: len(l.keys[w])}
		for _, k := range l.keys[w] {
			for _, r := range k.records {
				v.outcomes[r.outcome]++
			}
			if w == mergingScores {
				if violation := checkMembers(k.records); violation != nil {
					v.illegal++
					if v.example == "" {
						v.example = filepath.Join(folder, k.name)
						if err := os.WriteFile(v.example+".txt", fmt.Appendln(listing(k, faults), violation), 0o644); err != nil {
							l.complain(k, "cannot be described", err)
						}
					}
				}
				continue
			}
			// One timeout fails the run; more would only make it long.
			if v.undecided > 0 {
				continue
			}
			result, info := porcupine.CheckOperationsVerbose(model, history(k, end), checkerTimeout)
			switch result {
			case porcupine.Ok:
				continue
			case porcupine.Illegal:
				v.illegal++
			default:
				v.undecided++
			}
			if v.example == "" {
				v.example = filepath.Join(folder, k.name)
				if err := describe(v.example, k, model, info, faults); err != nil {
					l.complain(k, "cannot be described", err)
				}
			}
		}
		for _, command := range w.commands {
			if !l.succeeded[w][command.name] {
				v.neverAnswered = append(v.neverAnswered, command.name)
			}
		}
		fmt.Printf(row, w.name, v.outcomes[answered], v.outcomes[aborted], v.outcomes[refused], v.outcomes[unknown], v.keys, v.illegal)
		verdicts = append(verdicts, v)
	}
	return verdicts
}

// history leaves out operations that claim to have had no effect, so any effect of theirs is a violation. One with an
// unknown outcome stays open until the end: to take effect after all others is the same as never.
func history(k *key, end time.Duration) (operations []porcupine.Operation) {
	for _, r := range k.records {
		op := porcupine.Operation{ClientId: r.client, Input: r, Output: r, Call: int64(r.called), Return: int64(r.returned)}
		if r.outcome == unknown {
			op.Return = int64(end)
		} else if r.outcome != answered {
			continue
		}
		operations = append(operations, op)
	}
	return operations
}

// describe writes Porcupine's visualisation, and a list that also has the refused operations.
func describe(path string, k *key, model porcupine.Model, info porcupine.LinearizationInfo, faults []fault) error {
	for _, f := range faults {
		info.AddAnnotations([]porcupine.Annotation{{Tag: "faults", Start: int64(f.from), End: int64(f.to), Description: f.description}})
	}
	if err := os.WriteFile(path+".txt", listing(k, faults), 0o644); err != nil {
		return err
	}
	return porcupine.VisualizePath(model, info, path+".html")
}

func listing(k *key, faults []fault) (text []byte) {
	for _, f := range faults {
		text = fmt.Appendf(text, "%9.4f %9.4f  %s\n", f.from.Seconds(), f.to.Seconds(), f.description)
	}
	slices.SortFunc(k.records, func(a, b record) int { return cmp.Compare(a.called, b.called) })
	for _, r := range k.records {
		text = fmt.Appendf(text, "%9.4f %9.4f  client %2d, %v\n", r.called.Seconds(), r.returned.Seconds(), r.client, r)
	}
	return text
}
