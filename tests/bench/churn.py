"""Disk, memory and latency under a steady stream of new keys with a TTL; for `tests/run bench churn`.

Three nodes with one worker each get SETs of incompressible values at a fixed rate, synced and at quorum. Reclaim's waiting
times are shortened to seconds. If it keeps up, all columns level off. Afterwards the load stops, and the disk should empty.

Every 10 ms one node is sent a pipeline. Latency counts from when a pipeline was due, so a stall delays all behind it.
"""

import argparse
import asyncio
import os
import re
import signal
import statistics
import sys
import time
import urllib.request

from redis import BASE_PORT, kvasir

NODES, CONNECTIONS, TICK = 3, 48, 0.01
# Port offsets of `kvasir dev`.
ADMIN, REDIS = 200, 300
SHORT_WAITS = ["reclaim.generation=5s", "reclaim.min_age=10s", "reclaim.pause=10s", "storage.flush_age=30s"]
COLUMNS = ["Seconds", "SETs/s", "Erased/s", "Backlog, keys", "SSTables, MB", "Memory, MB", "CPU, cores", "p99, ms"]
MB = 1_000_000


class Load:
    """What the connections have done since it was last asked for."""

    def __init__(self, args):
        self.args, self.began, self.latencies = args, time.monotonic(), []
        self.per_tick = max(round(args.rate * TICK), 1)

    async def connection(self, number):
        args = self.args
        reader, writer = await asyncio.open_connection("127.0.0.1", BASE_PORT + REDIS + number % NODES)
        for tick in range(number, round(args.minutes * 60 / TICK), CONNECTIONS):
            due = self.began + tick * TICK
            await asyncio.sleep(due - time.monotonic())
            writer.write(b"".join(self.command(f"session:{tick}:{key}") for key in range(self.per_tick)))
            for _ in range(self.per_tick):
                if (reply := await asyncio.wait_for(reader.readline(), 60)) != b"+OK\r\n":
                    raise RuntimeError(f"a SET returned {reply}")
            self.latencies.append(time.monotonic() - due)
        writer.close()

    def command(self, key):
        words = b"SET", key.encode(), os.urandom(self.args.value_bytes), b"EX", b"%d" % self.args.ttl
        return b"*5\r\n" + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def metrics(server):
    """Those without labels, and the resident memory, each as a list of its values on the nodes."""
    nodes = (stat for pid, stat in server.processes() if int(pid) != server.process.pid)
    found = {"resident": [int(stat[21]) * os.sysconf("SC_PAGE_SIZE") for stat in nodes]}
    for node in range(NODES):
        with urllib.request.urlopen(f"http://127.0.0.1:{BASE_PORT + ADMIN + node}/metrics", timeout=60) as response:
            for name, value in re.findall(r"^(\w+) (\S+)$", response.read().decode(), re.MULTILINE):
                found.setdefault(name, []).append(float(value))
    return found


async def report(server, load, seconds):
    """Prints a row for each period. Disk and memory are means over the nodes and the period."""
    print(f"| {' | '.join(COLUMNS)} |\n{'|--:' * len(COLUMNS)}|")
    period, erased, cpu_us = load.args.period, 0, server.processor_us()
    for end in range(period, round(seconds) + 1, period):
        samples = []
        for sample in range(9, -1, -1):
            await asyncio.sleep(load.began + end - sample * period / 10 - time.monotonic())
            samples.append(await asyncio.to_thread(metrics, server))

        def mean(name, samples=samples):
            return statistics.mean(value for sample in samples for value in sample.get(name, [0]))

        latencies, load.latencies = sorted(load.latencies), []
        before = erased, cpu_us
        erased, cpu_us = statistics.mean(samples[-1]["kvasir_reclaim_erased_total"]), server.processor_us()
        cells = [
            f"{end}",
            f"{len(latencies) * load.per_tick / period:,.0f}",
            f"{(erased - before[0]) / period:,.0f}",
            f"{mean('kvasir_reclaim_backlog_keys') * NODES:,.0f}",
            f"{mean('kvasir_storage_table_bytes') / MB:,.0f}",
            f"{mean('resident') / MB:,.0f}",
            f"{(cpu_us - before[1]) / period / 1e6:.2f}",
            f"{latencies[len(latencies) * 99 // 100] * 1000:.0f}" if latencies else "-",
        ]
        print(f"| {' | '.join(cells)} |", flush=True)


async def run(server, args):
    load = Load(args)
    await asyncio.gather(report(server, load, args.minutes * 60 + args.drain), *map(load.connection, range(CONNECTIONS)))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kvasir", metavar="FILE", required=True, help="the binary; tests/run defaults to a release build")
    parser.add_argument("--rate", type=int, default=5_000, help="new keys per second (default: 5000)")
    parser.add_argument("--ttl", type=int, default=60, help="in seconds (default: 60)")
    parser.add_argument("--value-bytes", type=int, default=500, help="(default: 500)")
    parser.add_argument("--minutes", type=float, default=20, help="of load (default: 20)")
    parser.add_argument("--drain", type=int, default=240, help="seconds to watch after the load (default: 240)")
    parser.add_argument("--period", type=int, default=60, help="seconds per row (default: 60)")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting for all nodes")
    args = parser.parse_args()
    if min(args.rate, args.ttl, args.value_bytes, args.minutes, args.period) <= 0 or args.drain < 0:
        parser.error("--drain must not be negative, and the other numbers must be positive")
    # The cluster is in a session of its own and would survive the signal.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with kvasir(args.kvasir, NODES, 1, "group", SHORT_WAITS + args.set) as server:
        try:
            asyncio.run(run(server, args))
        except (RuntimeError, OSError) as error:
            raise SystemExit(f"FAILED: {error!r}") from None


if __name__ == "__main__":
    main()
