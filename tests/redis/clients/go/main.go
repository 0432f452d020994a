// go-redis against the nodes of `kvasir dev`: see tests/redis/clients.py. Arguments: their ports.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

// dial takes the first node that answers, the last port first: so a client whose node was killed goes on at another.
func dial(context.Context, string, string) (connection net.Conn, err error) {
	for i := len(os.Args) - 1; i > 0; i-- {
		if connection, err = net.Dial("tcp", "127.0.0.1:"+os.Args[i]); err == nil {
			break
		}
	}
	return connection, err
}

func check(fits bool, words ...any) {
	if !fits {
		log.Panicln(words...)
	}
}

func use(client *redis.Client, name string) {
	check(client.Set(ctx, name+":greeting", "hello", 1000*time.Second).Err() == nil, "SET")
	greeting, err := client.Get(ctx, name+":greeting").Result()
	check(greeting == "hello", greeting, err)
	life, err := client.TTL(ctx, name+":greeting").Result()
	check(life > 990*time.Second && life <= 1000*time.Second, life, err)

	keys := map[string]bool{}
	_, err = client.Pipelined(ctx, func(pipeline redis.Pipeliner) error {
		for number := range 500 {
			key := fmt.Sprintf("%s:key:%d", name, number)
			keys[key] = true
			pipeline.Set(ctx, key, "of "+key, 0)
		}
		return nil
	})
	check(err == nil, err)
	found := client.Scan(ctx, 0, name+":key:*", 0).Iterator()
	for found.Next(ctx) {
		value, err := client.Get(ctx, found.Val()).Result()
		check(value == "of "+found.Val(), found.Val(), value, err)
		delete(keys, found.Val())
	}
	check(found.Err() == nil && len(keys) == 0, "not found:", keys, found.Err())

	together := name + ":together"
	answers, err := client.TxPipelined(ctx, func(transaction redis.Pipeliner) error {
		transaction.Set(ctx, together, "a", 0)
		transaction.Append(ctx, together, "b")
		transaction.Expire(ctx, together, 1000*time.Second)
		transaction.Get(ctx, together)
		return nil
	})
	check(err == nil && answers[1].(*redis.IntCmd).Val() == 2 && answers[3].(*redis.StringCmd).Val() == "ab", answers, err)

	err = client.PFAdd(ctx, "visitors", "a").Err()
	check(err != nil && strings.Contains(err.Error(), "PFADD") && strings.Contains(err.Error(), "not supported"), err)
	check(client.Ping(ctx).Val() == "PONG", "PING")
}

func main() {
	clients := map[int]*redis.Client{}
	for _, protocol := range []int{2, 3} {
		clients[protocol] = redis.NewClient(&redis.Options{Protocol: protocol, Dialer: dial})
		use(clients[protocol], fmt.Sprint("go-redis:", protocol))
	}
	fmt.Println("ready")
	io.Copy(io.Discard, os.Stdin)
	for protocol, client := range clients {
		greeting, err := client.Get(ctx, fmt.Sprintf("go-redis:%d:greeting", protocol)).Result()
		check(greeting == "hello", greeting, err)
		use(client, fmt.Sprintf("go-redis:%d:on", protocol))
	}
}
