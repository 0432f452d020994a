"""Blocking pops on five nodes, for `tests/run bench pops`: their rate by backlog, and the cost of idle waiters."""

import socket
import statistics
import time
from contextlib import ExitStack
from types import SimpleNamespace

from harness import argument_parser, call, encode, kvasir, owner_flags, run_main, table
from sizes import fill, processor_ns, run_clients, threads

NODES, CLIENTS, POPS, BACKLOGS, TURNS = 5, 10, 3_000, (0, 50_000), 5
WAITERS, KEYS, IDLE_SECONDS = 1_000, 10, 20


def rates(cluster, through_owner):
    """Returns the median pops per second for each backlog. They take turns on one key, so that the same nodes serve them."""
    node = SimpleNamespace(port=cluster.port + owner_flags(cluster, NODES, "key").index(through_owner))
    found = {backlog: [] for backlog in BACKLOGS}
    for backlog in BACKLOGS * TURNS:
        call(node.port, "DEL", "key")
        fill(cluster, "RPUSH", backlog + POPS)
        found[backlog].append(POPS / run_clients(node, ["BLPOP key 5"], 1, CLIENTS, POPS))
    return map(statistics.median, found.values())


def idle_percent(cluster, waiters):
    with ExitStack() as connections:
        for number in range(waiters):
            client = connections.enter_context(socket.create_connection(("127.0.0.1", cluster.port + number // KEYS % NODES), 60))
            client.sendall(encode("BLPOP", f"idle{number % KEYS}", 0))
        time.sleep(5)
        before = processor_ns(threads(cluster))
        time.sleep(IDLE_SECONDS)
        return (processor_ns(threads(cluster)) - before) / IDLE_SECONDS / 1e7


def main():
    parser = argument_parser(__doc__)
    with kvasir(parser.parse_args().kvasir, NODES) as cluster:
        rows = [[f"{waiters:,}", f"{idle_percent(cluster, waiters):.1f}"] for waiters in (0, WAITERS)]
        table(f"CPU time of all nodes, with idle waiters on {KEYS} keys", ["Waiters", "% of a core"], rows)
        rows = []
        for name, through_owner in ("an owner", True), ("another node", False):
            short, long = rates(cluster, through_owner)
            rows.append([name, f"{short:,.0f}", f"{long:,.0f} ({long / short:.2f})"])
        table(f"Pops/s of {CLIENTS} clients, by the items that remain", ["Through", *(f"{size:,}" for size in BACKLOGS)], rows)


if __name__ == "__main__":
    run_main(main)
