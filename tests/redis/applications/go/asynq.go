// The asynq application of ../jobs.py.

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
)

// Connects to the first node that accepts, as a TCP balancer would.
func connect() *redis.Client {
	addresses := []string{strings.TrimPrefix(os.Getenv("REDIS_URL"), "redis://")}
	for port := range strings.FieldsSeq(os.Getenv("JOB_FALLBACK_PORTS")) {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	dial := func(ctx context.Context, network, _ string) (connection net.Conn, err error) {
		for _, address := range addresses {
			if connection, err = new(net.Dialer).DialContext(ctx, network, address); err == nil {
				break
			}
		}
		return connection, err
	}
	return redis.NewClient(&redis.Options{Addr: addresses[0], Dialer: dial})
}

func pushTasks() {
	text, err := os.ReadFile(os.Getenv("JOB_NUMBERS"))
	must(err)
	client, names := asynq.NewClientFromRedisClient(connect()), make(chan string)
	var producers sync.WaitGroup
	for range 8 {
		producers.Go(func() {
			for name := range names {
				pushTask(client, name)
			}
		})
	}
	for name := range strings.FieldsSeq(string(text)) {
		names <- name
	}
	close(names)
	producers.Wait()
}

// Where faults are expected, a call that failed is repeated. A task that was accepted is never sent again.
func pushTask(client *asynq.Client, name string) {
	options := []asynq.Option{asynq.TaskID(name)}
	if strings.HasSuffix(name, "5") {
		options = append(options, asynq.ProcessIn(2*time.Second))
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		_, err := client.Enqueue(asynq.NewTask("recorded", []byte(name)), options...)
		if err == nil || errors.Is(err, asynq.ErrTaskIDConflict) {
			return
		}
		if os.Getenv("JOB_FALLBACK_PORTS") == "" || time.Now().After(deadline) {
			log.Fatal(err)
		}
		log.Print(err)
	}
}

// Returns true only for the first call with this name, among all workers.
func isFirst(name string) bool {
	marker, err := os.OpenFile(os.Getenv("JOB_LOG")+".failed."+name, os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return false
	}
	must(err)
	must(marker.Close())
	return true
}

func runTasks() {
	runs, err := os.OpenFile(os.Getenv("JOB_LOG"), os.O_WRONLY|os.O_APPEND, 0)
	must(err)
	duration, err := time.ParseDuration(os.Getenv("JOB_SECONDS") + "s")
	must(err)
	record := func(_ context.Context, task *asynq.Task) error {
		name := string(task.Payload())
		number, err := strconv.Atoi(name)
		must(err)
		if number < 0 && isFirst(name) {
			must(syscall.Kill(os.Getpid(), syscall.SIGKILL))
			select {}
		}
		time.Sleep(duration)
		_, err = runs.WriteString(name + "\n")
		must(err)
		if number%20 == 0 && isFirst(name) {
			return errors.New("planned failure")
		}
		return nil
	}
	must(asynq.NewServerFromRedisClient(connect(), asynq.Config{
		Concurrency:              5,
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return time.Second },
		DelayedTaskCheckInterval: time.Second,
		LogLevel:                 asynq.WarnLevel,
	}).Run(asynq.HandlerFunc(record)))
}

// Prints how many tasks are waiting, running, scheduled or archived.
func countUnfinishedTasks() {
	queue, err := asynq.NewInspectorFromRedisClient(connect()).GetQueueInfo("default")
	must(err)
	fmt.Println(queue.Size)
}
