"""Random commands on streams and their groups, for `compare.py --serial`, and how their replies are compared."""

from random import Random

from ordered_types import ANY_COMMAND, count, damage, maybe, pick

type Words = list[bytes]

KEYS = [b"x0", b"x1"]
OTHER_KEYS = [b"absent", b"string"]
GROUPS = [b"g", b"g", b"g", b"gg", b"\xff"]
CONSUMERS = [b"c", b"c", b"cc", b"", b"\x00\xfe"]
PARTS = [b"f", b"f", b"", b"7", b"-0", b"two words\r\n", b"\xff\x00", b"long" * 80]
MOST = b"18446744073709551615"
LAST_ID = MOST + b"-" + MOST
EDGE_IDS = [b"0", b"0-0", b"0-1", b"3-" + MOST, b"007-01", MOST, LAST_ID]
BAD_IDS = [b"", *b"x 1- 1-x 1-2-3 1.5 18446744073709551616 1-18446744073709551616 ( (- $ >".split()]
# Each period starts with new streams.
PERIOD = 100
# How far the times in two replies may lie apart. Idle times that commands name lie much further apart.
LATE_MS = 60_000
IDLE_LIMITS = [b"0", b"0", b"0", b"-1", b"500000", b"5000000"]
IDLE_TIMES = [b"0", b"-1000000", b"1000000", b"10000000"]

# It spreads the entries over the milliseconds 1 to 10.
FILL = b"""
for number = 0, ARGV[1] - 1 do redis.call('XADD', KEYS[1], 1 + math.floor(number * 10 / ARGV[1]) .. '-*', 'n', number) end"""
# Redis only estimates `lag` and `entries-read`. This returns what the server says, and what follows from XRANGE.
PROGRESS = b"""
local function fields(flat)
  local named = {}
  for at = 1, #flat, 2 do named[flat[at]] = flat[at + 1] end
  return named
end
local function beyond(id)
  local entries = redis.call('XRANGE', KEYS[1], id, '+')
  return #entries - (entries[1] and entries[1][1] == id and 1 or 0)
end
local function sortable(id)
  return (id:gsub('%d+', function(digits) return string.rep('0', 20 - #digits) .. digits end))
end
local said, counted = {}, {}
if redis.call('TYPE', KEYS[1]).ok ~= 'stream' then return {said, counted} end
local read = redis.pcall('XREADGROUP', 'GROUP', ARGV[1], ARGV[2], 'COUNT', 2, 'STREAMS', KEYS[1], '>')
local stream = fields(redis.call('XINFO', 'STREAM', KEYS[1]))
for at, flat in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
  local group = fields(flat)
  local last = group['last-delivered-id']
  said[at], counted[at] = {group.lag}, {beyond(last)}
  if group.name == ARGV[1] and read and read[1] then
    said[at][2] = group['entries-read']
    counted[at][2] = sortable(stream['max-deleted-entry-id']) <= sortable(last) and stream['entries-added'] - beyond(last)
  end
end
return {said, counted}"""


class Commands:
    """Its IDs grow with the step of the period, so that most new ones are accepted and most others exist."""

    def __init__(self, rng: Random, step: int):
        self.rng, self.newest_ms = rng, 10 + step // 8
        self.key = pick(rng, KEYS, OTHER_KEYS)
        self.group, self.consumer = pick(rng, GROUPS, [b"nobody"]), rng.choice(CONSUMERS)

    def id(self, *special: bytes) -> bytes:
        rng = self.rng
        if rng.random() < 0.05:
            return rng.choice(rng.choice([EDGE_IDS, BAD_IDS]))
        if special and rng.random() < 0.6:
            return rng.choice(special)
        return b"%d" % rng.randint(1, rng.choice([4, self.newest_ms])) + rng.choice([b"", b"-0", b"-0", b"-1", b"-2"])

    def ids(self) -> Words:
        return [self.id() for _ in range(self.rng.choice([1, 2, 6]))]

    def bounds(self) -> Words:
        return [self.rng.choice([end, end, self.id(b"-", b"+"), self.id(), b"(" + self.id()]) for end in (b"-", b"+")]

    def counted(self, chance: float = 0.5) -> Words:
        return maybe(self.rng, b"COUNT", count(self.rng), chance=chance)

    def trimming(self) -> Words:
        rng = self.rng
        strategy, limit = rng.choice([(b"MAXLEN", pick(rng, b"0 4 20 20 200".split(), [b"-1", b"x"])), (b"minid", self.id())])
        mistake = maybe(rng, *rng.choice([[b"LIMIT", count(rng)], [b"MAXLEN", b"1"]]), chance=0.08)
        return [strategy, *maybe(rng, b"="), limit, *mistake]

    def add(self) -> Words:
        rng = self.rng
        options = [*maybe(rng, b"NOMKSTREAM", chance=0.2), *maybe(rng, *self.trimming(), chance=0.15)]
        new_id = b"%d" % self.newest_ms + rng.choice([b"-*", b"-*", b"-*", b"", b"-2"])
        new_id = rng.choice([self.id(), b"x-*", b"1-*", b"1-1-*"]) if rng.random() < 0.1 else new_id
        return [b"XADD", self.key, *options, new_id, *rng.choices(PARTS, k=rng.choice([2, 2, 6]))]

    def streams(self, *special: bytes) -> Words:
        keys = [self.key, *maybe(self.rng, pick(self.rng, KEYS, OTHER_KEYS), chance=0.3)]
        # Redis takes the last of all IDs for `>`.
        return [b"STREAMS", *keys, *(self.id(*special).replace(LAST_ID, MOST) for _ in keys)]

    def on_entries(self, block: Words) -> Words:
        rng, key = self.rng, self.key
        counters = maybe(rng, b"ENTRIESADDED", pick(rng, [b"3", b"1000"], [b"-1", b"x"])) + maybe(rng, b"MAXDELETEDID", self.id())
        return rng.choice(
            [
                *(self.add() for _ in range(4)),
                [b"XLEN", key],
                [b"XRANGE", key, *self.bounds(), *self.counted()],
                [b"XREVRANGE", key, *self.bounds()[::-1], *self.counted()],
                [b"XDEL", key, *self.ids()],
                rng.choice([[b"XTRIM", key, *self.trimming()], [b"XSETID", key, self.id(b"%d-5" % self.newest_ms), *counters]]),
                [b"XREAD", *self.counted(), *block, *maybe(rng, b"NOACK", chance=0.03), *self.streams(b"0", b"$")],
                [b"XINFO", b"STREAM", key, *rng.choice([[], [b"FULL"], [b"FULL", *self.counted(1)]])],
            ]
        )

    def administration(self) -> Words:
        rng, where = self.rng, [self.key, self.group]
        position = [self.id(b"0", b"0", b"$", b"-"), *maybe(rng, b"ENTRIESREAD", pick(rng, [b"0", b"3", b"-1"], [b"-2", b"x"]))]
        return rng.choice(
            [
                [b"XGROUP", b"CREATE", *where, *position, *maybe(rng, b"MKSTREAM")],
                [b"XGROUP", b"create", *where, *position, b"MKSTREAM"],
                [b"XGROUP", b"SETID", *where, *position],
                [b"XGROUP", pick(rng, [b"CREATECONSUMER", b"DELCONSUMER"], [b"NOSUCH"]), *where, self.consumer],
                [b"XGROUP", b"DESTROY", *where] if rng.random() < 0.4 else [b"XINFO", b"GROUPS", self.key],
            ]
        )

    def claim(self) -> Words:
        rng = self.rng
        options = [
            maybe(rng, b"IDLE", pick(rng, IDLE_TIMES, [b"x"])),
            maybe(rng, b"TIME", pick(rng, [b"1000000000000", b"9000000000000", b"-1"], [b"x"]), chance=0.15),
            maybe(rng, b"RETRYCOUNT", count(rng), chance=0.2),
            maybe(rng, b"LASTID", self.id(), chance=0.15),
            maybe(rng, b"FORCE"),
            maybe(rng, b"JUSTID"),
        ]
        rng.shuffle(options)
        words = [b"XCLAIM", self.key, self.group, self.consumer, pick(rng, IDLE_LIMITS, [b"x"]), *self.ids()]
        return words + [word for option in options for word in option]

    def on_groups(self, block: Words) -> Words:
        rng, where, least_idle = self.rng, [self.key, self.group], pick(self.rng, IDLE_LIMITS, [b"x"])
        read = [b"XREADGROUP", b"GROUP", self.group, self.consumer, *self.counted(0.7), *block]
        read += maybe(rng, b"NOACK", chance=0.15)
        return rng.choice(
            [
                *([*read, *self.streams(b">")] for _ in range(2)),
                [*read, *self.streams(b">", b"0")],
                [b"XACK", *where, *self.ids()],
                [b"XPENDING", *where],
                [b"XPENDING", *where, *maybe(rng, b"IDLE", least_idle), *self.bounds(), count(rng), *maybe(rng, self.consumer)],
                *(self.claim() for _ in range(2)),
                [b"XAUTOCLAIM", *where, self.consumer, least_idle, self.bounds()[0], *self.counted(), *maybe(rng, b"JUSTID")],
                [b"XINFO", b"CONSUMERS", *where],
                *(self.administration() for _ in range(2)),
            ]
        )

    def introduce(self, key: bytes) -> Words:
        """Redis 7.0 creates a consumer only when it gets an entry, and Kvasir always, as Redis 7.2 does."""
        return [b"XGROUP", b"CREATECONSUMER", key, self.group, self.consumer]

    def any(self, timeout: bytes | None) -> list[Words]:
        """The last command is the random one. It has no BLOCK if there is no timeout."""
        rng = self.rng
        block = maybe(rng, b"BLOCK", pick(rng, [timeout], [b"-1", b"0.5"]), chance=0.2) if timeout else []
        words = damage(rng, rng.choice([self.on_entries, self.on_groups, self.on_groups])(block))
        has_consumer = words[0] in (b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM")
        return [*(self.introduce(key) for key in KEYS if has_consumer and key in words), words]


def new_streams(rng: Random) -> list[Words]:
    commands = [[b"DEL", *KEYS, *OTHER_KEYS], [b"SET", b"string", b"1"]]
    for key in KEYS:
        commands.append([b"EVAL", FILL, b"1", key, rng.choice([b"0", b"10", b"30", b"30", b"250"])])
        commands += [[b"XGROUP", b"CREATE", key, group, b"0", b"MKSTREAM"] for group in dict.fromkeys(GROUPS)]
    return [[b"MULTI"], *commands, [b"EXEC"]]


def rough_trims(rng: Random) -> list[Words]:
    """Trimming with `~` equals that of Redis while the entries are small and nothing else has removed any."""
    commands = [[b"DEL", b"capped"], [b"EVAL", FILL, b"1", b"capped", rng.choice([b"100", b"230", b"350"])]]
    for _ in range(3):
        strategy, limit = rng.choice([(b"MAXLEN", rng.randrange(0, 300, 10)), (b"MINID", rng.randrange(12))])
        options = [b"capped", strategy, b"~", b"%d" % limit, *maybe(rng, b"LIMIT", rng.choice(b"0 99 100 250 -1".split()))]
        commands += [rng.choice([[b"XTRIM", *options], [b"XADD", *options, b"11-*", b"n", b"0"]]), [b"XLEN", b"capped"]]
    return [[b"MULTI"], *commands, [b"EXEC"]]


def whole_keys(rng: Random) -> list[Words]:
    key, other = rng.sample(KEYS, 2)
    commands = rng.choice(
        [
            [[b"COPY", key, other, *maybe(rng, b"REPLACE", chance=0.8)]],
            [[b"RENAME", key, b"aside"], [b"RENAME", other, key], [b"RENAMENX", b"aside", other]],
            [[b"MOVE", other, b"1"], [b"SELECT", b"1"], [b"MOVE", other, b"0"], [b"SELECT", b"0"]],
            [[b"EXPIRE", other, b"1000"], [b"XGROUP", b"SETID", other, b"g", b"0"], [b"TTL", other], [b"PERSIST", other]],
            [[b"TYPE", key], [b"GET", key], [b"LLEN", key], [b"SADD", key, b"m"], [b"OBJECT", b"ENCODING", key]],
        ]
    )
    return [*commands, [b"XINFO", b"STREAM", other, b"FULL", b"COUNT", b"0"]]


def batch(rng: Random, number: int) -> list[Words]:
    step, chance = number % PERIOD, rng.random()
    one = Commands(rng, step)
    if step == 0:
        return new_streams(rng)
    if step == PERIOD - 1:
        return [[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"] for key in KEYS]
    if chance < 0.01:
        return rough_trims(rng)
    if chance < 0.03:
        return whole_keys(rng)
    if chance < 0.05:
        between = rng.choice([[b"XLEN", one.key], [b"XADD", one.key, b"NOMKSTREAM", b"%d-*" % one.newest_ms, b"f", b"v"]])
        return [[b"WATCH", one.key], between, [b"MULTI"], *one.any(b"0"), [b"EXEC"]]
    if chance < 0.12:
        return [one.introduce(one.key), [b"EVAL", PROGRESS, b"1", one.key, one.group, one.consumer]]
    if chance < 0.3:
        return [[b"MULTI"], *(words for _ in range(rng.randint(1, 8)) for words in Commands(rng, step).any(b"0")), [b"EXEC"]]
    if chance < 0.4:
        *before, words = one.any(None)
        return [*before, [b"EVAL", ANY_COMMAND, b"0", *words]]
    return one.any(b"1")


class Time:
    """Equal to any time that is near."""

    def __init__(self, ms: int):
        self.ms = ms

    def __eq__(self, other):
        return isinstance(other, Time) and abs(self.ms - other.ms) <= LATE_MS


# Estimates of either server, and fields that Redis 7.0 lacks.
UNCOMPARED = [b"radix-tree-keys", b"radix-tree-nodes", b"lag", b"entries-read", b"inactive", b"active-time"]


def with_times(pending: list) -> list:
    """In each pending entry, the time precedes the number of deliveries."""
    return [[*entry[:-2], Time(entry[-2]), entry[-1]] for entry in pending]


def description(reply: dict | list) -> tuple:
    """The comparable fields of a stream, a group or a consumer in a reply of XINFO."""
    fields = []
    for name, value in reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True):
        if name in (b"idle", b"seen-time"):
            value = Time(value)
        elif name == b"pending" and isinstance(value, list):
            value = with_times(value)
        elif name in (b"groups", b"consumers") and isinstance(value, list):
            value = [description(one) for one in value]
        if name not in UNCOMPARED:
            fields.append((name, value))
    return type(reply), fields


def comparable(words: Words, reply):
    if isinstance(reply, str):
        # In an error, Kvasir replaces the bytes of a name that are not UTF-8.
        return reply.encode("latin-1").decode(errors="replace")
    if not isinstance(reply, dict | list):
        return reply
    match words:
        case [b"XINFO", b"STREAM", *_]:
            return description(reply)
        case [b"XINFO", *_]:
            return [description(one) for one in reply]
        case [b"XPENDING", _, _, _, *_]:
            return with_times(reply)
    # The order of a map counts too.
    return ("map", list(reply.items())) if isinstance(reply, dict) else reply


def same(words: Words, ours, theirs) -> bool:
    if words[:2] == [b"EVAL", PROGRESS]:
        return isinstance(ours, list) and ours[0] == ours[1] == theirs[1]
    if words[0] == b"TTL" and isinstance(ours, int) and theirs > 0:
        return Time(ours * 1000) == Time(theirs * 1000)
    if words[:2] == [b"EVAL", ANY_COMMAND]:
        words = words[3:]
    return comparable(words, ours) == comparable(words, theirs)
