"""Random commands on several keys, for `compare.py --serial`. The collections are long enough for trees of small pages."""

from random import Random

from ordered_types import ANY_COMMAND, count, index, maybe, pick

type Words = list[bytes]

LISTS, SETS, SORTED_SETS, HASHES = ([b"%s%d" % (kind, number) for number in range(3)] for kind in (b"l", b"s", b"z", b"h"))
KEYS = [*LISTS, *SETS, *SORTED_SETS, *HASHES]
NAMES = [b"%d" % number for number in range(120)]
# It computes the names of its keys.
REQUEUE = b"""
local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
if not id then return false end
local tries = redis.call('HINCRBY', 'job:' .. id, 'tries', 1)
redis.call('ZADD', 'tries', tries, id)
return {id, tries, redis.call('ZRANGE', 'tries', -2, -1)}"""
# It lists keys in both ways after a command, and publishes to nobody.
LIST_KEYS = b"""
local reply, listed, scanned, cursor = redis.pcall(unpack(ARGV, 2)), redis.call('KEYS', ARGV[1]), {}, '0'
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 100)
  for _, key in ipairs(page[2]) do table.insert(scanned, key) end
  cursor = page[1]
until cursor == '0'
table.sort(listed)
table.sort(scanned)
return {listed, scanned, redis.call('DBSIZE'), redis.call('PUBLISH', 'listed', #listed), reply}"""
PATTERNS = [b"*", b"[lz]?", b"weight:1*", b"sorted", b"none*"]


def names(rng: Random) -> Words:
    return rng.choices(NAMES, k=rng.choice([1, 3, 80]))


def fill(rng: Random) -> Words:
    pairs = [word for name in names(rng) for word in (rng.choice(NAMES[:40]), name)]
    weight = b"weight:" + rng.choice(NAMES)
    return rng.choice(
        [
            [rng.choice([b"LPUSH", b"RPUSH"]), rng.choice(LISTS), *names(rng)],
            [b"SADD", rng.choice(SETS), *names(rng)],
            [b"ZADD", rng.choice(SORTED_SETS), *pairs],
            [b"HSET", rng.choice(HASHES), *pairs[::-1]],
            rng.choice([[b"SET", weight, rng.choice(NAMES)], [b"HSET", b"of:" + weight, b"f", rng.choice(NAMES)]]),
        ]
    )


def sort(rng: Random, key: bytes) -> Words:
    """Redis leaves the order open for equal weights with ALPHA, and for a set that is not sorted."""
    orders = [[], [b"ALPHA"], [b"BY", b"weight:*"], [b"BY", b"of:weight:*->f"], [] if key in SETS else [b"BY", b"nosort"]]
    words = [rng.choice([b"SORT", b"SORT", b"SORT_RO"]), key, *rng.choice(orders), *maybe(rng, b"DESC")]
    for pattern in b"#", b"weight:*", b"of:weight:*->f", b"fixed":
        words += maybe(rng, b"GET", pattern, chance=0.2)
    limit = maybe(rng, b"LIMIT", *(pick(rng, b"0 1 3 50 -1".split(), [b"x"]) for _ in range(2)))
    return words + limit + maybe(rng, b"STORE", b"sorted", chance=0.3)


def command(rng: Random) -> Words:
    def key(usual: Words) -> bytes:
        return pick(rng, usual, [*KEYS, b"absent"])

    lists, sets, zsets = ([key(kind), key(kind)] for kind in (LISTS, SETS, SORTED_SETS))
    inputs = [key(SETS + SORTED_SETS * 2) for _ in range(rng.randrange(1, 4))]
    counted = [b"%d" % len(inputs), *inputs]
    # Sums of weighted scores must stay exact.
    weights = maybe(rng, b"WEIGHTS", *rng.choices([b"1", b"-1", b"0"], k=len(inputs)))
    options = [*weights, b"AGGREGATE", rng.choice([b"MIN", b"MAX", b"SUM"] if rng.random() < 0.3 else [b"MIN", b"MAX"])]
    scores, same = sorted(rng.choices(NAMES[:40], k=2), key=int), rng.choice([LISTS, SETS, SORTED_SETS, HASHES])
    ranges = [[index(rng), index(rng), *maybe(rng, b"REV")], [*scores, b"BYSCORE", *maybe(rng, b"LIMIT", count(rng), count(rng))]]
    return rng.choice(
        [
            [b"LMOVE", *lists, *rng.choices([b"LEFT", b"RIGHT"], k=2)],
            [b"RPOPLPUSH", *lists],
            [b"LTRIM", lists[0], *rng.choice([[b"20", b"-1"], [b"0", b"40"], [b"5", b"-9"]])],
            [b"LREM", lists[0], index(rng), rng.choice(NAMES)],
            [b"LINSERT", lists[0], b"AFTER", *rng.choices(NAMES, k=2)],
            [b"LPOS", lists[0], rng.choice(NAMES), b"RANK", rng.choice([b"1", b"-2"]), b"COUNT", b"0"],
            [b"SMOVE", *sets, rng.choice(NAMES)],
            [b"SREM", sets[0], *names(rng)],
            [rng.choice([b"SINTERSTORE", b"SUNIONSTORE", b"SDIFFSTORE"]), rng.choice(SETS), *sets, *maybe(rng, key(SETS))],
            [rng.choice([b"SINTER", b"SUNION", b"SDIFF"]), *sets, *maybe(rng, key(SETS))],
            [b"SINTERCARD", b"2", *sets, b"LIMIT", count(rng)],
            [rng.choice([b"ZINTERSTORE", b"ZUNIONSTORE"]), rng.choice(SORTED_SETS), *counted, *options],
            [b"ZDIFFSTORE", rng.choice(SORTED_SETS), *counted, *maybe(rng, b"WITHSCORES", chance=0.05)],
            [b"ZRANGESTORE", rng.choice(SORTED_SETS), zsets[0], *rng.choice(ranges)],
            [b"ZRANGE", zsets[0], *rng.choice(ranges), b"WITHSCORES"],
            [b"ZREMRANGEBYSCORE", zsets[0], *scores],
            [b"ZREM", zsets[0], *names(rng)],
            [b"ZREVRANK", zsets[0], rng.choice(NAMES)],
            [b"ZMPOP", b"2", *zsets, b"MAX", b"COUNT", count(rng)],
            [b"HDEL", key(HASHES), *names(rng)],
            [b"HMGET", key(HASHES), *names(rng)],
            sort(rng, key(LISTS + SETS + SORTED_SETS)),
            sort(rng, key(LISTS)),
            [rng.choice([b"RENAME", b"RENAMENX"]), *rng.choices(same, k=2)],
            [b"COPY", *rng.choices(same, k=2), *maybe(rng, b"DB", b"1"), *maybe(rng, b"REPLACE")],
            [b"MOVE", rng.choice(same), pick(rng, [b"1"], [b"0", b"16", b"x"])],
            [b"MSETNX", b"weight:" + rng.choice(NAMES), b"1", b"weight:" + rng.choice(NAMES), b"2"],
        ]
    )


def blocking(rng: Random, timeout: bytes) -> tuple[Words, Words]:
    """Returns a blocking command, after one that gives it an element unless the key has another type."""
    kind = rng.choice([LISTS, LISTS, SORTED_SETS])
    keys = [pick(rng, kind, [*KEYS, b"absent"]) for _ in range(rng.randrange(1, 4))]
    counted, many, name = [b"%d" % len(keys), *keys], maybe(rng, b"COUNT", count(rng)), rng.choice(NAMES)
    if kind is SORTED_SETS:
        pops = [[b"BZPOPMIN", *keys, timeout], [b"BZPOPMAX", *keys, timeout]]
        pops += [[b"BZMPOP", timeout, *counted, end, *many] for end in (b"MIN", b"MAX")]
        return [b"ZADD", rng.choice(keys), name, name], rng.choice(pops)
    ends = [pick(rng, [b"LEFT", b"RIGHT"], [b"UP"]) for _ in range(2)]
    if rng.random() < 0.5:
        moves = [[b"BLMOVE", keys[0], keys[-1], *ends, timeout], [b"BRPOPLPUSH", keys[0], keys[-1], timeout]]
        return [b"RPUSH", keys[0], name], rng.choice(moves)
    pops = [[b"BLPOP", *keys, timeout], [b"BRPOP", *keys, timeout], [b"BLMPOP", timeout, *counted, ends[0], *many]]
    return [b"RPUSH", rng.choice(keys), name], rng.choice(pops)


def blocking_batch(rng: Random) -> list[Words]:
    """A blocking command finds an element, is part of a transaction, or times out at once."""
    chance, emptying = rng.random(), maybe(rng, [b"DEL", rng.choice(LISTS), rng.choice(SORTED_SETS)], chance=0.3)
    push, words = blocking(rng, pick(rng, [b"0", b"100"] if chance < 0.85 else [b"0.001"], [b"-1", b"soon"]))
    if chance < 0.55:
        commands = [push, words]
    elif chance < 0.85:
        commands = [[b"MULTI"], words, *maybe(rng, push), words, [b"EXEC"]]
    else:
        commands = [words]
    return [*emptying, *commands, *(read_all(key) for key in dict.fromkeys(words) if key in KEYS)]


def read_all(key: bytes) -> Words:
    reads = {b"l": b"LRANGE 0 -1", b"s": b"SMEMBERS", b"z": b"ZRANGE 0 -1 WITHSCORES", b"h": b"HGETALL"}
    name, *rest = reads[key[:1]].split()
    return [name, key, *rest]


def batch(rng: Random, _number: int) -> list[Words]:
    chance, key, words = rng.random(), rng.choice(KEYS), command(rng)
    if chance < 0.3:
        return [fill(rng)]
    if chance < 0.4:
        return [[b"WATCH", *rng.sample(KEYS, 2)], [b"MULTI"], words, fill(rng), command(rng), [b"EXEC"]]
    if chance < 0.45:
        return [[b"EVAL", REQUEUE, b"2", *rng.sample(LISTS, 2)]]
    if chance < 0.5:
        return [[b"SELECT", b"1"], read_all(key), [b"DEL", key], [b"SELECT", b"0"]]
    if chance < 0.6:
        return blocking_batch(rng)
    if chance < 0.62:
        return [[b"MULTI"], [b"DBSIZE"], words, [b"KEYS", rng.choice(PATTERNS)], [b"DEL", key], [b"DBSIZE"], [b"EXEC"]]
    # The replies of these have no order.
    if chance < 0.72 and words[0] not in (b"SINTER", b"SUNION", b"SDIFF"):
        script = [LIST_KEYS, b"0", rng.choice(PATTERNS)] if chance < 0.64 else [ANY_COMMAND, b"0"]
        words = [b"EVAL", *script, *words]
    return [words, read_all(key), [b"LRANGE", b"sorted", b"0", b"-1"]]
