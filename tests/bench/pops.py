"""Blocking pops on five nodes, for `tests/run bench pops`: their rate by backlog, and the cost of idle waiters."""

import argparse
import socket
import statistics
import time
from contextlib import ExitStack
from types import SimpleNamespace

from redis import BASE_PORT, Server, http_json, table
from sizes import encode, fill, processor_ns, run_clients, threads

NODES, CLIENTS, POPS, BACKLOGS, TURNS = 5, 10, 3_000, (0, 50_000), 5
WAITERS, KEYS, IDLE_SECONDS = 1_000, 10, 20


def rates(cluster, through_owner):
    """Returns the median pops per second for each backlog. They take turns on one key, so that the same nodes serve them."""
    owners = {owner["node"] for owner in http_json("GET", BASE_PORT + 200, "/v1/owners?bucket=redis-0&key=key")["owners"]}
    ids = [http_json("GET", BASE_PORT + 200 + node, "/v1/status")["answeredBy"] for node in range(NODES)]
    node = SimpleNamespace(port=cluster.port + [one in owners for one in ids].index(through_owner))
    found = {backlog: [] for backlog in BACKLOGS}
    for backlog in BACKLOGS * TURNS:
        with socket.create_connection(("127.0.0.1", node.port), 60) as client:
            client.sendall(encode(["DEL", "key"]))
            client.recv(100)
        fill(cluster, "RPUSH", backlog + POPS)
        found[backlog].append(POPS / run_clients(node, ["BLPOP key 5"], 1, CLIENTS, POPS))
    return map(statistics.median, found.values())


def idle_percent(cluster, waiters):
    with ExitStack() as connections:
        for number in range(waiters):
            client = connections.enter_context(socket.create_connection(("127.0.0.1", cluster.port + number // KEYS % NODES), 60))
            client.sendall(encode(["BLPOP", f"idle{number % KEYS}", "0"]))
        time.sleep(5)
        before = processor_ns(threads(cluster))
        time.sleep(IDLE_SECONDS)
        return (processor_ns(threads(cluster)) - before) / IDLE_SECONDS / 1e7


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvasir", required=True, help="the program")
    words = f"dev --nodes {NODES} --n 3 --base-port {BASE_PORT} --keep FOLDER"
    with Server([parser.parse_args().kvasir, *words.split()], BASE_PORT + 300) as cluster:
        for node in range(NODES):
            cluster.wait_until_ready(cluster.port + node)
        rows = [[f"{waiters:,}", f"{idle_percent(cluster, waiters):.1f}"] for waiters in (0, WAITERS)]
        table(f"CPU time of all nodes, with idle waiters on {KEYS} keys", ["Waiters", "% of a core"], rows)
        rows = []
        for name, through_owner in ("an owner", True), ("another node", False):
            short, long = rates(cluster, through_owner)
            rows.append([name, f"{short:,.0f}", f"{long:,.0f} ({long / short:.2f})"])
        table(f"Pops/s of {CLIENTS} clients, by the items that remain", ["Through", *(f"{size:,}" for size in BACKLOGS)], rows)


if __name__ == "__main__":
    main()
