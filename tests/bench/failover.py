"""The pause and the lost writes when one of three servers fails; for `tests/run bench failover`.

Twelve clients together write 100 new keys a second. A server is killed, frozen, or cut off from its peers while clients
still reach it, and returns ten seconds later. It is Valkey's primary, etcd's leader, or a Kvasir node that a third of the
clients use. Once the cluster is whole again, every acknowledged write is read back.

All clients have the same policy. After an error or a timeout they reconnect and repeat the write: at once the first time,
then after 50 ms. They take the next endpoint, or ask the next of Valkey's three Sentinels, whose announcements they also
follow. A client skips the writes that fall due while it waits.

`synced` is Valkey with Kvasir's durability: `appendfsync always`, and `WAITAOF 1 1` after each write. `serial` is a
Kvasir database of that mode, whose leader fails.
"""

import asyncio
import contextlib
import itertools
import statistics
import sys
import time
from pathlib import Path
from typing import NamedTuple

import chart
from clusters import PORTS, Etcd, Kvasir, Valkey
from harness import BASE_PORT, argument_parser, median_and_range, positive, print_versions, run_main, some_of, table

CLIENTS, RATE, VALUE_BYTES = 12, 100, 200
# In seconds. The first three count from the fault.
START, HEAL, END, BACKOFF, WAIT_MAX, CHART_STEP = -3, 10, 14, 0.05, 60, 0.5
FAULTS = ("killed", "frozen", "cut-off")
SYSTEMS = {
    "kvasir": "Kvasir",
    "serial": "Kvasir, serial",
    "synced": "Valkey, synced",
    "defaults": "Valkey, defaults",
    "etcd": "etcd",
}


class Write(NamedTuple):
    key: str
    sent: float
    acknowledged: float


class Client:
    def __init__(self, cluster, endpoint, timeout):
        self.cluster, self.endpoint, self.timeout = cluster, endpoint, timeout
        self.connection, self.retries = None, 0

    async def retry(self, operation, *arguments):
        deadline = time.monotonic() + WAIT_MAX
        for attempt in itertools.count():
            try:
                async with asyncio.timeout(self.timeout):
                    self.connection = self.connection or await self.cluster.connect(self.endpoint)
                    return await operation(self.connection, *arguments)
            except (OSError, EOFError) as error:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{type(self.cluster).__name__} did not serve for {WAIT_MAX} s: {error!r}") from None
            self.close()
            self.endpoint += 1
            self.retries += 1
            await asyncio.sleep(BACKOFF if attempt else 0)

    def close(self):
        if self.connection:
            self.connection[1].close()
        self.connection = None


def value_of(key):
    return key.ljust(VALUE_BYTES, "x")


class Run:
    """One fault on a new cluster. Times are seconds since the fault."""

    def __init__(self, system, fault, port, args):
        self.system, self.fault, self.timeout = system, fault, args.timeout
        self.writes, self.lost, self.retries = [], 0, 0
        # Proxies cost time that Kvasir does not pay, so only the fault that needs them has them.
        proxied = fault == "cut-off"
        if system in ("kvasir", "serial"):
            self.cluster = Kvasir(port, args.kvasir, is_serial=system == "serial")
        elif system == "etcd":
            self.cluster = Etcd(port, args.etcd, proxied)
        else:
            self.cluster = Valkey(port, system == "synced", args.down_after, proxied)

    def now(self):
        return time.monotonic() - self.fault_at

    async def measure(self):
        # With a margin, so that the first writes are not overdue.
        self.fault_at = time.monotonic() + 0.1 - START
        await asyncio.gather(self.inject(), *map(self.write, range(CLIENTS)))

    async def inject(self):
        await asyncio.sleep(-1 - self.now())
        victim = await asyncio.to_thread(self.cluster.victim)
        await asyncio.sleep(-self.now())
        self.cluster.fail(victim, self.fault)
        await asyncio.sleep(HEAL - self.now())
        self.cluster.heal(victim, self.fault)

    async def write(self, number):
        with contextlib.closing(Client(self.cluster, number, self.timeout)) as client:
            for tick in range(number, (END - START) * RATE, CLIENTS):
                if (wait := START + tick / RATE - self.now()) >= 0:
                    await asyncio.sleep(wait)
                    key, sent = f"key:{tick}", self.now()
                    await client.retry(self.cluster.write, key, value_of(key))
                    self.writes.append(Write(key, sent, self.now()))
            self.retries += client.retries

    async def verify(self):
        await self.cluster.until_healthy()
        await asyncio.gather(*map(self.read_back, range(CLIENTS)))

    async def read_back(self, number):
        with contextlib.closing(Client(self.cluster, number, WAIT_MAX / 10)) as client:
            for write in self.writes[number::CLIENTS]:
                if await client.retry(self.cluster.read, write.key) != value_of(write.key):
                    self.lost += 1

    def longest_wait(self, since=0, before=float("inf")):
        waits = (write.acknowledged - write.sent for write in self.writes if since <= write.acknowledged < before)
        return max(waits, default=float("inf"))

    def longest_silence(self):
        times = [0, *(write.acknowledged for write in self.writes if write.acknowledged > 0)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def rate(self, since):
        return sum(since <= write.acknowledged < since + CHART_STEP for write in self.writes) / CHART_STEP


async def run_together(cases, args):
    """All are in the same phase, so that no cluster starts or is read back while another is measured."""
    runs = [Run(*case, BASE_PORT + PORTS * slot, args) for slot, case in enumerate(cases)]
    async with contextlib.AsyncExitStack() as stack:
        for run in runs:
            await stack.enter_async_context(run.cluster)
        for run in runs:
            await run.cluster.until_healthy()
        await asyncio.gather(*(run.measure() for run in runs))
        await asyncio.gather(*(run.verify() for run in runs))
    return runs


def report(results):
    columns = {
        "Longest wait, s": (Run.longest_wait, ".2f"),
        "No client served, s": (Run.longest_silence, ".2f"),
        "Retries": (lambda run: run.retries, ",.0f"),
        "Acknowledged": (lambda run: len(run.writes), ",.0f"),
        "Lost": (lambda run: run.lost, ",.0f"),
    }
    rows = []
    for (system, fault), runs in results.items():
        cells = [median_and_range(list(map(figure, runs)), style) for figure, style in columns.values()]
        rows.append([f"{fault.replace('-', ' ')}: {SYSTEMS[system]}", *cells])
    table(f"{(END - START) * RATE:,} writes offered; median (range)", ["Server", *columns], rows)
    noise = [run.longest_wait(START + 1, 0) for runs in results.values() for run in runs]
    print(f"\nBefore the fault, the longest wait was {median_and_range(noise)} s. A write is due every {1 / RATE} s.")
    if late := sum(wait > CLIENTS / RATE for wait in noise):
        print(f"WARNING: {late} of {len(noise)} runs fell behind before the fault. Use an idle machine, or a lower --parallel.")


def draw(results, args):
    fault, lines = args.faults[0], {}
    labels = {"kvasir": "Kvasir", "etcd": "etcd", "synced": f"Valkey, Sentinel at {args.down_after:g} s"}
    # The first second includes connecting.
    times = [step * CHART_STEP for step in range(round((START + 1) / CHART_STEP), round(HEAL / CHART_STEP))]
    for system, label in labels.items():
        if runs := results.get((system, fault)):
            lines[label] = [statistics.median(run.rate(since) for run in runs) for since in times]
    event = f"one of three servers is {fault.replace('-', ' ')}: the leader, if there is one"
    args.chart.write_text(chart.svg("Writes served per second", event, [*times, HEAL], lines, RATE))


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--etcd", default="etcd", metavar="FILE")
    parser.add_argument("--systems", **some_of(SYSTEMS))
    parser.add_argument("--faults", **some_of(FAULTS))
    parser.add_argument("--runs", **positive(int, 5, "of each system and fault"))
    parser.add_argument("--timeout", **positive(float, 0.5, "of a client's attempt, in seconds"))
    parser.add_argument("--down-after", **positive(float, 5, "seconds until a Sentinel takes the primary for down"))
    parser.add_argument("--parallel", type=int, default=6, choices=range(1, 11), metavar="1..10", help="clusters (default: 6)")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write an SVG of the median rates through the first fault")
    args = parser.parse_args()
    if args.chart and not args.chart.parent.is_dir():
        parser.error(f"--chart: there is no folder {args.chart.parent}")
    programs = {"kvasir": args.kvasir, "serial": args.kvasir, "etcd": args.etcd}
    print_versions(*dict.fromkeys(programs.get(system, "valkey-server") for system in args.systems))
    print(f"- clients time out after {args.timeout:g} s, Sentinels after {args.down_after:g} s; runs: {args.runs}")
    results = {(system, fault): [] for fault in args.faults for system in args.systems}
    cases = list(results) * args.runs
    for first in range(0, len(cases), args.parallel):
        for run in asyncio.run(run_together(cases[first : first + args.parallel], args)):
            results[run.system, run.fault].append(run)
            print(f"{run.fault}, {SYSTEMS[run.system]}: {run.longest_wait():.2f} s, {run.lost} lost", file=sys.stderr)
    report(results)
    if args.chart:
        draw(results, args)


if __name__ == "__main__":
    run_main(main)
