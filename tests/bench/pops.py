"""Blocking pops on five nodes, for `tests/run bench pops`: their rate, and the cost of idle waiters, in both modes."""

import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

from harness import (
    ADMIN,
    BASE_PORT,
    SERIAL,
    argument_parser,
    call,
    encode,
    http_json,
    kvasir,
    owner_flags,
    run_main,
    some_of,
    table,
)
from sizes import fill, processor_ns, run_clients, threads

NODES, CLIENTS, POPS, BACKLOGS, TURNS = 5, 10, 3_000, (0, 50_000), 5
DELAY_MS = 2
WAITERS, KEYS, IDLE_SECONDS = 1_000, 10, 20
MODES = {"redis": [], "serial": [SERIAL]}


def pop_rate(cluster, nodes, command="BLPOP key 5"):
    """Returns the commands per second of clients that are spread over these nodes. Each node's clients take an equal share."""

    def pop(node):
        return run_clients(SimpleNamespace(port=cluster.port + node), [command], 1, CLIENTS // len(nodes), share)

    share = POPS // len(nodes)
    with ThreadPoolExecutor(len(nodes)) as pool:
        return POPS / max(pool.map(pop, nodes))


def rates(cluster, nodes):
    """Returns the median pops per second for each backlog, and then the same of INCR, which no client waits for.

    They take turns on one key, so that the same nodes serve them.
    """
    found = {case: [] for case in (*BACKLOGS, "INCR")}
    for _ in range(TURNS):
        for backlog in BACKLOGS:
            fill(cluster, "RPUSH", backlog + POPS)
            found[backlog].append(pop_rate(cluster, nodes))
            call(cluster.port, "DEL", "key")
        found["INCR"].append(pop_rate(cluster, nodes, "INCR key"))
        call(cluster.port, "DEL", "key")
    return map(statistics.median, found.values())


def delayed_rate(cluster, nodes):
    """Returns the pops per second when the links between nodes limit them, and not the cores that all nodes share."""

    def delay(ms):
        for node in range(NODES):
            cluster.console(f"slow {node} {ms}ms")
        time.sleep(1)

    fill(cluster, "RPUSH", POPS)
    delay(DELAY_MS)
    rate = pop_rate(cluster, nodes)
    delay(0)
    return rate


def placements(cluster, mode):
    """Returns the nodes to which the clients connect, by a name for them."""
    if mode == "redis":
        name, flags = "an owner", owner_flags(cluster, NODES, "key")
    else:
        statuses = [http_json("GET", BASE_PORT + ADMIN + node, "/v1/status") for node in range(NODES)]
        name, flags = "the leader", [status["answeredBy"] == statuses[0]["journal"]["leader"]["node"] for status in statuses]
    return {name: [flags.index(True)], "another node": [flags.index(False)], "all nodes": range(NODES)}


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
    parser.add_argument("--modes", **some_of(list(MODES)))
    arguments, idle_rows, rate_rows = parser.parse_args(), [], []
    for mode in arguments.modes:
        with kvasir(arguments.kvasir, NODES, settings=MODES[mode]) as cluster:
            idle_rows.append([mode, *(f"{idle_percent(cluster, waiters):.1f}" for waiters in (0, WAITERS))])
            for name, nodes in placements(cluster, mode).items():
                short, long, counting = rates(cluster, nodes)
                cells = [f"{short:,.0f}", f"{long:,.0f} ({long / short:.2f})", f"{counting:,.0f}"]
                rate_rows.append([f"{mode}, {name}", *cells, f"{delayed_rate(cluster, nodes):,.0f}"])
    table(f"CPU time of all nodes in % of a core, by the idle waiters on {KEYS} keys", ["Mode", "0", f"{WAITERS:,}"], idle_rows)
    header = ["Mode, and the clients' nodes", *(f"{size:,}" for size in BACKLOGS), "INCR instead", f"0, links of {DELAY_MS} ms"]
    table(f"Pops/s of {CLIENTS} clients, by the items that remain", header, rate_rows)


if __name__ == "__main__":
    run_main(main)
