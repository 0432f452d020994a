"""Random commands on lists and sorted sets, for `compare.py`. Those that Kvasir refuses are left out."""

from collections.abc import Callable
from typing import NamedTuple

ELEMENTS = [b"a", b"a", b"b", b"c", b"", b"7", b"\xff\x00", b"long" * 50]
MEMBERS = [b"a", b"aa", b"b", b"c", b"d", b"", b"7", b"10", b"\xff\x00"]
INDEXES = b"0 0 1 2 3 5 100 -1 -1 -2 -3 -100 9223372036854775807 -9223372036854775807".split()
COUNTS = b"0 1 1 2 3 100".split()
BAD_INTEGERS = [b"x", b"", b"1.5", b"01", b"-1", b"9223372036854775808"]
# Sums of these are exact, so the order of additions does not matter.
SCORES = b"0 -0 1 1 2 3 -1 -7 +5 1e2 1.0 0.5 .25 -1.25 4294967296 inf +inf -inf".split()
BAD_SCORES = [b"x", b"", b"nan", b" 1", b"1 ", b"1e999", b"(1", b"1,5"]
# Sums of these are rounded, so their member is never incremented.
INEXACT_SCORES = b"0.1 -3.3 1349673917.939762 9007199254740993 1e17 1e22 1.5e300 1e-7 0.30000000000000004".split()
INEXACT_MEMBER = b"inexact"
BAD_BOUNDS = [b"x", b"nan", b"[1", b"((1", b"1x"]
BAD_NAME_BOUNDS = [b"a", b"", b"+a", b"-a"]


def same_score(ours, theirs):
    """Redis 7.0 prints 17 digits and keeps -0. Kvasir must print the same number with the fewest digits."""
    try:
        number = float(theirs)
        if theirs == b"-0":
            return ours == b"0"
        return theirs == b"%.17g" % number and float(ours) == number and digits(ours.decode()) == digits(repr(number))
    except ValueError:
        return False


def digits(number):
    return number.split("e")[0].replace(".", "").strip("-0")


def pick(rng, valid, invalid):
    return rng.choice(invalid if rng.random() < 0.04 else valid)


def maybe(rng, *words, chance=0.4):
    return list(words) if rng.random() < chance else []


def index(rng):
    return pick(rng, INDEXES, BAD_INTEGERS)


def count(rng):
    return pick(rng, COUNTS, BAD_INTEGERS)


def score(rng):
    return pick(rng, SCORES, BAD_SCORES)


def score_bound(rng):
    return pick(rng, [rng.choice([b"", b"("]) + rng.choice([*SCORES, b"0.1"])], BAD_BOUNDS)


def name_bound(rng):
    return pick(rng, [b"-", b"+", *(rng.choice([b"[", b"("]) + rng.choice(MEMBERS) for _ in range(4))], BAD_NAME_BOUNDS)


def bounds(rng, any_bound, low, high):
    """Most pairs of random bounds enclose nothing, so half are in order."""
    return [rng.choice(low), rng.choice(high)] if rng.random() < 0.5 else [any_bound(rng), any_bound(rng)]


def several(rng, words):
    return rng.choices(words, k=rng.randrange(1, 5))


def damage(rng, words):
    """Sometimes drops the last argument or adds one."""
    chance = rng.random()
    # ZRANK takes another argument since Redis 7.2, and the reply to ZRANDMEMBER without its count is random.
    if chance > 0.06 or words[0] in (b"ZRANK", b"ZREVRANK", b"ZRANDMEMBER"):
        return words
    return words[:-1] if chance < 0.03 else [*words, b"extra"]


def pops(rng, keys, end, *names):
    """The names are those of LMPOP and the two blocking pops of one item."""
    keys = keys[: rng.randrange(1, 3)]
    counted = [pick(rng, [b"%d" % len(keys)], [b"0", b"x", b"9"]), *keys, end, *maybe(rng, b"COUNT", count(rng))]
    timeout = pick(rng, [b"0.001", b"1e-3"], [b"-1", b"soon", b"nan", b""])
    return [[names[0], *counted], rng.choice([[b"B" + names[0], timeout, *counted], [rng.choice(names[1:]), *keys, timeout]])]


def list_command(rng, key, other):
    element = rng.choice(ELEMENTS)
    side, other_side = (pick(rng, [b"LEFT", b"RIGHT", b"left"], [b"UP"]) for _ in range(2))
    if rng.random() < 0.25:
        return damage(rng, [rng.choice([b"LPUSH", b"RPUSH"]), key, *several(rng, ELEMENTS)])
    search = maybe(rng, b"RANK", index(rng)) + maybe(rng, b"COUNT", count(rng)) + maybe(rng, b"MAXLEN", count(rng))
    commands = [
        [rng.choice([b"LPUSHX", b"RPUSHX"]), key, *several(rng, ELEMENTS)],
        [rng.choice([b"LPOP", b"RPOP"]), key, *maybe(rng, count(rng))],
        *pops(rng, [key, other], side, b"LMPOP", b"BLPOP", b"BRPOP"),
        [b"LRANGE", key, index(rng), index(rng)],
        [b"LINDEX", key, index(rng)],
        [b"LLEN", key],
        [b"LSET", key, index(rng), element],
        [b"LINSERT", key, pick(rng, [b"BEFORE", b"AFTER", b"after"], [b"AT"]), rng.choice(ELEMENTS), element],
        [b"LREM", key, index(rng), element],
        [b"LTRIM", key, index(rng), index(rng)],
        [b"LPOS", key, element, *search],
        [b"LMOVE", key, key, side, other_side],
        [b"RPOPLPUSH", key, key],
    ]
    return damage(rng, rng.choice(commands))


def zadd(rng, key):
    options = [word for word in (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR") if rng.random() < 0.12]
    rng.shuffle(options)
    members = several(rng, MEMBERS)
    if b"INCR" in options and rng.random() < 0.9:
        members = members[:1]
    pairs = [word for member in members for word in (score(rng), member)]
    if b"INCR" not in options:
        pairs += maybe(rng, rng.choice(INEXACT_SCORES), INEXACT_MEMBER, chance=0.2)
    return [b"ZADD", key, *options, *pairs]


def combination(rng, key, other):
    keys = [key, *maybe(rng, other, chance=0.8)]
    words = [pick(rng, [b"%d" % len(keys)], [b"0", b"x", b"99"]), *keys]
    weights = maybe(rng, b"WEIGHTS", *(pick(rng, [b"1", b"2", b"0", b"-1", b"0.5", b"inf"], BAD_SCORES) for _ in keys))
    aggregate = maybe(rng, b"AGGREGATE", pick(rng, [b"SUM", b"MIN", b"max"], [b"MEAN"]))
    return rng.choice(
        [
            [b"ZUNION", *words, *weights, *aggregate, *maybe(rng, b"WITHSCORES", chance=0.7)],
            [b"ZINTER", *words, *weights, *aggregate, *maybe(rng, b"WITHSCORES", chance=0.7)],
            [b"ZDIFF", *words, *maybe(rng, b"WITHSCORES")],
            [b"ZINTERCARD", *words, *maybe(rng, b"LIMIT", count(rng))],
        ]
    )


def sorted_set_command(rng, key, other):
    member, with_scores = rng.choice(MEMBERS), maybe(rng, b"WITHSCORES")
    limit, reverse = maybe(rng, b"LIMIT", index(rng), index(rng)), maybe(rng, b"REV")
    scores = bounds(rng, score_bound, b"-inf (-inf -1.25 (0 0 1 (1".split(), b"1 (2 3 (1e2 (inf +inf".split())
    end = pick(rng, [b"MIN", b"max"], [b"ANY"])
    if rng.random() < 0.25:
        return damage(rng, zadd(rng, key))
    commands = [
        [b"ZINCRBY", key, score(rng), member],
        [b"ZINCRBY", key, rng.choice([b"1", b"-3"]), member],
        [b"ZREM", key, *several(rng, MEMBERS)],
        [b"ZSCORE", key, rng.choice([member, INEXACT_MEMBER])],
        [b"ZMSCORE", key, *several(rng, MEMBERS)],
        [b"ZCARD", key],
        [b"ZCOUNT", key, *scores],
        [rng.choice([b"ZRANK", b"ZREVRANK"]), key, member],
        [b"ZRANGE", key, index(rng), index(rng), *reverse, *with_scores, *maybe(rng, *limit, chance=0.1)],
        [b"ZREVRANGE", key, index(rng), index(rng), *with_scores],
        [b"ZRANGE", key, *(scores[::-1] if reverse else scores), b"BYSCORE", *reverse, *limit, *with_scores],
        [b"ZRANGEBYSCORE", key, *scores, *with_scores, *limit],
        [b"ZREVRANGEBYSCORE", key, *scores[::-1], *limit, *with_scores],
        [b"ZREMRANGEBYSCORE", key, *scores],
        [b"ZREMRANGEBYRANK", key, index(rng), index(rng)],
        [rng.choice([b"ZPOPMIN", b"ZPOPMAX"]), key, *maybe(rng, count(rng))],
        *pops(rng, [key, other], end, b"ZMPOP", b"BZPOPMIN", b"BZPOPMAX"),
        [b"ZSCAN", key, pick(rng, [b"0"], [b"x"]), *rng.choice([[], [b"MATCH", b"a*"], [b"COUNT", b"0"]])],
        [b"ZRANDMEMBER", key, pick(rng, [b"100", b"0"], [b"x"]), *with_scores],
        combination(rng, key, other),
        combination(rng, key, other),
    ]
    return damage(rng, rng.choice(commands))


def same_scores_command(rng, key, _other):
    """Ranges of names are defined only while all members have the same score."""
    names = bounds(rng, name_bound, b"- [ ( (7 [a (a".split(), b"[aa (b [c (d +".split())
    limit, reverse = maybe(rng, b"LIMIT", index(rng), index(rng)), maybe(rng, b"REV")
    with_scores = maybe(rng, b"WITHSCORES", chance=0.05)
    commands = [
        [b"ZADD", key, *(word for member in several(rng, MEMBERS) for word in (b"0", member))],
        [b"ZLEXCOUNT", key, *names],
        [b"ZRANGE", key, *(names[::-1] if reverse else names), b"BYLEX", *reverse, *limit, *with_scores],
        [b"ZRANGEBYLEX", key, *names, *limit],
        [b"ZREVRANGEBYLEX", key, *names[::-1], *limit],
        [b"ZREMRANGEBYLEX", key, *names],
    ]
    return damage(rng, rng.choice(commands))


ANY_COMMAND = b"return redis.pcall(unpack(ARGV))"
# The scripts check the type first, because Kvasir's message for a failed script differs from that of Redis.
CAPPED_LIST = b"""
local length = redis.pcall('LPUSH', KEYS[1], ARGV[1])
if type(length) == 'table' then return length end
return {length, redis.call('LTRIM', KEYS[1], 0, 3), redis.call('LINDEX', KEYS[1], 3), redis.call('RPOP', KEYS[1], 0)}"""
SLIDING_WINDOW = b"""
local now = tonumber(ARGV[2])
local removed = redis.pcall('ZREMRANGEBYSCORE', KEYS[1], -math.huge, now - 2.5)
if type(removed) == 'table' then return removed end
if redis.call('ZCARD', KEYS[1]) < 4 then redis.call('ZADD', KEYS[1], now, ARGV[1]) end
return {removed, redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES'), type(redis.call('ZSCORE', KEYS[1], ARGV[1]))}"""


class Kind(NamedTuple):
    command: Callable
    fill: Callable
    add: Callable
    read_all: Callable
    # A script of several commands, which takes an element and a number.
    source: bytes | None

    def script(self, rng, key):
        if self.source and rng.random() < 0.3:
            return [b"EVAL", self.source, b"1", key, rng.choice(MEMBERS), rng.choice([b"0", b"1.5", b"3", b"5"])]
        while True:
            words = self.command(rng, key, key)
            # Their replies have no order, and Redis allows blocking commands in scripts only since 7.2.
            if words[0] not in (b"ZSCAN", b"ZRANDMEMBER") and not words[0].startswith(b"B"):
                return [b"EVAL", ANY_COMMAND, b"1", key, *words]


def fill_with(scores):
    return lambda rng, key: [b"ZADD", key, *(word for member in rng.sample(MEMBERS, 7) for word in (rng.choice(scores), member))]


LIST = Kind(
    list_command,
    lambda rng, key: [b"RPUSH", key, *rng.choices(ELEMENTS, k=10)],
    lambda key, new: [b"RPUSH", key, new],
    lambda key: [b"LRANGE", key, b"0", b"-1"],
    CAPPED_LIST,
)
SORTED_SET = Kind(
    sorted_set_command,
    fill_with(SCORES),
    lambda key, new: [b"ZADD", key, b"0", new],
    lambda key: [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
    SLIDING_WINDOW,
)
SAME_SCORES = SORTED_SET._replace(command=same_scores_command, fill=fill_with([b"0"]), source=None)
# The kinds that share the keys, for one period after another.
PERIODS = [[LIST], [SORTED_SET], [SAME_SCORES], [LIST], [SORTED_SET], [LIST, SORTED_SET]]
