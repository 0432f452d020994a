"""Disk, memory and latency under a steady stream of new keys with a TTL; for `tests/run bench churn`.

Three nodes with one worker each get SETs of incompressible values at a fixed rate, synced and at quorum. Reclaim's waiting
times are shortened to seconds. If it keeps up, all columns level off. Then one node is killed: nothing is erased, but
expired values should be freed. Last the load stops and the node returns, and the disk should empty.

Every 10 ms one node is sent a pipeline. Latency counts from when a pipeline was due, so a stall delays all behind it. With
`--rate 0`, each connection sends its next pipeline as soon as it has the replies, which gives the highest rate that the
cluster accepts. `--ttl 0` gives the same for keys that never expire.
"""

import asyncio
import itertools
import os
import statistics
import time

from harness import ADMIN, BASE_PORT, REDIS, argument_parser, encode, http_json, kvasir, metrics, print_row, run_main, table

NODES, CONNECTIONS, TICK, PIPELINE = 3, 48, 0.01, 50
SHORT_WAITS = ["reclaim.generation=5s", "reclaim.min_age=10s", "reclaim.pause=10s", "storage.flush_age=30s"]
SHORT_WAITS += ["repair.scrub_interval=5m"]
COLUMNS = ["Seconds", "SETs/s", "Erased/s", "Freed/s", "Backlog", "SSTables, MB", "Memory, MB", "CPU, cores", "p99, ms"]
MB = 1_000_000
LIST_LIMIT, ERASE_SECONDS = 1_000, 900


class Load:
    """What the connections have done since it was last asked for."""

    def __init__(self, args):
        self.args, self.began, self.latencies = args, time.monotonic(), []
        self.per_tick = max(round(args.rate * TICK), 1) if args.rate else PIPELINE

    async def connection(self, number):
        args = self.args
        node, writer = None, None
        for tick in itertools.count(number, CONNECTIONS):
            due = self.began + tick * TICK if args.rate else time.monotonic()
            if due - self.began >= (args.minutes + args.down) * 60:
                break
            # Clients leave the last node shortly before it is killed.
            wanted = number % (NODES - 1 if args.down and due - self.began > args.minutes * 60 - 5 else NODES)
            if wanted != node:
                if writer:
                    writer.close()
                node, (reader, writer) = wanted, await asyncio.open_connection("127.0.0.1", BASE_PORT + REDIS + wanted)
            await asyncio.sleep(due - time.monotonic())
            writer.write(b"".join(self.command(f"session:{tick}:{key}") for key in range(self.per_tick)))
            expected = b"+OK\r\n" * self.per_tick
            if (replies := await asyncio.wait_for(reader.readexactly(len(expected)), 60)) != expected:
                raise RuntimeError(f"a SET returned {replies[replies.find(b'-') :]}")
            self.latencies.append(time.monotonic() - due)
        writer.close()

    def command(self, key):
        words = b"SET", key.encode(), os.urandom(self.args.value_bytes)
        if self.args.ttl:
            words += b"EX", b"%d" % self.args.ttl
        return encode(*words)


def all_metrics():
    """Each as a list of its values on the nodes that are never killed."""
    found = {}
    for node in range(NODES - 1):
        for name, value in metrics(BASE_PORT + ADMIN + node).items():
            found.setdefault(name, []).append(value)
    return found


async def report(load, seconds):
    """Prints a row for each period. Disk, memory and CPU are means over the nodes and the period."""
    table("Each row covers the period before it", COLUMNS)
    period, last = load.args.period, all_metrics()
    for end in range(period, round(seconds) + 1, period):
        samples = []
        for sample in range(9, -1, -1):
            await asyncio.sleep(load.began + end - sample * period / 10 - time.monotonic())
            samples.append(await asyncio.to_thread(all_metrics))

        def mean(name, samples=samples):
            return statistics.mean(value for sample in samples for value in sample.get(name, [0]))

        latencies, load.latencies = sorted(load.latencies), []
        before, last = last, samples[-1]

        def rate(name, before=before, last=last):
            return (mean(name, [last]) - mean(name, [before])) / period

        # The others lead the partitions of a node that is down.
        leaders = NODES - (0 < end - load.args.minutes * 60 <= load.args.down * 60)
        cells = [
            f"{end}",
            f"{len(latencies) * load.per_tick / period:,.0f}",
            f"{rate('kvasir_reclaim_erased_total'):,.0f}",
            f"{rate('kvasir_reclaim_freed_total'):,.0f}",
            f"{mean('kvasir_reclaim_backlog_keys') * leaders:,.0f}",
            f"{mean('kvasir_storage_table_bytes') / MB:,.0f}",
            f"{mean('process_resident_memory_bytes') / MB:,.0f}",
            f"{rate('process_cpu_seconds_total'):.2f}",
            f"{latencies[len(latencies) * 99 // 100] * 1000:.0f}" if latencies else "-",
        ]
        print_row(*cells)


async def outage(server, args):
    if args.down:
        for minutes, command in (args.minutes, "kill"), (args.down, "start"):
            await asyncio.sleep(minutes * 60)
            server.console(f"{command} {NODES - 1}")


def until_counts_match_listing():
    """Once all has expired and is erased, the counters must show only what a listing finds. Any drift keeps them off it."""
    began = time.monotonic()
    while True:
        usage = http_json("GET", BASE_PORT, "/v1/usage")["buckets"].get("redis-0", {})
        if usage.get("records", 0) < LIST_LIMIT:
            listed = len(http_json("GET", BASE_PORT, f"/v1/kv/redis-0?limit={LIST_LIMIT}&r=all")["keys"])
            if [usage.get(name, 0) for name in ("keys", "records", "expiring")] == [listed, listed, 0]:
                print(f"After {time.monotonic() - began:.0f} s more, the counts equal a listing: {listed} keys, no other record.")
                return
        if time.monotonic() - began > ERASE_SECONDS:
            raise RuntimeError(f"after {ERASE_SECONDS} s, the counts still differ from the data: {usage}")
        time.sleep(5)


def check(args):
    """The scrub has compared the Merkle trees with the data all along."""
    print()
    if 0 < args.ttl < args.drain:
        until_counts_match_listing()
    checked, wrong = (sum(all_metrics()[f"kvasir_repair_tree_{name}_total"]) for name in ("checked_chunks", "wrong_leaves"))
    print(f"Merkle trees: {checked:,.0f} chunks checked, {wrong:,.0f} wrong leaves.")
    if wrong:
        raise RuntimeError("a Merkle tree differs from the data")


async def run(server, args):
    load, seconds = Load(args), (args.minutes + args.down) * 60 + args.drain
    await asyncio.gather(report(load, seconds), outage(server, args), *map(load.connection, range(CONNECTIONS)))
    check(args)


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--rate", type=int, default=5_000, help="new keys per second, 0 for no limit (default: 5000)")
    parser.add_argument("--ttl", type=int, default=60, help="in seconds, 0 for none (default: 60)")
    parser.add_argument("--value-bytes", type=int, default=500, help="(default: 500)")
    parser.add_argument("--minutes", type=float, default=20, help="of load (default: 20)")
    parser.add_argument("--down", type=float, default=5, help="further minutes of load with a node down (default: 5)")
    parser.add_argument("--drain", type=int, default=240, help="seconds to watch after the load (default: 240)")
    parser.add_argument("--period", type=int, default=60, help="seconds per row (default: 60)")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting for all nodes")
    args = parser.parse_args()
    if min(args.value_bytes, args.minutes, args.period) <= 0 or min(args.rate, args.ttl, args.drain, args.down) < 0:
        parser.error("--rate, --ttl, --drain and --down must not be negative, and the other numbers must be positive")
    with kvasir(args.kvasir, NODES, 1, "group", SHORT_WAITS + args.set) as server:
        asyncio.run(run(server, args))


if __name__ == "__main__":
    run_main(main)
