"""The cost of commands by the size of their hash, sorted set or list, for `tests/run bench sizes`.

It measures their CPU time on cached keys and on others, and then their throughput on one node beside Kvrocks.
"""

import glob
import random
import socket
import subprocess
import time
from pathlib import Path

from harness import argument_parser, call, encode, kvasir, kvrocks, owner_flags, read_reply, run_main, table

# The last is about 13 MiB.
SIZES = (100, 10_000, 100_000, 400_000)
CLIENTS = 50
FILL_BATCH = 10_000
# redis-benchmark replaces this with a number of twelve digits.
RANDOM = "__rand_int__"
# For each workload, the command that fills its key, and the commands that the clients share. `#` is the size less one.
WORKLOADS = {
    "HSET": ("HSET", [f"HSET key {RANDOM} 1"]),
    "SADD": ("SADD", [f"SADD key {RANDOM}"]),
    "ZADD": ("ZADD", [f"ZADD key {RANDOM} {RANDOM}"]),
    "top ten": ("ZADD", ["ZREVRANGE key 0 9 WITHSCORES"]),
    "ZRANK": ("ZADD", [f"ZRANK key {RANDOM}"]),
    "ZINCRBY": ("ZADD", [f"ZINCRBY key 1 {RANDOM}"]),
    "LPUSH, LTRIM": ("RPUSH", [f"LPUSH key {RANDOM}", "LTRIM key 0 #"]),
    "first ten items": ("RPUSH", ["LRANGE key 0 9"]),
}
NODES = 5
# A sliding window whose size stays the same: each call drops the oldest request, and adds one.
LIMITER = """
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
if redis.call('ZCARD', KEYS[1]) < tonumber(ARGV[2]) then redis.call('ZADD', KEYS[1], ARGV[1] + ARGV[2], 'r' .. ARGV[1]) end
return redis.call('PEXPIRE', KEYS[1], 3600000)"""
# The command that fills the key, and the one to measure. `@` is a random element, and `%` counts the calls.
COSTS = {
    "HSET": ("HSET", "HSET key @ %"),
    "HGET": ("HSET", "HGET key @"),
    "HLEN": ("HSET", "HLEN key"),
    "EXPIRE": ("HSET", "EXPIRE key 3600"),
    "SISMEMBER": ("SADD", "SISMEMBER key @"),
    "ZADD": ("ZADD", "ZADD key % @"),
    "ZINCRBY": ("ZADD", "ZINCRBY key 1 @"),
    "ZRANK": ("ZADD", "ZRANK key @"),
    "ZCARD": ("ZADD", "ZCARD key"),
    "LPUSH": ("RPUSH", "LPUSH key @"),
    "RPOP": ("RPUSH", "RPOP key"),
    "limiter script": ("ZADD", "EVAL LIMITER 1 key % SIZE"),
}
# Sent between rounds, unmeasured, so that a list keeps its size.
UNDO = {"LPUSH": "RPOP key", "RPOP": "LPUSH key @"}
ROUND = 50
COST_SIZES = (100, 100_000)
# Hashes of these sizes, with so many fields in all that they fill this cache four times.
COLD_SIZES, COLD_FIELDS, COLD_CACHE = (1_000, 20_000), 320_000, "32MiB"


def fill(server, verb, size, key="key"):
    """Creates the key with `size` elements."""
    for first in range(0, size, FILL_BATCH):
        words = [verb, key]
        for number in range(first, min(size, first + FILL_BATCH)):
            name = f"{number:012}"
            words += {"HSET": [name, "1"], "ZADD": [str(number * 7919 % size), name]}.get(verb, [name])
        call(server.port, *words)


def run_clients(server, commands, size, clients, requests):
    """Returns the seconds that the commands take, each sent `requests` times by its share of the clients."""
    options = f"redis-benchmark -h 127.0.0.1 -p {server.port} --csv -c {max(1, clients // len(commands))} -n {requests} -r {size}"
    seconds = []
    lines = [f"{options} {command}".replace("#", str(size - 1)).split() for command in commands]
    # A single client sends one kind of command after the other.
    for group in [lines] if clients > 1 else [[line] for line in lines]:
        running = [subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) for line in group]
        outputs = [process.communicate(timeout=300)[0] for process in running]
        if any(process.returncode for process in running):
            raise SystemExit(f"{commands} failed: {outputs}")
        seconds.append(max(requests / float(output.splitlines()[-1].split(",")[1].strip('"')) for output in outputs))
    return sum(seconds)


def rate(server, commands, size, clients, seconds):
    """Returns commands per second, from the first of ever longer runs that lasts half of `seconds`."""
    requests = clients
    while True:
        began = time.monotonic()
        elapsed = run_clients(server, commands, size, clients, requests)
        if elapsed >= seconds / 2:
            return requests * len(commands) / elapsed
        requests = int(requests * min(20, max(2, seconds / (time.monotonic() - began))))


def threads(cluster):
    return [path for pid in cluster.processes() for path in glob.glob(f"/proc/{pid}/task/*/schedstat")]


def processor_ns(paths):
    return sum(int(Path(path).read_text().split()[0]) for path in paths)


class Caller:
    """One client of one key, which adds up the CPU time of all nodes."""

    def __init__(self, cluster, verb, size, key, through_owner):
        fill(cluster, verb, size, key)
        # The first owner grants the lease and saves a message, so all owners take turns.
        ports = [cluster.port + node for node, owns in enumerate(owner_flags(cluster, NODES, key)) if owns == through_owner]
        self.files = [socket.create_connection(("127.0.0.1", port), 60).makefile("rwb") for port in ports]
        self.threads = threads(cluster)
        self.key, self.size, self.calls = key, size, 0

    def round(self, command):
        """Returns the microseconds per command."""
        before = processor_ns(self.threads)
        for _ in range(ROUND):
            element = f"{random.randrange(self.size):012}"
            values = {"key": self.key, "@": element, "%": self.calls, "LIMITER": LIMITER, "SIZE": self.size}
            file, self.calls = self.files[self.calls % len(self.files)], self.calls + 1
            file.write(encode(*(values.get(word, word) for word in command.split())))
            file.flush()
            if read_reply(file) is None:
                raise RuntimeError(f"{command} returned nil")
        return (processor_ns(self.threads) - before) / ROUND / 1000


def print_costs(program, rounds):
    rows = []
    for name, (verb, command) in COSTS.items():
        rows.append([name])
        with kvasir(program, NODES) as cluster:
            for through_owner in True, False:
                callers = {Caller(cluster, verb, size, f"{size}-{through_owner}", through_owner): [] for size in COST_SIZES}
                # The sizes take turns, so that a noisy machine affects both. The first round warms the cache.
                for caller in list(callers) * (1 + rounds):
                    callers[caller].append(caller.round(command))
                    if name in UNDO:
                        caller.round(UNDO[name])
                small, large = (sum(times[1:]) / rounds for times in callers.values())
                rows[-1] += [f"{small:,.0f}", f"{large:,.0f} ({large / small:.1f})"]
    header = ["Elements", *(f"{size:,}, {way}" for way in ("owners", "others") for size in COST_SIZES)]
    table(f"CPU time per command on {NODES} nodes, in µs (ratio), by the nodes that the client uses", header, rows)


def print_cold_costs(program, before, rounds):
    rows = []
    for size in COLD_SIZES:
        keys, requests, costs = COLD_FIELDS // size, rounds * ROUND, {"HGET": [], "HSET": []}
        for binary in filter(None, [program, before]):
            # An earlier release may not know this setting.
            settings = [f"redis.collection_cache_bytes={COLD_CACHE}"] if binary == program else []
            with kvasir(binary, 3, settings=settings) as cluster:
                for key in range(keys):
                    fill(cluster, "HSET", size, f"{key:012}")
                for command in f"HGET {RANDOM} {RANDOM}", f"HSET {RANDOM} {RANDOM} 2":
                    began = processor_ns(threads(cluster))
                    run_clients(cluster, [command], keys, 1, requests)
                    costs[command[:4]].append((processor_ns(threads(cluster)) - began) / requests / 1000)
        for name, (now, *earlier) in costs.items():
            rows.append([f"{name}, {size:,}", f"{now:,.0f}" + "".join(f" ({now / old:.1f})" for old in earlier)])
    table("CPU time per command on 3 nodes, with keys of four times the cache", ["Elements", "µs (ratio to --before)"], rows)


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=SIZES, metavar="N", help="elements in a key")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), metavar="NAME")
    parser.add_argument("--seconds", type=float, default=1, help="the length of a measurement")
    parser.add_argument("--rounds", type=int, default=40, help=f"of {ROUND} commands, for the CPU time")
    parser.add_argument("--only", choices=["cpu", "cold", "throughput"])
    parser.add_argument("--before", metavar="FILE", help="an earlier program, to compare the cost of cold keys")
    options = parser.parse_args()
    if options.only in (None, "cpu"):
        print_costs(options.kvasir, options.rounds)
    if options.only in (None, "cold"):
        print_cold_costs(options.kvasir, options.before, options.rounds)
    if options.only in ("cpu", "cold"):
        return
    throughput, latency = [], []
    for name in options.workloads:
        verb, commands = WORKLOADS[name]
        throughput.append([name])
        latency.append([name])
        for size in options.sizes:
            # New servers, so that no measurement pays for the compaction of the one before.
            with kvrocks(1, "periodic") as peer:
                fill(peer, verb, size)
                theirs = rate(peer, commands, size, CLIENTS, options.seconds)
            with kvasir(options.kvasir, 1, 1, "periodic") as node:
                fill(node, verb, size)
                ours = rate(node, commands, size, CLIENTS, options.seconds)
                throughput[-1].append(f"{ours:,.0f} ({ours / theirs:.2f})")
                latency[-1].append(f"{1000 / rate(node, commands, size, 1, options.seconds / 2):.2f}")
    header = ["Elements", *(f"{size:,}" for size in options.sizes)]
    table(f"Commands/s of {CLIENTS} clients (ratio to Kvrocks)", header, throughput)
    table("Milliseconds per command of one client", header, latency)


if __name__ == "__main__":
    run_main(main)
