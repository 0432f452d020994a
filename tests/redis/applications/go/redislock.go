package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/bsm/redislock"
	"github.com/redis/go-redis/v9"
)

func lockClients(ports []string) (nodes []*redislock.Client) {
	for _, port := range ports {
		nodes = append(nodes, redislock.New(redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})))
	}
	return nodes
}

// A lock has one holder at a time, with contenders on all nodes.
func singleLock(ports []string) {
	ctx, nodes := context.Background(), lockClients(ports)
	waiting := &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Millisecond)}

	var holders atomic.Int32
	var contenders sync.WaitGroup
	for contender := range 6 {
		contenders.Go(func() {
			for range 20 {
				lock, err := nodes[contender%len(nodes)].Obtain(ctx, "turns", time.Minute, waiting)
				must(err)
				check(holders.Add(1) == 1, "two holders")
				time.Sleep(5 * time.Millisecond)
				holders.Add(-1)
				must(lock.Release(ctx))
			}
		})
	}
	contenders.Wait()

	first, err := nodes[0].Obtain(ctx, "brief", time.Second, nil)
	must(err)
	must(first.Refresh(ctx, time.Minute, nil))
	time.Sleep(1100 * time.Millisecond)
	left, err := first.TTL(ctx)
	must(err)
	check(left > 30*time.Second && left < time.Minute, "a refreshed lock has the wrong TTL")
	_, err = nodes[1].Obtain(ctx, "brief", time.Minute, nil)
	check(errors.Is(err, redislock.ErrNotObtained), "a refreshed lock was not kept")

	must(first.Refresh(ctx, 100*time.Millisecond, nil))
	time.Sleep(200 * time.Millisecond)
	second, err := nodes[2].Obtain(ctx, "brief", time.Minute, nil)
	check(!errors.Is(err, redislock.ErrNotObtained), "a lock outlived its TTL")
	must(err)
	check(errors.Is(first.Release(ctx), redislock.ErrLockNotHeld), "a former holder released the lock")
	must(second.Release(ctx))
}

// Several locks are taken together or not at all.
func severalLocks(ports []string) {
	ctx, nodes := context.Background(), lockClients(ports)
	first, err := nodes[0].ObtainMulti(ctx, []string{"a", "b"}, time.Minute, nil)
	must(err)
	_, err = nodes[1].ObtainMulti(ctx, []string{"c", "b"}, time.Minute, nil)
	check(errors.Is(err, redislock.ErrNotObtained), "two holders")
	must(first.Release(ctx))
	_, err = nodes[2].ObtainMulti(ctx, []string{"a", "b", "c"}, time.Minute, nil)
	check(!errors.Is(err, redislock.ErrNotObtained), "a lock stayed taken")
	must(err)
}
