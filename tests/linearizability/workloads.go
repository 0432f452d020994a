package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

type bucket struct {
	name string
	// Empty for the default, `conditional`.
	atomic string
	// Empty for the default, `quorum`.
	w string
	// Empty for the default.
	mode string
}

var (
	defaults  = &bucket{name: "redis-0"}
	merging   = &bucket{name: "redis-1", w: "local_quorum"}
	allAtomic = &bucket{name: "redis-2", atomic: "all"}
	siblings  = &bucket{name: "documents"}
	buckets   = []*bucket{defaults, merging, allAtomic, siblings}
)

// A workload is the commands that clients mix on one key. The first shows the whole key.
type workload struct {
	name     string
	bucket   *bucket
	commands []command
}

type command struct {
	name string
	run  func(c *client, k *key) error
	// It is refused with `--atomic off`.
	needsAtomic bool
}

// Porcupine gets a plain SET only where `atomic` is `all`: elsewhere it may take effect twice.
var workloads = []*workload{
	{"strings", defaults, []command{getex, setNX, setXX, setGet, keepTTL, getdel, appendTo, compareAndSet}},
	{"strings-plain", defaults, []command{get, setnx, getset, getdel, appendTo, compareAndSet, watch}},
	{"hashes", defaults, []command{scriptedHash, hsetnx, hincrbyfloat, takeField}},
	{"sets", defaults, []command{scriptedSet, spop, scriptedAdd, addAndPop}},
	{"lists", defaults, []command{lrange, llen, lpush, rpush, rpush, lpop, rpop, rotate, lrem, cappedPush, scriptedPop}},
	{"zsets", defaults, []command{scriptedScores, zaddNX, zaddGT, zincrbyFraction, zpopmin, zpopmax, removeLowest}},
	{"lists-blocking", defaults, []command{lrange, lpush, rpush, rpush, lpop, blpop, brpop, blmpop}},
	{"zsets-blocking", defaults, []command{scriptedScores, zaddNX, zaddNX, zaddGT, bzpopmin, bzpopmax, bzmpop}},
	mergingScores,
	{"counters-all", allAtomic, []command{get, incr, incr, decrby, setNumber, del}},
	{"counters", defaults, []command{get, incr, incr, decrby, del}},
	{"hashes-plain", defaults, []command{hgetall, hset, hsetnx, hincrby, hdel}},
	{"sets-plain", defaults, []command{smembers, sadd, sadd, srem, spop}},
	{"lists-plain", defaults, []command{lrange, lpush, rpush, rpush, lpop, del}},
	{"zsets-plain", defaults, []command{zrange, zadd, zadd, zincrby, zrem, zpopmin, zremrangebyscore}},
	{"http", siblings, []command{httpGet, putIfAbsent, putIfMatch, putIfMatch, deleteIfMatch}},
}

// redis makes a command from a function that chooses the arguments after the key.
func redis(name string, choose func(c *client) (model, []string)) command {
	return command{name: name, run: func(c *client, k *key) error {
		model, arguments := choose(c)
		words := append([]string{strings.Fields(name)[0], k.name}, arguments...)
		_, err := c.perform(k, operation{text: strings.Join(words, " "), model: model}, func() (string, error) {
			return c.send(k.bucket, words)
		})
		return err
	}}
}

func fixed(name string, m model, arguments ...string) command {
	return redis(name, func(*client) (model, []string) { return m, arguments })
}

// writes is a command that takes a new value, and then the options in its name.
func writes(name string, m func(value string) model) command {
	return redis(name, func(c *client) (model, []string) {
		value := c.value()
		return m(value), append([]string{value}, strings.Fields(name)[1:]...)
	})
}

// plainRead is a command that shows a key; canonical turns its reply into a state.
func plainRead(name string, canonical func(string) string, arguments ...string) command {
	return command{name: name, run: func(c *client, k *key) error {
		_, err := c.readKey(k, operation{text: name, model: read, plainRead: true}, canonical, append([]string{name, k.name}, arguments...)...)
		return err
	}}
}

func scriptedRead(name string, canonical func(string) string, arguments ...string) command {
	return command{name: "EVAL " + name, needsAtomic: true, run: func(c *client, k *key) error {
		source := "return redis.call('" + name + "', KEYS[1], unpack(ARGV))"
		words := append([]string{"EVAL", source, "1", k.name}, arguments...)
		_, err := c.readKey(k, operation{text: "EVAL " + name, model: read}, canonical, words...)
		return err
	}}
}

func (c *client) readKey(k *key, op operation, canonical func(string) string, words ...string) (string, error) {
	state, err := c.perform(k, op, func() (string, error) {
		reply, err := c.send(k.bucket, words)
		return canonical(reply), err
	})
	if err == nil {
		c.load.see(k, version{value: state})
	}
	return state, err
}

func script(name, source string, choose func(c *client, k *key) (model, []string)) command {
	return command{name: "EVAL " + name, needsAtomic: true, run: func(c *client, k *key) error {
		model, arguments := choose(c, k)
		op := operation{text: fmt.Sprintf("EVAL %s %q", name, arguments), model: model}
		_, err := c.perform(k, op, func() (string, error) {
			return c.send(k.bucket, append([]string{"EVAL", source, "1", k.name}, arguments...))
		})
		return err
	}}
}

func verbatim(reply string) string { return reply }

// hash turns a list of fields and values into a state.
func hash(reply string) (state string) {
	words := strings.Fields(reply)
	for i := 1; i < len(words); i += 2 {
		state += " " + words[i-1] + "=" + words[i]
	}
	return sorted(state)
}

// Few fields and members, so that clients collide on them.
func (c *client) field() string { return string(rune('f' + c.random.Intn(2))) }

// Members are few, because the checker must try each for an SPOP whose outcome is unknown.
func (c *client) member() string { return string(rune('a' + c.random.Intn(4))) }

// Numbers are rarely the same, so that a lost or repeated operation is not explained by another.
func (c *client) number() (int, string) {
	number := 1 + c.random.Intn(100_000)
	return number, strconv.Itoa(number)
}

// Strings and counters.
var (
	get      = plainRead("GET", verbatim)
	getdel   = fixed("GETDEL", swap(""))
	del      = fixed("DEL", remove)
	incr     = fixed("INCR", increment(1))
	setNX    = writes("SET NX", func(value string) model { return storeIf(is(""), value, "OK", "") })
	setXX    = writes("SET XX", func(value string) model { return storeIf(exists, value, "OK", "") })
	setnx    = writes("SETNX", func(value string) model { return storeIf(is(""), value, "1", "0") })
	setGet   = writes("SET GET", swap)
	getset   = writes("GETSET", swap)
	keepTTL  = writes("SET KEEPTTL", store)
	appendTo = writes("APPEND", appendText)

	getex = command{name: "GETEX", run: func(c *client, k *key) error {
		_, err := c.readKey(k, operation{text: "GETEX PERSIST", model: read}, verbatim, "GETEX", k.name, "PERSIST")
		return err
	}}
	decrby = redis("DECRBY", func(c *client) (model, []string) {
		amount, text := c.number()
		return increment(-amount), []string{text}
	})
	setNumber = redis("SET", func(c *client) (model, []string) {
		_, text := c.number()
		return store(text), []string{text}
	})
	compareAndSet = script("compare-and-set",
		"if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end redis.call('SET', KEYS[1], ARGV[2]) return 1",
		func(c *client, k *key) (model, []string) {
			old, value := c.load.seen(k).value, c.value()
			return storeIf(is(old), value, "1", "0"), []string{old, value}
		})

	// An EXEC that succeeds must find the value that was read after WATCH.
	watch = command{name: "WATCH", needsAtomic: true, run: func(c *client, k *key) error {
		old, err := c.perform(k, operation{text: "WATCH, GET", model: read, plainRead: true}, func() (string, error) {
			return c.send(k.bucket, []string{"WATCH", k.name}, []string{"GET", k.name})
		})
		if err != nil {
			return err
		}
		value := c.value()
		op := operation{text: fmt.Sprintf("EXEC SET %s after reading %q", value, old), model: storeIf(is(old), value, "OK", "")}
		_, err = c.perform(k, op, func() (string, error) {
			return c.send(k.bucket, []string{"MULTI"}, []string{"SET", k.name, value}, []string{"EXEC"})
		})
		return err
	}}
)

// onFields is a command that takes a field and a number.
func onFields(name string, m func(number int, text string) model) command {
	return redis(name, func(c *client) (model, []string) {
		field := c.field()
		number, text := c.number()
		return onField(field, m(number, text)), []string{field, text}
	})
}

// Hashes.
var (
	hgetall      = plainRead("HGETALL", hash)
	scriptedHash = scriptedRead("HGETALL", hash)
	hset         = onFields("HSET", func(_ int, text string) model { return create(text) })
	hsetnx       = onFields("HSETNX", func(_ int, text string) model { return storeIf(is(""), text, "1", "0") })
	hincrby      = onFields("HINCRBY", func(number int, _ string) model { return increment(number) })
	hincrbyfloat = onFields("HINCRBYFLOAT", func(number int, _ string) model { return increment(number) })

	hdel = redis("HDEL", func(c *client) (model, []string) {
		field := c.field()
		return onField(field, remove), []string{field}
	})
	takeField = script("take-field",
		"local value = redis.call('HGET', KEYS[1], ARGV[1]) redis.call('HDEL', KEYS[1], ARGV[1]) return value",
		func(c *client, _ *key) (model, []string) {
			field := c.field()
			return onField(field, swap("")), []string{field}
		})
)

func onMembers(name string, m func(member string) model) command {
	return redis(name, func(c *client) (model, []string) {
		member := c.member()
		return m(member), []string{member}
	})
}

// Sets.
var (
	smembers    = plainRead("SMEMBERS", sorted)
	scriptedSet = scriptedRead("SMEMBERS", sorted)
	sadd        = onMembers("SADD", addMember)
	srem        = onMembers("SREM", removeMember)
	spop        = fixed("SPOP", pop)

	scriptedAdd = script("SADD", "return redis.call('SADD', KEYS[1], ARGV[1])", func(c *client, _ *key) (model, []string) {
		member := c.member()
		return addMember(member), []string{member}
	})
	// SPOP makes the whole transaction atomic.
	addAndPop = command{name: "MULTI", run: func(c *client, k *key) error {
		member := c.member()
		op := operation{text: "MULTI SPOP, SADD " + member, model: then(pop, addMember(member))}
		_, err := c.perform(k, op, func() (string, error) {
			return c.send(k.bucket, []string{"MULTI"}, []string{"SPOP", k.name}, []string{"SADD", k.name, member}, []string{"EXEC"})
		})
		return err
	}}
)

func atomicOnly(c command) command {
	c.needsAtomic = true
	return c
}

// Lists. No element is pushed twice, so no order explains one that is lost or popped twice.
var (
	lrange = plainRead("LRANGE", verbatim, "0", "-1")
	lpush  = atomicOnly(writes("LPUSH", pushLeft))
	rpush  = atomicOnly(writes("RPUSH", pushRight))
	lpop   = atomicOnly(fixed("LPOP", popLeft))
	rpop   = atomicOnly(fixed("RPOP", popRight))

	llen = command{name: "LLEN", run: func(c *client, k *key) error {
		_, err := c.perform(k, operation{text: "LLEN", model: length, plainRead: true}, func() (string, error) {
			return c.send(k.bucket, []string{"LLEN", k.name})
		})
		return err
	}}
	rotate = command{name: "RPOPLPUSH", needsAtomic: true, run: func(c *client, k *key) error {
		_, err := c.perform(k, operation{text: "RPOPLPUSH", model: rotateRight}, func() (string, error) {
			return c.send(k.bucket, []string{"RPOPLPUSH", k.name, k.name})
		})
		return err
	}}
	// It aims at an element that was recently in the list.
	lrem = command{name: "LREM", needsAtomic: true, run: func(c *client, k *key) error {
		elements := append(strings.Fields(c.load.seen(k).value), "missing")
		element := elements[c.random.Intn(len(elements))]
		_, err := c.perform(k, operation{text: "LREM " + element, model: removeMember(element)}, func() (string, error) {
			return c.send(k.bucket, []string{"LREM", k.name, "0", element})
		})
		return err
	}}
	cappedPush = command{name: "MULTI", needsAtomic: true, run: func(c *client, k *key) error {
		value := c.value()
		op := operation{text: "MULTI LPUSH " + value + ", LTRIM 0 7", model: then(pushLeft(value), keepFirst(8))}
		_, err := c.perform(k, op, func() (string, error) {
			push, trim := []string{"LPUSH", k.name, value}, []string{"LTRIM", k.name, "0", "7"}
			return c.send(k.bucket, []string{"MULTI"}, push, trim, []string{"EXEC"})
		})
		return err
	}}
	scriptedPop = script("take-first",
		"local first = redis.call('LINDEX', KEYS[1], 0) redis.call('LTRIM', KEYS[1], 1, -1) return first",
		func(*client, *key) (model, []string) { return popLeft, nil })
)

// onScores is a command that takes the options in its name, a number with the given fraction, and a member.
func onScores(name, fraction string, m func(score string) model) command {
	return redis(name, func(c *client) (model, []string) {
		member := c.member()
		_, score := c.number()
		score += fraction
		return onField(member, m(score)), append(strings.Fields(name)[1:], score, member)
	})
}

// Sorted sets. Scores are rarely the same, so they identify the write that a pop returns.
var (
	zrange          = plainRead("ZRANGE", hash, "0", "-1", "WITHSCORES")
	scriptedScores  = scriptedRead("ZRANGE", hash, "0", "-1", "WITHSCORES")
	zadd            = onScores("ZADD", "", create)
	zaddNX          = onScores("ZADD NX", "", func(score string) model { return storeIf(is(""), score, "1", "0") })
	zaddGT          = onScores("ZADD GT CH", "", raiseScore)
	zincrby         = onScores("ZINCRBY", "", addScore)
	zincrbyFraction = onScores("ZINCRBY", ".5", addScore)
	zpopmin         = fixed("ZPOPMIN", popByScore(slices.MinFunc[[]string]))
	zpopmax         = fixed("ZPOPMAX", popByScore(slices.MaxFunc[[]string]))
	removeLowest    = fixed("ZREMRANGEBYRANK", removeFirstRank, "0", "0")

	zrem             = onMembers("ZREM", func(member string) model { return onField(member, remove) })
	zremrangebyscore = redis("ZREMRANGEBYSCORE", func(c *client) (model, []string) {
		_, limit := c.number()
		return removeUpTo(limit), []string{"-inf", limit}
	})
)

// blocking is a pop that waits briefly. One that times out must have found the key empty.
func blocking(line string, m model) command {
	return command{name: strings.Fields(line)[0], needsAtomic: true, run: func(c *client, k *key) error {
		// If the client gave up, its item would leave and return, which is two operations.
		c.extraTime = patience
		defer func() { c.extraTime = 0 }()
		_, err := c.perform(k, operation{text: line, model: m}, func() (string, error) {
			reply, err := c.send(k.bucket, strings.Fields(strings.Replace(line, "KEY", k.name, 1)))
			if err == errAborted {
				return "", nil
			}
			return strings.TrimPrefix(reply, k.name+" "), err
		})
		return err
	}}
}

var (
	blpop    = blocking("BLPOP KEY 0.05", popLeft)
	brpop    = blocking("BRPOP missing KEY 0.02", popRight)
	blmpop   = blocking("BLMPOP 0.001 2 KEY missing LEFT", popLeft)
	bzpopmin = blocking("BZPOPMIN KEY 0.05", popByScore(slices.MinFunc[[]string]))
	bzpopmax = blocking("BZPOPMAX missing KEY 0.02", popByScore(slices.MaxFunc[[]string]))
	bzmpop   = blocking("BZMPOP 0.001 2 KEY missing MIN", popByScore(slices.MinFunc[[]string]))
)

// HTTP. No value is written twice, so an ETag matches exactly while the key has the value that it came with.
var (
	httpGet = command{name: "GET", run: func(c *client, k *key) error {
		_, err := c.perform(k, operation{text: "GET", model: read, plainRead: true}, func() (string, error) {
			got, err := c.request("GET", k, "", "", "")
			switch got.status {
			case 200:
				c.load.see(k, version{got.body, got.etag})
				return got.body, nil
			case 404:
				return "", nil
			}
			// No state explains siblings.
			return fmt.Sprint("status ", got.status), err
		})
		return err
	}}
	putIfAbsent = command{name: "PUT If-None-Match", run: func(c *client, k *key) error {
		return c.conditional(k, "PUT", "If-None-Match", version{etag: "*"}, c.value())
	}}
	putIfMatch = command{name: "PUT If-Match", run: func(c *client, k *key) error {
		return c.conditional(k, "PUT", "If-Match", c.load.seen(k), c.value())
	}}
	deleteIfMatch = command{name: "DELETE If-Match", run: func(c *client, k *key) error {
		return c.conditional(k, "DELETE", "If-Match", c.load.seen(k), "")
	}}
)

// conditional writes value if the key has the old one.
func (c *client) conditional(k *key, method, header string, old version, value string) error {
	holds := is(old.value)
	if old.etag == "" {
		holds, old = exists, version{"*", "*"}
	}
	op := operation{text: fmt.Sprintf("%s %s %s %q", method, value, header, old.value), model: storeIf(holds, value, "204", "412")}
	_, err := c.perform(k, op, func() (string, error) {
		got, err := c.request(method, k, header, old.etag, value)
		if got.status == 204 && method == "PUT" {
			if got.etag != "" {
				c.load.see(k, version{value, got.etag})
			} else if !c.load.planted {
				c.load.complain(k, "was written conditionally", errors.New("the response has no ETag"))
			}
		}
		return strconv.Itoa(got.status), err
	})
	return err
}
