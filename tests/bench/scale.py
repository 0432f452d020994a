"""CPU time per request on larger, degraded and growing clusters; for `tests/run bench scale`.

Each live node has one worker, and one client with 16 connections. Values are 200 B, writes are synced, and all keys
are loaded first. A load ending in 16 uses Redis pipelines or HTTP batches of 16 keys, and each key counts as a request.

All clusters run at once and are loaded in turn, because a machine's speed changes within a minute. Figures are medians,
and ratios are taken within a run. The join adds a fourth node, throttled to outlast the benchmark: it shows the cost of
requests while partitions move, not the cost of streaming at full speed.
"""

import contextlib
import os
import random
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from harness import (
    ADMIN,
    BASE_PORT,
    HTTP,
    REDIS,
    TICK_US,
    argument_parser,
    call,
    executable,
    http_json,
    kvasir,
    metrics,
    pipeline,
    run_main,
    some_of,
    table,
    until,
)

CONNECTIONS, VALUE_BYTES = 16, 200
# Round trips per connection, so that ramp-up is a small part of a measurement even on the slowest cluster.
MIN_ROUND_TRIPS = 6
TIMEOUT = 120


class Shape(NamedTuple):
    title: str
    nodes: int
    datacenters: int = 1


class Load(NamedTuple):
    protocol: str
    op: str
    depth: int


class Sample(NamedTuple):
    cpu_us: float
    rate: float


BASELINE = "3"
SHAPES = {
    BASELINE: Shape("3 nodes", 3),
    "down": Shape("3 nodes, one down", 3),
    "6": Shape("6 nodes", 6),
    "12": Shape("12 nodes", 12),
    "2dc": Shape("2 data centers of 3", 6, 2),
    "join": Shape("3 nodes, one more joining", 3),
}
LOADS = {
    f"{protocol}-{op}-{depth}": Load(protocol, op, depth)
    for protocol, write in (("redis", "set"), ("http", "put"))
    for depth in (16, 1)
    for op in (write, "get")
}


def key(number):
    """As redis-benchmark names it."""
    return f"key:{number:012}"


class Cluster:
    """A running cluster of one shape."""

    def __init__(self, server, shape, name, keys):
        self.server, self.shape, self.name, self.keys = server, shape, name, keys
        self.live = list(range(SHAPES[shape].nodes))

    def port(self, offset, node):
        return self.server.port - REDIS + offset + node

    def fail(self, why):
        raise SystemExit(f"FAILED on cluster {self.name}: {why}")

    def wait_until(self, what, condition):
        until(f"{what} on cluster {self.name}", condition, TIMEOUT)

    def statuses(self):
        return [http_json("GET", self.port(ADMIN, node), "/v1/status") for node in self.live]

    def has_shape(self):
        """Whether all nodes agree on how many are up, and that partitions move only in a join."""
        return all(
            status.get("cluster", {}).get("membersUp") == len(self.live)
            and (status["partitions"]["moving"] > 0) == (self.shape == "join")
            for status in self.statuses()
        )

    def streamed_bytes(self):
        """Received by the newest node."""
        return metrics(self.port(ADMIN, self.live[-1]))['kvasir_moves_bytes_total{direction="taken"}']

    def expect(self, node, commands, expected):
        if (replies := set(pipeline(self.port(REDIS, node), commands))) != {expected}:
            self.fail(f"{commands[0][0]} returned {replies}")

    def write(self, protocol, numbers):
        node, value = random.choice(self.live), "x" * VALUE_BYTES
        if protocol == "redis":
            self.expect(node, [("SET", key(number), value) for number in numbers], "OK")
            return
        items = [{"op": "put", "bucket": "bench", "key": key(number), "value": value} for number in numbers]
        for result in http_json("POST", self.port(HTTP, node), "/v1/batch", items):
            if result["status"] >= 300:
                self.fail(f"a put returned {result}")

    def preload(self):
        # Blind writes would pile up siblings in the default mode.
        epoch = http_json("PUT", self.port(HTTP, 0), "/v1/buckets/bench", {"mode": "lastWriteWins"})["epoch"]
        self.wait_until(
            "all nodes know the buckets",
            lambda: all(each.get("cluster", {}).get("epoch", 0) >= epoch for each in self.statuses()),
        )
        with ThreadPoolExecutor(4) as pool:
            for protocol, keys in self.keys.items():
                chunks = [range(keys)[first : first + 250] for first in range(0, keys, 250)]
                list(pool.map(self.write, [protocol] * len(chunks), chunks))

    def check_redis_keys(self):
        """redis-benchmark takes a miss for a success."""
        for node in self.live:
            self.expect(node, [("EXISTS", key(random.randrange(self.keys["redis"]))) for _ in range(100)], 1)

    def client(self, load, node, round_trips):
        if load.protocol == "redis":
            return (
                f"redis-benchmark -h 127.0.0.1 -p {self.port(REDIS, node)} -c {CONNECTIONS} -P {load.depth} -d {VALUE_BYTES}"
                f" -r {self.keys[load.protocol]} -n {round_trips * load.depth} -t {load.op} --csv"
            ).split()
        words = (
            f"-t 1 -c {CONNECTIONS} -d {TIMEOUT} http://127.0.0.1:{self.port(HTTP, node)}"
            f" -- {load.op} {load.depth} {round_trips} {self.keys[load.protocol]} {VALUE_BYTES} {random.getrandbits(31)}"
        )
        return ["wrk", "-s", Path(__file__).with_suffix(".lua"), *words.split()]

    def run_client(self, command):
        """Both clients exit with an error at the first failed request."""
        client = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT + 5)
        if client.returncode:
            self.fail(f"{' '.join(map(str, command))}\n{client.stderr}")

    def measure(self, load, requests, min_round_trips=MIN_ROUND_TRIPS):
        """Sends about that many requests, an equal share to each live node."""
        round_trips = max(round(requests / len(self.live) / load.depth), min_round_trips * CONNECTIONS)
        requests = round_trips * load.depth * len(self.live)
        before, began = self.server.nodes(), time.monotonic()
        with ThreadPoolExecutor(len(self.live)) as pool:
            list(pool.map(self.run_client, [self.client(load, node, round_trips) for node in self.live]))
        seconds = time.monotonic() - began
        # Replication beyond the quorum goes on after the last response.
        after = self.server.nodes()
        for _ in range(20):
            time.sleep(0.04)
            earlier, after = after, self.server.nodes()
            if sum(after.values()) - sum(earlier.values()) <= TICK_US:
                break
        if after.keys() != before.keys() or not self.has_shape():
            self.fail("a node went down, or partitions stopped moving" if self.shape == "join" else "a node went down")
        return Sample((sum(after.values()) - sum(before.values())) / requests, requests / seconds)

    def profile(self, load, requests, file):
        pids = ",".join(map(str, self.server.nodes()))
        # perf starts the shell once it is attached, and records until the shell's input is closed.
        command = ["perf", "record", "-q", "-g", "-o", file, "-p", pids, "--", "sh", "-c", "echo; cat"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
            if perf.stdout.readline():
                self.measure(load, requests)
        if perf.returncode:
            self.fail("perf record failed; check kernel.perf_event_paranoid")


def start_clusters(args, stack):
    """Loaded and in their shapes, by name."""
    programs = {"": args.kvasir, "-before": args.before} if args.before else {"": args.kvasir}
    # As many keys again for HTTP would make loading take as long as all measurements.
    counts = {"redis": args.keys, "http": max(args.keys // 5, 1)}
    keys = {load.protocol: counts[load.protocol] for load in map(LOADS.get, args.loads)}
    # The join has to outlast all measurements, with a wide margin.
    seconds = len(programs) * len(args.shapes) * len(args.loads) * (args.runs + 2) * args.seconds
    move_rate = max(sum(keys.values()) * VALUE_BYTES // round(60 + 3 * seconds), 16 * 1024)
    clusters, port = {}, BASE_PORT
    for shape in args.shapes:
        _, nodes, datacenters = SHAPES[shape]
        settings = [f"moves.rate={move_rate}"] if shape == "join" else []
        for suffix, program in programs.items():
            name = shape + suffix
            print(f"loading cluster {name}", file=sys.stderr)
            server = stack.enter_context(kvasir(program, nodes, 1, "group", settings + args.set, port, datacenters))
            port += nodes + 1
            cluster = clusters[name] = Cluster(server, shape, name, keys)
            cluster.preload()
            if shape == "down":
                server.console(f"kill {cluster.live.pop()}")
            elif shape == "join":
                server.console("add")
                cluster.live.append(nodes)
    for cluster in clusters.values():
        cluster.wait_until("all nodes see the intended shape", cluster.has_shape)
        # A joining node is a member shortly before it serves.
        cluster.server.wait_until(call, cluster.port(REDIS, cluster.live[-1]), "GET", "first")
    return clusters


def measure_load(name, clusters, args):
    """The samples of each cluster, one per run."""
    load, samples = LOADS[name], {cluster.name: [] for cluster in clusters}
    streamed = {cluster: cluster.streamed_bytes() for cluster in clusters if cluster.shape == "join"}
    # The warm-up also tells how many requests fill a measurement.
    rates = {cluster: cluster.measure(load, 2000 if load.depth == 1 else 6000, 1).rate for cluster in clusters}
    for run in range(args.runs):
        # A cluster competes with the background work of the one before it, so the order alternates.
        for cluster in reversed(clusters) if run % 2 else clusters:
            sample = cluster.measure(load, rates[cluster] * args.seconds)
            samples[cluster.name].append(sample)
            rates[cluster] = sample.rate
    for cluster in clusters:
        note = ""
        if cluster in streamed:
            received = cluster.streamed_bytes() - streamed[cluster]
            if not received:
                cluster.fail(f"the joining node received no data during {name}; try a higher --seconds")
            note = f"; {cluster.statuses()[0]['partitions']['moving']} partitions moving, {received / 1024:.0f} KiB streamed"
        print(
            f"{name} on {cluster.name}:", *(f"{each.cpu_us:.1f}" for each in samples[cluster.name]), f"µs{note}", file=sys.stderr
        )
        if load.protocol == "redis":
            cluster.check_redis_keys()
        if args.profile:
            cluster.profile(load, rates[cluster] * args.seconds, args.profile / f"{cluster.name}.{name}.data")
    return samples


def cell(samples, field, name, reference):
    """The median of one cluster, and its ratio to another if that was measured."""
    values = [getattr(sample, field) for sample in samples[name]]
    text = format(statistics.median(values), ",.0f" if field == "rate" else ".1f")
    if reference == name or reference not in samples:
        return text
    ratios = [value / getattr(other, field) for value, other in zip(values, samples[reference], strict=True)]
    return f"{text} ({statistics.median(ratios):.2f})"


def report(results, args):
    header = ["Cluster"]
    for protocol, op, depth in map(LOADS.get, results):
        header.append(f"{'Redis' if protocol == 'redis' else 'HTTP'} {op.upper()}" + (f" x{depth}" if depth > 1 else ""))
    # A caption, and the names of a shape's cluster and of its reference.
    ratio = " (ratio to 3 nodes)" if BASELINE in args.shapes else ""
    views = [(ratio, "{}", BASELINE)]
    if args.before:
        views += [(f", before{ratio}", "{}-before", f"{BASELINE}-before"), (" (ratio to before)", "{}", "{}-before")]
    for field, title in ("cpu_us", "CPU time of all nodes per request, µs"), ("rate", "Requests/s"):
        for caption, name, reference in views:
            rows = [
                [
                    SHAPES[shape].title,
                    *(cell(each, field, name.format(shape), reference.format(shape)) for each in results.values()),
                ]
                for shape in args.shapes
            ]
            table(title + caption, header, rows)


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--before", type=executable, metavar="FILE", help="a second binary, measured alternately")
    parser.add_argument("--shapes", **some_of(SHAPES))
    parser.add_argument("--loads", **some_of(LOADS))
    parser.add_argument("--runs", type=int, default=3, help="measurements per cell (default: 3)")
    parser.add_argument("--seconds", type=float, default=1, help="approximate length of a measurement (default: 1)")
    parser.add_argument("--keys", type=int, default=100_000, help="distinct Redis keys (default: 100000); HTTP uses a fifth")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting for all nodes")
    parser.add_argument("--profile", type=Path, metavar="DIR", help="perf record an extra run of each cell, as SHAPE.LOAD.data")
    args = parser.parse_args()
    if args.runs < 1 or args.keys < 1 or not 0.2 <= args.seconds <= TIMEOUT / 4:
        parser.error(f"--runs and --keys must be positive, and --seconds from 0.2 to {TIMEOUT // 4}")
    if args.profile:
        os.makedirs(args.profile, exist_ok=True)
    with contextlib.ExitStack() as stack:
        clusters = list(start_clusters(args, stack).values())
        report({name: measure_load(name, clusters, args) for name in args.loads}, args)


if __name__ == "__main__":
    run_main(main)
