"""Round trips between nodes per command, and the pause when a node fails; for `tests/run bench latency`.

Every message between nodes is delayed: by `slow` in `kvasir dev`, and by a proxy before each peer port of etcd. One client
sends one command at a time, to each node in turn and on a new key each time. Its mean latency is given in round trips.

For the pauses there is no delay. Clients of the surviving nodes send a command every 10 ms without waiting for replies.
"""

import argparse
import asyncio
import base64
import contextlib
import itertools
import json
import signal
import statistics
import subprocess
import tempfile
import time

from redis import BASE_PORT, http_json, kvasir, table

ETCD_CLIENT, ETCD_PEER, ETCD_PROXY = BASE_PORT + 600, BASE_PORT + 610, BASE_PORT + 620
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


async def exchange(port, request):
    """Returns the first line of the reply. The connection is new, which takes no delayed message."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(request)
        return await reader.readline()


class Kvasir:
    def __init__(self, server, nodes):
        self.server, self.nodes = server, nodes

    async def send(self, node, row, number):
        """Returns whether the command succeeded."""
        words = [word.replace("#", str(number)) for word in REDIS_ROWS[row]]
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        return (await exchange(self.server.port + node, request.encode()))[:1] not in (b"-", b"")

    def delay(self, seconds):
        for node in range(self.nodes):
            self.server.console(f"slow {node} {seconds * 1000:.0f}ms")

    def victim(self):
        return self.nodes - 1

    def fail(self, node, fault):
        self.server.console(f"{'pause' if fault == 'frozen' else 'kill'} {node}")


class Etcd:
    """Three members, used through their JSON gateway."""

    nodes = 3

    def __init__(self):
        self.processes, self.seconds = [], 0

    async def send(self, node, row, number):
        key = base64.b64encode(f"{ETCD_ROWS[row] == 'txn'}{number}".encode()).decode()
        put = {"key": key, "value": "dg=="}
        create = {"compare": [{"key": key, "target": "CREATE", "createRevision": 0}], "success": [{"requestPut": put}]}
        body = json.dumps({"put": put, "range": {"key": key}, "txn": create}[ETCD_ROWS[row]])
        request = f"POST /v3/kv/{ETCD_ROWS[row]} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        return b" 200 " in await exchange(ETCD_CLIENT + node, request.encode())

    def delay(self, seconds):
        self.seconds = seconds

    def victim(self):
        """The leader."""
        statuses = [http_json("POST", ETCD_CLIENT + node, "/v3/maintenance/status", {"": 0}) for node in range(self.nodes)]
        return [status["header"]["member_id"] == status["leader"] for status in statuses].index(True)

    def fail(self, node, fault):
        self.processes[node].send_signal(signal.SIGSTOP if fault == "frozen" else signal.SIGKILL)

    async def relay(self, reader, writer):
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                loop.call_later(self.seconds, lambda data=data: writer.is_closing() or writer.write(data))
        loop.call_later(self.seconds, writer.close)

    async def proxy(self, reader, writer):
        port = writer.get_extra_info("sockname")[1] - ETCD_PROXY + ETCD_PEER
        with contextlib.suppress(OSError, asyncio.CancelledError):
            peer_reader, peer_writer = await asyncio.open_connection("127.0.0.1", port)
            return await asyncio.gather(self.relay(reader, peer_writer), self.relay(peer_reader, writer))
        writer.close()


@contextlib.asynccontextmanager
async def start_etcd(program):
    cluster = Etcd()
    members = ",".join(f"m{node}=http://127.0.0.1:{ETCD_PROXY + node}" for node in range(cluster.nodes))
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        for node in range(cluster.nodes):
            stack.callback((await asyncio.start_server(cluster.proxy, "127.0.0.1", ETCD_PROXY + node)).close)
            client, peer, proxy = (f"http://127.0.0.1:{port + node}" for port in (ETCD_CLIENT, ETCD_PEER, ETCD_PROXY))
            command = [program, "--name", f"m{node}", "--data-dir", f"{folder}/{node}", "--initial-cluster", members]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", proxy]
            cluster.processes.append(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)))
            stack.callback(cluster.processes[-1].kill)
        yield await warm_up(cluster)


@contextlib.asynccontextmanager
async def start_kvasir(program, nodes):
    with kvasir(program, nodes, 1, "group") as server:
        yield await warm_up(Kvasir(server, nodes))


async def attempt(cluster, node, row, number):
    """Returns whether the command succeeded, and its seconds."""
    started = time.monotonic()
    try:
        succeeded = await asyncio.wait_for(cluster.send(node, row, number), TIMEOUT)
    except (OSError, TimeoutError):
        succeeded = False
    return succeeded, time.monotonic() - started


async def warm_up(cluster):
    """Waits until all nodes serve atomic writes, and opens the connections between them."""
    deadline = time.monotonic() + 60
    for number in range(20 * cluster.nodes):
        while not (await attempt(cluster, number % cluster.nodes, "`SET NX` that wins", f"warm{number}"))[0]:
            if time.monotonic() > deadline:
                raise SystemExit(f"FAILED: node {number % cluster.nodes} of {type(cluster).__name__} is not ready")
            await asyncio.sleep(0.2)
    return cluster


async def round_trips(start, rows, options):
    async with start as cluster:
        cluster.delay(options.delay_ms / 1000)
        await asyncio.sleep(2)
        figures = {}
        for row in rows:
            results = [await attempt(cluster, number % cluster.nodes, row, number) for number in range(options.requests)]
            if not all(succeeded for succeeded, _ in results):
                raise SystemExit(f"FAILED: {row} on {type(cluster).__name__}")
            figures[row] = f"{statistics.mean(seconds for _, seconds in results) * 500 / options.delay_ms:.1f}"
        return figures


async def pause(start, rows, fault):
    async with start as cluster:
        victim = await asyncio.to_thread(cluster.victim)
        targets = itertools.cycle(itertools.product(rows, [node for node in range(cluster.nodes) if node != victim]))
        cluster.fail(victim, fault)
        started, requests = time.monotonic(), []
        for number in range(round(FAULT_SECONDS / INTERVAL)):
            await asyncio.sleep(started + number * INTERVAL - time.monotonic())
            row, node = next(targets)
            requests.append(asyncio.create_task(attempt(cluster, node, row, number)))
        results = await asyncio.gather(*requests)
        if fault == "frozen" and isinstance(cluster, Kvasir):
            cluster.server.console(f"resume {victim}")
    parts = results[: round(SETTLE_SECONDS / INTERVAL)], results[round(SETTLE_SECONDS / INTERVAL) :]
    return [
        cell for part in parts for cell in (f"{max(s for _, s in part):.2f}", f"{sum(not ok for ok, _ in part)} of {len(part)}")
    ]


async def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kvasir", required=True, metavar="FILE", help="the binary to measure")
    parser.add_argument("--before", metavar="FILE", help="another binary of Kvasir, to measure as well")
    parser.add_argument("--etcd", default="etcd", metavar="FILE")
    parser.add_argument("--delay-ms", type=int, default=25, choices=range(1, 61), metavar="1..60", help="one way (default: 25)")
    parser.add_argument(
        "--requests", type=int, default=60, choices=range(6, 6001), metavar="6..6000", help="per row (default: 60)"
    )
    options = parser.parse_args()
    programs = {"": options.kvasir} | ({", before": options.before} if options.before else {})
    shapes = {f"{nodes} nodes{name}": (program, nodes) for name, program in programs.items() for nodes in (3, 6)}

    columns = {title: await round_trips(start_kvasir(*shape), REDIS_ROWS, options) for title, shape in shapes.items()}
    columns["etcd, 3 nodes"] = await round_trips(start_etcd(options.etcd), ETCD_ROWS, options)
    rows = [[row, *(column.get(row, "") for column in columns.values())] for row in REDIS_ROWS]
    table(f"Mean latency, in round trips of {2 * options.delay_ms} ms", ["Command", *columns], rows)

    rows = []
    for fault in "killed", "frozen":
        for title, shape in shapes.items():
            rows.append([f"{title}, one {fault}", *await pause(start_kvasir(*shape), [*ETCD_ROWS, "`INCR`"], fault)])
        rows.append([f"etcd, leader {fault}", *await pause(start_etcd(options.etcd), ETCD_ROWS, fault)])
    header = ["Cluster", f"First {SETTLE_SECONDS} s: longest wait, s", "failed", "Later: longest wait, s", "failed"]
    table(f"Requests in the {FAULT_SECONDS} s after a fault", header, rows)


asyncio.run(main())
