"""Random commands on the bits of strings, and LCS, for `compare.py --serial`."""

from random import Random

from ordered_types import ANY_COMMAND, BAD_INTEGERS, damage, maybe, pick

type Words = list[bytes]

KEYS = [b"a", b"b", b"c", b"d"]
SMALLEST, LARGEST = -(2**63), 2**63 - 1


def key(rng: Random) -> bytes:
    return pick(rng, KEYS, [b"absent", b"list"])


def value(rng: Random) -> bytes:
    """Runs of equal bytes make searches long, and few letters make subsequences long."""
    letters = rng.choice([b"\x00", b"\xff", b"\x00" * 20 + b"\x10", b"\xff" * 20 + b"\xfd", b"ab", b"acgt", bytes(range(256))])
    return bytes(rng.choices(letters, k=rng.choice([0, 1, 2, 7, 8, 9, 33, 200])))


def offset(rng: Random) -> bytes:
    return pick(rng, [b"%d" % rng.randrange(rng.choice([9, 80, 2000]))], [*BAD_INTEGERS, b"%d" % 2**32])


def position(rng: Random) -> bytes:
    reach = rng.choice([3, 12, 300, 10**12])
    return pick(rng, [b"%d" % rng.randint(-reach, reach)], BAD_INTEGERS)


def span(rng: Random) -> Words:
    return [position(rng), position(rng), pick(rng, [b"BIT", b"bit", b"BYTE"], [b"WORD"])][: rng.choice([0, 1, 2, 2, 3, 3, 3])]


def field_operation(rng: Random, names: Words) -> Words:
    name, bits = rng.choice(names), rng.choice([1, 2, 5, 8, 16, 31, 32, 33, 62, 63])
    kind = pick(rng, [b"u%d" % bits, b"i%d" % (bits + 1)], [b"u64", b"i65", b"i0", b"x8", b"u", b""])
    start = offset(rng) if rng.random() < 0.6 else b"#%d" % rng.randrange(5)
    near_limit = rng.choice([0, 2**bits, -(2**bits), SMALLEST, LARGEST]) + rng.randint(-2, 2)
    # Redis's own arithmetic overflows if a narrower field is set to less, and it then saturates at the wrong end.
    smallest = SMALLEST // 2 if name == b"SET" and kind != b"i64" else SMALLEST
    number = pick(rng, [b"%d" % max(smallest, min(near_limit, LARGEST)), b"%d" % rng.randint(-300, 300)], BAD_INTEGERS)
    overflow = maybe(rng, b"OVERFLOW", pick(rng, [b"WRAP", b"SAT", b"fail"], [b"NEVER"]))
    return [*overflow, name, kind, start, *([] if name == b"GET" else [number])]


def field_operations(rng: Random, names: Words) -> Words:
    return [word for _ in range(rng.randrange(4)) for word in field_operation(rng, names)]


def lcs(rng: Random) -> Words:
    ranges = [b"IDX", *maybe(rng, b"MINMATCHLEN", position(rng)), *maybe(rng, b"WITHMATCHLEN")]
    return [b"LCS", key(rng), key(rng), *pick(rng, [[], [b"LEN"], ranges], [[b"LEN", b"IDX"], [b"MINMATCHLEN"]])]


def command(rng: Random) -> Words:
    bit, sources = pick(rng, [b"0", b"1"], [b"2", *BAD_INTEGERS]), [key(rng) for _ in range(rng.randrange(1, 4))]
    commands = [
        [b"SETBIT", key(rng), offset(rng), bit],
        [b"GETBIT", key(rng), offset(rng)],
        [b"BITCOUNT", key(rng), *span(rng)],
        [b"BITPOS", key(rng), bit, *span(rng)],
        [b"BITOP", pick(rng, [b"AND", b"OR", b"xor"], [b"NOT", b"NAND"]), rng.choice(KEYS), *sources],
        [b"BITOP", b"NOT", rng.choice(KEYS), sources[0]],
        [b"BITFIELD", key(rng), *field_operations(rng, [b"GET", b"SET", b"INCRBY"])],
        [b"BITFIELD", key(rng), *field_operations(rng, [b"SET", b"INCRBY"])],
        [b"BITFIELD_RO", key(rng), *field_operations(rng, [b"GET"] * 9 + [b"SET"])],
        lcs(rng),
    ]
    return damage(rng, rng.choice(commands))


def batch(rng: Random, number: int) -> list[Words]:
    chance, one, words = rng.random(), rng.choice(KEYS), command(rng)
    if number % 50 == 0:
        return [[b"DEL", b"absent", b"list", one], [b"RPUSH", b"list", b"item"]]
    if chance < 0.2:
        return [[b"SET", one, value(rng), *maybe(rng, b"EX", b"1000")]]
    if chance < 0.3:
        return [[b"MULTI"], words, command(rng), [b"MGET", *KEYS], [b"EXEC"]]
    # Lua rounds the widest fields up to 2^63, and what Redis returns for that depends on the processor.
    if chance < 0.4 and b"u63" not in words and b"i64" not in words:
        words = [b"EVAL", ANY_COMMAND, b"0", *words]
    return [words, [b"MGET", *KEYS], [b"TTL", one]]
