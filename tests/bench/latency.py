"""Round trips between nodes per command, and the pause when a node fails; for `tests/run bench latency`.

Every message between nodes is delayed: by `slow` in `kvasir dev`, and by a proxy before each peer port of etcd. One client
sends one command at a time, to each node in turn and on a new key each time. Its mean latency is given in round trips.

For the pauses there is no delay. Clients of the surviving nodes send a command every 10 ms without waiting for replies.
Unlike `tests/run bench failover`, which compares with other systems, this covers atomic and forwarded commands.
"""

import asyncio
import contextlib
import itertools
import statistics
import time

from clusters import Etcd, Kvasir, to_base64
from harness import BASE_PORT, argument_parser, run_main, table

TIMEOUT, INTERVAL, FAULT_SECONDS, SETTLE_SECONDS = 15, 0.01, 12, 0.5
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end return n"
# In this order, since later rows use the keys of earlier ones. `#` is a number.
REDIS_ROWS = {
    "`SET`": ["SET", "string#", "v"],
    "`GET`": ["GET", "string#"],
    "`INCR`": ["INCR", "counter#"],
    "`HSET`": ["HSET", "hash#", "field", "v"],
    "`SADD`": ["SADD", "set#", "member"],
    "`EXPIRE`": ["EXPIRE", "string#", "600"],
    "`DEL`": ["DEL", "string#"],
    "`SET NX` that wins": ["SET", "lock#", "a", "NX"],
    "`SET NX` that loses": ["SET", "lock#", "b", "NX"],
    "a limiter's script": ["EVAL", LIMITER, "1", "limit#"],
}
ETCD_ROWS = {"`SET`": "put", "`GET`": "range", "`SET NX` that wins": "txn", "`SET NX` that loses": "txn"}


def command(cluster, row, number):
    if isinstance(cluster, Kvasir):
        return [word.replace("#", str(number)) for word in REDIS_ROWS[row]]
    method = ETCD_ROWS[row]
    key = to_base64(f"{method == 'txn'}{number}")
    put = {"key": key, "value": to_base64("v")}
    create = {"compare": [{"key": key, "target": "CREATE", "createRevision": 0}], "success": [{"requestPut": put}]}
    return method, {"put": put, "range": {"key": key}, "txn": create}[method]


async def attempt(cluster, node, row, number):
    """Returns whether the command succeeded, and its seconds."""
    started = time.monotonic()
    try:
        async with asyncio.timeout(TIMEOUT):
            # A new connection takes no delayed message.
            connection = await cluster.connect(node)
            with contextlib.closing(connection[1]):
                await cluster.request(connection, *command(cluster, row, number))
    except (OSError, EOFError):
        return False, time.monotonic() - started
    return True, time.monotonic() - started


async def warm_up(cluster):
    """Waits until all nodes serve atomic writes, and opens the connections between them."""
    deadline = time.monotonic() + 60
    for number in range(20 * cluster.nodes):
        while not (await attempt(cluster, number % cluster.nodes, "`SET NX` that wins", f"warm{number}"))[0]:
            if time.monotonic() > deadline:
                raise SystemExit(f"FAILED: node {number % cluster.nodes} of {type(cluster).__name__} is not ready")
            await asyncio.sleep(0.2)


async def round_trips(cluster, rows, options):
    async with cluster:
        await warm_up(cluster)
        cluster.delay(options.delay_ms / 1000)
        await asyncio.sleep(2)
        figures = {}
        for row in rows:
            results = [await attempt(cluster, number % cluster.nodes, row, number) for number in range(options.requests)]
            if not all(succeeded for succeeded, _ in results):
                raise SystemExit(f"FAILED: {row} on {type(cluster).__name__}")
            figures[row] = f"{statistics.mean(seconds for _, seconds in results) * 500 / options.delay_ms:.1f}"
        return figures


async def pause(cluster, rows, fault):
    async with cluster:
        await warm_up(cluster)
        victim = cluster.victim()
        targets = itertools.cycle(itertools.product(rows, [node for node in range(cluster.nodes) if node != victim]))
        cluster.fail(victim, fault)
        started, requests = time.monotonic(), []
        for number in range(round(FAULT_SECONDS / INTERVAL)):
            await asyncio.sleep(started + number * INTERVAL - time.monotonic())
            row, node = next(targets)
            requests.append(asyncio.create_task(attempt(cluster, node, row, number)))
        results = await asyncio.gather(*requests)
    parts = results[: round(SETTLE_SECONDS / INTERVAL)], results[round(SETTLE_SECONDS / INTERVAL) :]
    return [
        cell for part in parts for cell in (f"{max(s for _, s in part):.2f}", f"{sum(not ok for ok, _ in part)} of {len(part)}")
    ]


async def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--before", metavar="FILE", help="another binary of Kvasir, to measure as well")
    parser.add_argument("--etcd", default="etcd", metavar="FILE")
    parser.add_argument("--delay-ms", type=int, default=25, choices=range(1, 61), metavar="1..60", help="one way (default: 25)")
    parser.add_argument(
        "--requests", type=int, default=60, choices=range(6, 6001), metavar="6..6000", help="per row (default: 60)"
    )
    options = parser.parse_args()
    programs = {"": options.kvasir} | ({", before": options.before} if options.before else {})
    shapes = {f"{nodes} nodes{name}": (BASE_PORT, program, nodes, 1) for name, program in programs.items() for nodes in (3, 6)}

    columns = {title: await round_trips(Kvasir(*shape), REDIS_ROWS, options) for title, shape in shapes.items()}
    columns["etcd, 3 nodes"] = await round_trips(Etcd(BASE_PORT, options.etcd, proxied=True), ETCD_ROWS, options)
    rows = [[row, *(column.get(row, "") for column in columns.values())] for row in REDIS_ROWS]
    table(f"Mean latency, in round trips of {2 * options.delay_ms} ms", ["Command", *columns], rows)

    rows = []
    for fault in "killed", "frozen":
        for title, shape in shapes.items():
            rows.append([f"{title}, one {fault}", *await pause(Kvasir(*shape), [*ETCD_ROWS, "`INCR`"], fault)])
    header = ["Cluster", f"First {SETTLE_SECONDS} s: longest wait, s", "failed", "Later: longest wait, s", "failed"]
    table(f"Requests in the {FAULT_SECONDS} s after a fault", header, rows)


if __name__ == "__main__":
    run_main(lambda: asyncio.run(main()))
