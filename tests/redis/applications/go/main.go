// The scenarios for libraries of Go. Arguments: a name, and the ports if it is not one of ../jobs.py.
package main

import (
	"log"
	"os"
)

func check(right bool, otherwise string) {
	if !right {
		log.Fatal("AssertionError: ", otherwise)
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	switch os.Args[1] {
	case "redislock":
		singleLock(os.Args[2:])
	case "redislock-multi":
		severalLocks(os.Args[2:])
	case "push":
		pushTasks()
	case "work":
		runTasks()
	case "unfinished":
		countUnfinishedTasks()
	default:
		log.Fatal("unknown scenario: ", os.Args[1])
	}
}
