"""Differential test of `struct` and `cmsgpack` in scripts: Kvasir and Redis must both fail, or return the same bytes.

Arguments: the socket of a Redis server, and the port of a node.
"""

import random
import re
import sys

import redis

# Redis's integer conversions are undefined beyond 64 bits.
NUMBERS = ["0.5", "-1.25", "0.1", "'12'"] + [
    f"{sign}(2^{bits} - {less})" for sign in ("", "-") for bits in (1, 5, 7, 8, 15, 16, 31, 32, 53) for less in (-1, 0, 1)
]
STRINGS = ["''", "'abc'", r"'a\0\255'", "1/3"] + [f"string.rep('x', {length})" for length in (31, 32, 255, 256, 65536)]
NUMBER_FIELDS = [*"bBhHiIlLTfd", "i1", "i3", "I7", "I16"]
SETTINGS = [*"<>! x", "!2", "!4"]
# A reply would truncate numbers, and end a list at its first nil.
PRELUDE = """
local function show(...)
  local shown = {}
  for i = 1, select('#', ...) do
    local v = select(i, ...)
    shown[i] = v ~= v and 'nan' or type(v) == 'table' and cmsgpack.pack(v)
      or type(v) == 'number' and string.format('%.17g', v) or tostring(v)
  end
  return shown
end
"""


def struct_call(rng):
    layout, values = "", ""
    for _ in range(rng.randrange(6)):
        fields, arguments = rng.choices(
            [
                (NUMBER_FIELDS, NUMBERS),
                (["s", "c", "c3", "c0"], STRINGS),
                (["Bc0"], ["3, 'abc'"]),
                (SETTINGS, []),
                (["i33", "!3", "?", "c99999999999", "d"], ["{}"]),
            ],
            [10, 3, 1, 8, 0.5],
        )[0]
        layout += rng.choice(fields)
        values += f", {rng.choice(arguments)}" if arguments else ""
    packed = f"struct.pack('{layout}'{values})"
    # `c0` unpacks as many bytes as the previous field says, which must convert to an integer.
    sized = re.sub("(?<!B)c0", "c", layout)
    return rng.choice(
        [
            packed,
            f"struct.size('{layout}')",
            f"struct.unpack('{sized}', {packed})",
            f"struct.unpack('{sized}', 'ab' .. {packed}, {rng.randrange(5)})",
        ]
    )


def value(rng, depth=0):
    kind = rng.randrange(5 if depth < 2 else 3)
    if kind < 3:
        return rng.choice([NUMBERS, STRINGS[:-1], ["true", "false", "1e300", "2^63", "-2^63", "1/0"]][kind])
    if kind == 3:
        return "{" + ", ".join(value(rng, depth + 1) for _ in range(rng.choice([0, 1, 3, 16]))) + "}"
    # One key only, since the order of `pairs` differs.
    return f"{{[{rng.choice(['0', '1', '2', '1.5', 'true', repr('name')])}] = {value(rng, depth + 1)}}}"


def cmsgpack_call(rng):
    values = [value(rng) if rng.random() < 0.8 else rng.choice(["nil", "type", *STRINGS]) for _ in range(rng.randrange(4))]
    packed = f"cmsgpack.pack({', '.join(values)})"
    return rng.choice(
        [
            packed,
            f"cmsgpack.unpack({packed})",
            f"cmsgpack.unpack({packed}:sub(1, -2))",
            f"cmsgpack.unpack_one('ab' .. {packed}, {rng.choice(['nil', -1, 1, 2, 10**6])})",
            f"cmsgpack.unpack_limit('ab' .. {packed}, {rng.randrange(-1, 4)}, {rng.randrange(3)})",
            rf"cmsgpack.unpack('\{rng.randrange(256)}\0\0\0\1\1\1\1\1')",
        ]
    )


def main(socket, port, rounds=2000):
    rng, succeeded = random.Random(1), 0
    servers = [redis.Redis(port=port), redis.Redis(unix_socket_path=socket)]
    for _ in range(rounds):
        call = rng.choice([struct_call, cmsgpack_call])(rng)
        script = f"{PRELUDE} local ok, shown = pcall(function() return show({call}) end) return ok and shown"
        ours, theirs = (server.eval(script, 0) for server in servers)
        assert ours == theirs, f"{call}:\n  Kvasir {ours!r:.300}\n  Redis  {theirs!r:.300}"
        succeeded += isinstance(ours, list)
    assert rounds / 2 < succeeded < rounds, succeeded
    print(f"{rounds} random calls of struct and cmsgpack had the same outcome as in Redis")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
