"""Differential test: Kvasir and Redis must return the same replies to random commands.

Run by `tests/run` against a cluster of `kvasir dev`. Each command goes to any of its nodes, so what one node took, the
next must know. Arguments: the socket of a Redis server, the ports of the nodes.
"""

import random
import sys
import time
import urllib.request

import redis

KEYS = [b"a", b"b", b"key three", b"\x00\xff"]
VALUES = [b"", b"1", b"-7", b"word", b"two words\r\n", bytes(range(256)), b"x" * 5000]
NUMBERS = [b"0", b"1", b"-1", b"3", b"-3", b"100", b"5000", b"x", b"", b"01", b"9223372036854775808"]
NAMES = [b"f", b"g", b"", b"7", b"\xff\x00"]
FRACTIONS = [b"0.5", b"-1.25", b"1e2", b"x", b" 1", b"3"]
AMOUNTS = [b"1", b"-1", b"0", b"30", b"-7000", b"9223372036854775807", b"-9223372036854775808", b"x", b"1.5", b"01"]
LIVES = [b"100", b"1000", b"5000", b"0", b"-1", b"x", b"9223372036854775807"]
UNITS = [b"EX", b"PX", b"EXAT", b"PXAT"]
# How far two clocks' answers may lie apart.
LATE_MS = 3000


def moment(dice, unit):
    """An expiry long after the test, or an invalid one."""
    now = int(time.time())
    if dice.random() < 0.2:
        return dice.choice([b"0", b"-1", b"x", b"9223372036854775807"])
    seconds = dice.choice([1000, 20000]) + (now if unit.endswith(b"AT") else 0)
    return str(seconds * (1000 if unit.startswith(b"P") else 1)).encode()


def lives(dice):
    unit = dice.choice(UNITS)
    return [unit, moment(dice, unit)]


def options(dice):
    """What may follow SET: sometimes more than goes together."""
    chosen = []
    if dice.random() < 0.4:
        chosen += lives(dice)
    for word in (b"NX", b"XX", b"GET", b"KEEPTTL"):
        if dice.random() < 0.15:
            chosen.append(word)
    return chosen


def parts(dice):
    """A command on a hash, a set or a number."""
    key, other, value = dice.choice(KEYS), dice.choice(KEYS), dice.choice([b"1", b"-7", b"word", b"2.5", b""])
    name, names = dice.choice(NAMES), [dice.choice(NAMES) for _ in range(dice.randrange(1, 4))]
    pairs = [word for one in names for word in (one, value)]
    amount, fraction = dice.choice(AMOUNTS), dice.choice(FRACTIONS)
    return dice.choice(
        [
            [dice.choice([b"INCR", b"DECR"]), key],
            [dice.choice([b"INCRBY", b"DECRBY"]), key, amount],
            [b"INCRBYFLOAT", key, fraction],
            [dice.choice([b"HSET", b"HMSET"]), key, *pairs],
            [b"HSET", key, name],
            [b"HSETNX", key, name, value],
            [b"HGET", key, name],
            [b"HMGET", key, *names],
            [b"HDEL", key, *names],
            [b"HINCRBY", key, name, amount],
            [b"HINCRBYFLOAT", key, name, fraction],
            [dice.choice([b"HEXISTS", b"HSTRLEN"]), key, name],
            [dice.choice([b"HGETALL", b"HKEYS", b"HVALS", b"HLEN"]), key],
            [b"HSCAN", key, b"0", *dice.choice([[], [b"MATCH", b"[fg]"], [b"COUNT", b"0"]])],
            [b"HRANDFIELD", key, dice.choice([b"100", b"0", b"x"]), *dice.choice([[], [b"WITHVALUES"]])],
            [b"SADD", key, *names],
            [b"SADD", key, *names],
            [b"SREM", key, *names],
            [dice.choice([b"SMEMBERS", b"SCARD"]), key],
            [b"SISMEMBER", key, name],
            [b"SMISMEMBER", key, *names],
            [dice.choice([b"SINTER", b"SUNION", b"SDIFF"]), key, other],
            [b"SINTERCARD", b"2", key, other, *dice.choice([[], [b"LIMIT", b"1"], [b"LIMIT", b"-1"]])],
            [b"SSCAN", key, dice.choice([b"0", b"x"])],
            [b"SRANDMEMBER", key, dice.choice([b"100", b"0", b"x"])],
            [b"SPOP", key, dice.choice([b"100", b"0", b"-1"])],
        ]
    )


def command(dice):
    if dice.random() < 0.5:
        return parts(dice)
    key, other, value = dice.choice(KEYS), dice.choice(KEYS), dice.choice(VALUES)
    number, second = dice.choice(NUMBERS), dice.choice(NUMBERS)
    unit = dice.choice([(b"EXPIRE", b"EX"), (b"PEXPIRE", b"PX"), (b"EXPIREAT", b"EXAT"), (b"PEXPIREAT", b"PXAT")])
    life, when = moment(dice, unit[1]), [w for w in (b"NX", b"XX", b"GT", b"LT") if dice.random() < 0.15]
    return dice.choice(
        [
            [b"SET", key, value, *options(dice)],
            [b"SET", key, value],
            [b"GET", key],
            [b"get", key],
            [b"MGET", key, other, key],
            [b"MSET", key, value, other, b"m"],
            [b"MSET", key, value, other],
            [b"SETNX", key, value],
            [b"SETEX", key, dice.choice([b"1000", b"0", b"x"]), value],
            [b"PSETEX", key, dice.choice([b"1000000", b"-1"]), value],
            [b"GETSET", key, value],
            [b"GETDEL", key],
            [b"GETEX", key, *dice.choice([[], [b"PERSIST"], lives(dice), [b"WORD"]])],
            [b"APPEND", key, value],
            [b"STRLEN", key],
            [b"GETRANGE", key, number, second],
            [b"SUBSTR", key, number, second],
            [b"SETRANGE", key, number, value],
            [b"EXISTS", key, other, key],
            [b"DEL", key, other],
            [b"UNLINK", key],
            [dice.choice([b"RENAME", b"RENAMENX"]), key, other],
            [b"COPY", key, other, *dice.choice([[], [b"REPLACE"], [b"DB", b"0"], [b"DB", b"16"], [b"DB"]])],
            [b"TYPE", key],
            [unit[0], key, life, *when],
            [b"PERSIST", key],
            [b"TTL", key],
            [b"PTTL", key],
            [b"EXPIRETIME", key],
            [b"PEXPIRETIME", key],
            [b"TOUCH", key, other],
            [b"KEYS", dice.choice([b"*", b"[a-b]", b"k*e", b"?"])],
            [b"DBSIZE"],
            [b"ECHO", value],
            [b"PING", value],
            [b"PING"],
            [b"GET"],
            [b"GET", key, other],
            [b"SELECT", dice.choice([b"16", b"-1", b"x"])],
            [b"DISCARD"],
            [b"EXEC"],
            [b"NOSUCH", key],
        ]
    )


def told(answer):
    """An answer as it is compared: of an error its text, but for the words that Redis adds of the arguments."""
    if isinstance(answer, redis.ResponseError):
        return f"error {str(answer).split(', with args')[0]}"
    return answer


def ask(connection, words):
    connection.send_command(*words)
    try:
        return told(connection.read_response())
    except redis.ResponseError as error:
        return told(error)


# Answers without an order.
UNORDERED = b"KEYS HKEYS HVALS SMEMBERS SINTER SUNION SDIFF SRANDMEMBER SPOP HRANDFIELD".split()


def same(words, ours, theirs):
    name = words[0].upper()
    if isinstance(ours, list) and isinstance(theirs, list):
        if name in UNORDERED:
            return sorted(ours) == sorted(theirs)
        if name in (b"HSCAN", b"SSCAN"):
            return ours[0] == theirs[0] and sorted(ours[1]) == sorted(theirs[1])
    if name in (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME") and isinstance(theirs, int) and theirs > 0:
        return abs(ours - theirs) <= (LATE_MS if name.startswith(b"P") else LATE_MS / 1000)
    return ours == theirs


def calls(port):
    """How often a node has called others: its admin port lies 100 below its Redis port in `kvasir dev`."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port - 100}/metrics", timeout=10) as metrics:
        lines = metrics.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("kvasir_peer_calls_total "))


def travels_together(port, commands=640):
    """The commands of a pipeline go to each replica in a few frames."""
    before = calls(port)
    pipeline = redis.Redis(port=port).pipeline(transaction=False)
    for number in range(commands):
        pipeline.set(f"together:{number}", number)
    assert pipeline.execute() == [True] * commands
    made = calls(port) - before
    # More than a frame takes.
    many = {f"many:{number}": str(number) for number in range(5000)}
    assert redis.Redis(port=port).mset(many)
    assert redis.Redis(port=port).mget(many) == [value.encode() for value in many.values()]
    if made > commands / 4:
        sys.exit(f"{made:.0f} calls to other nodes for a pipeline of {commands} commands")


def main(peer, ports, rounds=4000, seed=1):
    dice = random.Random(seed)
    redis_ = redis.UnixDomainSocketConnection(path=peer)
    nodes = [redis.Connection(port=port) for port in ports]
    ask(redis_, [b"FLUSHALL"])
    ask(nodes[0], [b"FLUSHALL"])
    for number in range(rounds):
        batch = [command(dice)]
        if dice.random() < 0.05:
            commands = [command(dice) for _ in range(dice.randrange(6))]
            batch = [[b"MULTI"], *commands, [b"EXEC"]]
        node = dice.choice(nodes)
        for words in batch:
            ours, theirs = ask(node, words), ask(redis_, words)
            if words == [b"EXEC"] and isinstance(ours, list) and isinstance(theirs, list):
                queued = [c for c in batch[1:-1] if c != [b"EXEC"]]
                pairs = zip(queued, map(told, ours), map(told, theirs), strict=False)
                fits = len(ours) == len(theirs) and all(same(*pair) for pair in pairs)
            else:
                fits = same(words, ours, theirs)
            if not fits:
                sys.exit(f"seed {seed}, round {number}, {words!r}:\n  Kvasir {ours!r}\n  Redis  {theirs!r}")
    travels_together(ports[0])
    print(f"{rounds} random commands returned the same replies as Redis")


if __name__ == "__main__":
    main(sys.argv[1], [int(port) for port in sys.argv[2:]])
