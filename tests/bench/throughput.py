"""Measures systems in alternating turns with `kvasir-bench load`, and prints the comparison."""

import json
import random
import statistics
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import NamedTuple

from harness import TICK_US, executable, median_and_range, positive, table


class Sample(NamedTuple):
    rate: float
    p99_ms: float
    cpu_us: float
    client_cpu_us: float
    disk_read_bytes: float


@dataclass
class System:
    client: str
    servers: list
    ports: list
    client_options: str = ""

    def cpu_us(self):
        return sum(spent for server in self.servers for spent in server.processes().values())

    def disk_read_bytes(self):
        return sum(count for server in self.servers for count in server.counters("io", "read_bytes"))

    def settle(self):
        """Replication and compaction go on after the last reply. They count for this system, and must not slow the next."""
        for _ in range(300):
            before = self.cpu_us()
            time.sleep(0.2)
            if self.cpu_us() - before <= 2 * TICK_US:
                return
        raise RuntimeError(f"the server at port {self.ports[0]} is still busy a minute after its load")

    def measure(self, options):
        words = f"load --ports {','.join(map(str, self.ports))} --seed {random.getrandbits(32)} {options} {self.client_options}"
        cpu, read = self.cpu_us(), self.disk_read_bytes()
        client = subprocess.run([self.client, *words.split()], capture_output=True, text=True)
        if client.returncode:
            raise RuntimeError(f"{words}: {client.stderr.strip()}")
        self.settle()
        result = json.loads(client.stdout)
        requests = result.pop("requests")
        cpu, read = self.cpu_us() - cpu, self.disk_read_bytes() - read
        return Sample(**result, cpu_us=cpu / requests, disk_read_bytes=read / requests)


class Results:
    def __init__(self):
        # Samples by workload, system and turn.
        self.rows = {}

    def take_turn(self, turn, row, systems, options):
        """Measures the systems one right after the other, since a machine's speed changes within a minute."""
        samples, names = self.rows.setdefault(row, {name: [] for name in systems}), list(systems)
        first = turn % len(names)
        for name in names[first:] + names[:first]:
            samples[name].append(systems[name].measure(options))
        print(f"turn {turn + 1}, {row}:", *(f"{each[-1].rate:,.0f}" for each in samples.values()), file=sys.stderr)

    def print(self, ratios):
        """`ratios` maps a column's title to a system and its references, of which each row uses the fastest."""
        names = list(next(iter(self.rows.values())))
        for field, caption, style in (
            ("rate", "Requests/s", ",.0f"),
            ("p99_ms", "p99, ms", ".1f"),
            ("cpu_us", "CPU time of all servers per request, µs", ".1f"),
        ):
            lines = []
            for row, samples in self.rows.items():
                cells = [format(median(samples[name], field), style) for name in names]
                lines.append([row, *cells, *(ratio(samples, field, *each) for each in ratios.values())])
            table(caption, ["Workload", *names, *ratios], lines)
        client = [median(each, "client_cpu_us") for samples in self.rows.values() for each in samples.values()]
        print("\nFigures are medians. Ratios are taken within a turn, and shown with their range.")
        print(f"The client took {min(client):.0f} to {max(client):.0f} µs of CPU time per request.")


def median(samples, field):
    return statistics.median(getattr(sample, field) for sample in samples)


def ratio(samples, field, name, references):
    fastest = max((samples[each] for each in references), key=lambda each: median(each, "rate"))
    pairs = [(getattr(ours, field), getattr(theirs, field)) for ours, theirs in zip(samples[name], fastest, strict=True)]
    # A very short run can take less than a tick of CPU time.
    return median_and_range([ours / theirs for ours, theirs in pairs]) if all(theirs for _, theirs in pairs) else "-"


def add_options(parser, seconds):
    parser.add_argument("--client", type=executable, metavar="FILE", required=True, help="kvasir-bench; tests/run builds it")
    parser.add_argument("--before", type=executable, metavar="FILE", help="another binary of Kvasir, to measure as well")
    parser.add_argument("--only-kvasir", action="store_true", help="leave out the other systems")
    parser.add_argument("--turns", **positive(int, 5, "measurements per cell"))
    parser.add_argument("--seconds", **positive(float, seconds, "the length of a measurement"))
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting for Kvasir's nodes")
