"""Differential test: Kvasir and Redis must return the same replies to random commands.

Run by `tests/run` against a cluster of `kvasir dev`. Each command goes to any of its nodes, so what one node took, the
next must know.
"""

import argparse
import random
import socket
import sys
import time
import urllib.request

import bitmaps
import ordered_types
import redis
import several_keys
import streams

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


class Connection:
    """Keeps the differences between replies that client libraries hide, such as that between RESP2's two nulls."""

    def __init__(self, family, address, protocol):
        self.socket = socket.socket(family)
        self.socket.settimeout(30)
        self.socket.connect(address)
        self.replies = self.socket.makefile("rb")
        assert isinstance(self.ask([b"HELLO", b"%d" % protocol]), dict if protocol == 3 else list)

    def ask(self, words):
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        return self.read()

    def read(self):
        """Returns a status, an error or a null as its line of text."""
        line = self.replies.readline().removesuffix(b"\r\n")
        kind, rest = line[:1], line[1:]
        if kind in (b"+", b"-", b"_") or line in (b"$-1", b"*-1"):
            # Redis lists the arguments of an unknown command.
            return line.decode("latin-1").split(", with args")[0]
        match kind:
            case b":":
                return int(rest)
            case b",":
                return float(rest)
            case b"$":
                return self.replies.read(int(rest) + 2)[:-2]
            case b"*":
                return [self.read() for _ in range(int(rest))]
            case b"~":
                return ("set", sorted(self.read() for _ in range(int(rest))))
            case b"%":
                pairs = [(self.read(), self.read()) for _ in range(int(rest))]
                # XREAD repeats a key that it was given twice.
                return dict(pairs) if len(dict(pairs)) == len(pairs) else ("map", pairs)
        raise ConnectionError(f"not a reply: {line!r}")


# Answers without an order.
UNORDERED = b"KEYS HKEYS HVALS HGETALL SMEMBERS SINTER SUNION SDIFF SRANDMEMBER SPOP HRANDFIELD ZRANDMEMBER".split()


def in_order(words, elements):
    """Sorts a reply. In a flat list of names and values, each pair stays together."""
    paired = words[0] in (b"HGETALL", b"HSCAN", b"ZSCAN") or words[-1] in (b"WITHVALUES", b"WITHSCORES")
    if paired and all(isinstance(element, bytes) for element in elements):
        return sorted(elements[start : start + 2] for start in range(0, len(elements), 2))
    return sorted(elements)


def equal(ours, theirs, has_scores):
    if type(ours) is not type(theirs):
        return False
    if isinstance(ours, list):
        return len(ours) == len(theirs) and all(equal(*pair, has_scores) for pair in zip(ours, theirs, strict=True))
    return ours == theirs or (has_scores and isinstance(ours, bytes) and ordered_types.same_score(ours, theirs))


def same(words, ours, theirs):
    name = words[0].upper()
    if isinstance(ours, list) and isinstance(theirs, list):
        if name in UNORDERED:
            ours, theirs = in_order(words, ours), in_order(words, theirs)
        if name in (b"HSCAN", b"SSCAN", b"ZSCAN"):
            ours, theirs = ([cursor, in_order(words, page)] for cursor, page in (ours, theirs))
    if name in (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME") and isinstance(theirs, int) and theirs > 0:
        return abs(ours - theirs) <= (LATE_MS if name.startswith(b"P") else LATE_MS / 1000)
    return equal(ours, theirs, has_scores=name.startswith((b"Z", b"EVAL")))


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


def basic_batch(rng, _number):
    """A command or a transaction on strings, hashes and sets."""
    if rng.random() < 0.05:
        return [[b"MULTI"], *(command(rng) for _ in range(rng.randrange(6))), [b"EXEC"]]
    return [command(rng)]


def ordered_batch(rng, number):
    """The same on lists and sorted sets. Each period starts with new keys, or most would be empty or of a wrong type."""
    period, step = divmod(number, 50)
    kinds = ordered_types.PERIODS[period % len(ordered_types.PERIODS)]
    if step == 0:
        return [[b"DEL", *KEYS], *(rng.choice(kinds).fill(rng, key) for key in KEYS)]
    kind, key = rng.choice(kinds), rng.choice(KEYS)

    def mixed():
        return command(rng) if rng.random() < 0.12 else kind.command(rng, rng.choice([key, *KEYS]), rng.choice(KEYS))

    chance = rng.random()
    if chance < 0.05:
        return [[b"MULTI"], *(mixed() for _ in range(rng.randrange(6))), [b"EXEC"]]
    if chance < 0.08:
        # Only a write that changes the key: unlike Redis, Kvasir may also abort after one that changes nothing.
        between = rng.choice([[], [kind.read_all(key)], [kind.add(key, b"new %d" % number)]])
        queued = [kind.command(rng, key, key) for _ in range(rng.randrange(1, 4))]
        return [[b"WATCH", key], *between, [b"MULTI"], *queued, [b"EXEC"]]
    if chance < 0.18:
        return [kind.script(rng, key), kind.read_all(key)]
    if chance < 0.28:
        return [kind.read_all(key)]
    return [mixed()]


def compare(peer, ports, protocol, make_batch, rounds, seed):
    agree = streams.same if make_batch is streams.batch else same
    rng = random.Random(f"{seed} {protocol}")
    redis_ = Connection(socket.AF_UNIX, peer, protocol)
    nodes = [Connection(socket.AF_INET, ("127.0.0.1", port), protocol) for port in ports]
    redis_.ask([b"FLUSHALL"])
    nodes[0].ask([b"FLUSHALL"])
    for number in range(rounds):
        batch, node, queued = make_batch(rng, number), rng.choice(nodes), []
        for words in batch:
            ours, theirs = node.ask(words), redis_.ask(words)
            if theirs == "+QUEUED":
                queued.append(words)
            if words == [b"EXEC"] and isinstance(ours, list) and isinstance(theirs, list):
                fits = len(ours) == len(theirs) and all(agree(*triple) for triple in zip(queued, ours, theirs, strict=True))
            else:
                fits = agree(words, ours, theirs)
            if not fits:
                where = f"--seed {seed}, RESP{protocol}, round {number}, {words!r}"
                if len(batch) > 1:
                    where += f" in {batch!r}"
                sys.exit(f"{where}:\n  Kvasir {ours!r}\n  Redis  {theirs!r}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--serial", action="store_true", help="the databases have the mode serial")
    parser.add_argument("peer", help="the socket of a Redis server")
    parser.add_argument("ports", type=int, nargs="+", help="the Redis ports of the nodes")
    arguments = parser.parse_args()
    parts = [("strings, hashes and sets", basic_batch, 3, 4000)]
    parts += [("lists and sorted sets", ordered_batch, protocol, 2500) for protocol in (2, 3)]
    if arguments.serial:
        parts += [("several keys", several_keys.batch, protocol, 2500) for protocol in (2, 3)]
        parts += [("bitmaps and subsequences", bitmaps.batch, protocol, 1500) for protocol in (2, 3)]
        parts += [("streams", streams.batch, protocol, 1000) for protocol in (2, 3)]
    for types, make_batch, protocol, rounds in parts:
        compare(arguments.peer, arguments.ports, protocol, make_batch, rounds, arguments.seed)
        print(f"{rounds} random commands on {types} returned the same replies as Redis over RESP{protocol}")
    if not arguments.serial:
        travels_together(arguments.ports[0])


if __name__ == "__main__":
    main()
