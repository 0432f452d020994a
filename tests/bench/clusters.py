"""Clusters of Kvasir, Valkey and etcd behind one interface: how a client uses them, and how a server fails and returns."""

import asyncio
import base64
import contextlib
import json
import re
import signal

from harness import (
    ADMIN,
    HOST,
    SERIAL,
    ErrorReply,
    Server,
    call,
    encode,
    has_two_replicas,
    http_json,
    kvasir,
    metrics,
    receive_reply,
    until,
    valkey,
)
from network import Network

# The distance between the first ports of two clusters.
PORTS = 10


class Cluster:
    """Subclasses have `launch`, `is_healthy` and `victim`, which block, and so run in threads while the proxies work."""

    nodes = 3

    def __init__(self, base_port):
        self.base_port, self.client_port = base_port, base_port
        self.stack, self.network = contextlib.ExitStack(), Network()
        # Server by server, the port that peers use and the one that it listens on. A proxy joins those that differ.
        self.servers, self.peer_ports = [], {}

    async def __aenter__(self):
        self.stack.callback(self.network.close)
        with self.stack:
            for port, target in self.peer_ports.items():
                if port != target:
                    await self.network.add_proxy(port, target)
            launch = asyncio.ensure_future(asyncio.to_thread(self.launch))
            try:
                await asyncio.shield(launch)
            finally:
                # A thread cannot be cancelled, and the servers that it still starts must be stopped too.
                await asyncio.wait([launch])
            self.stack = self.stack.pop_all()
        return self

    async def __aexit__(self, *_):
        self.stack.close()

    async def until_healthy(self):
        await asyncio.to_thread(until, f"{type(self).__name__} at port {self.base_port} is healthy", self.is_healthy)

    async def connect(self, endpoint):
        return await asyncio.open_connection(HOST, self.client_port + endpoint % self.nodes)

    async def request(self, connection, *words):
        reader, writer = connection
        writer.write(encode(*words))
        return await receive_reply(reader)

    async def write(self, connection, key, value):
        await self.request(connection, "SET", key, value)

    async def read(self, connection, key):
        return await self.request(connection, "GET", key)

    def delay(self, seconds):
        self.network.delay = seconds

    def fail(self, node, fault):
        if fault == "cut-off":
            self.network.isolate(list(self.peer_ports)[node])
        else:
            self.servers[node].process.send_signal(signal.SIGSTOP if fault == "frozen" else signal.SIGKILL)

    def heal(self, node, fault):
        if fault == "cut-off":
            self.network.heal()
        elif fault == "frozen":
            self.servers[node].process.send_signal(signal.SIGCONT)
        else:
            self.servers[node].process.wait()
            self.servers[node].start()


class Kvasir(Cluster):
    """`kvasir dev` injects the faults itself. Its partition drops frames silently."""

    def __init__(self, base_port, program, nodes=3, workers=None, is_serial=False):
        super().__init__(base_port)
        self.program, self.nodes, self.workers, self.is_serial = program, nodes, workers, is_serial

    def launch(self):
        settings = [SERIAL] if self.is_serial else []
        server = self.stack.enter_context(kvasir(self.program, self.nodes, self.workers, None, settings, self.base_port))
        self.client_port, self.console = server.port, server.console

    def is_healthy(self):
        statuses = (http_json("GET", self.base_port + ADMIN + node, "/v1/status") for node in range(self.nodes))
        return all(status.get("cluster", {}).get("membersUp") == self.nodes for status in statuses)

    def victim(self):
        if not self.is_serial:
            return self.nodes - 1
        return next(node for node in range(self.nodes) if metrics(self.base_port + ADMIN + node)["kvasir_journal_leader"])

    def delay(self, seconds):
        for node in range(self.nodes):
            self.console(f"slow {node} {seconds * 1000:.0f}ms")

    def fail(self, node, fault):
        self.console({"killed": f"kill {node}", "frozen": f"pause {node}", "cut-off": f"partition {node}"}[fault])

    def heal(self, node, fault):
        self.console({"killed": f"start {node}", "frozen": f"resume {node}", "cut-off": "heal"}[fault])


class Valkey(Cluster):
    """A primary, two replicas, and three Sentinels that never fail. Clients bypass the primary's proxy."""

    def __init__(self, base_port, synced, down_after, proxied):
        super().__init__(base_port)
        self.synced, self.down_after, self.clients = synced, down_after, []
        self.sentinels = range(base_port + 3, base_port + 6)
        self.peer_ports = {base_port + (6 if proxied else 0): base_port}

    def launch(self):
        [primary] = self.peer_ports
        self.servers = self.stack.enter_context(valkey(self.base_port, self.synced, primary))
        config = f"sentinel monitor main {HOST} {primary} 2\nsentinel down-after-milliseconds main {self.down_after * 1000:.0f}\n"
        for port in self.sentinels:
            command = f"valkey-server FOLDER/config --sentinel --bind {HOST} --port {port} --dir FOLDER".split()
            self.stack.enter_context(Server(command, port, config)).wait_until(call, port, "PING")

    async def __aenter__(self):
        await super().__aenter__()
        for port in self.sentinels:
            self.stack.callback(asyncio.create_task(self.follow(port)).cancel)
        return self

    async def follow(self, sentinel):
        """Leaves a primary as soon as a Sentinel announces another. Otherwise, clients of a cut-off one would lose more."""
        reader, writer = connection = await asyncio.open_connection(HOST, sentinel)
        with contextlib.closing(writer):
            await self.request(connection, "SUBSCRIBE", "+switch-master")
            while True:
                primary = self.direct((await receive_reply(reader))[2].split()[-1])
                for port, client in self.clients:
                    if port != primary:
                        client.close()

    def direct(self, port):
        return self.peer_ports.get(int(port), int(port))

    def is_healthy(self):
        views = {call(port, "INFO", "sentinel").partition("master0:")[2] for port in self.sentinels}
        agreed = len(views) == 1 and re.search(r"status=ok,address=[\d.]+:(\d+),slaves=2,sentinels=3", views.pop())
        return agreed and has_two_replicas(self.direct(agreed[1]))

    def victim(self):
        return 0

    async def connect(self, endpoint):
        sentinel = await asyncio.open_connection(HOST, self.sentinels[endpoint % 3])
        with contextlib.closing(sentinel[1]):
            port = self.direct((await self.request(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"))[1])
        reader, writer = await asyncio.open_connection(HOST, port)
        self.clients.append((port, writer))
        return reader, writer

    async def write(self, connection, key, value):
        reader, writer = connection
        writer.write(encode("SET", key, value) + (encode("WAITAOF", 1, 1, 0) if self.synced else b""))
        await receive_reply(reader)
        if self.synced and min(await receive_reply(reader)) < 1:
            raise ErrorReply("the write is not on two disks")


def to_base64(text):
    return base64.b64encode(text.encode()).decode()


class Etcd(Cluster):
    """Three members with their default timeouts, used through their JSON gateway."""

    def __init__(self, base_port, program, proxied):
        super().__init__(base_port)
        self.program = program
        self.peer_ports = {base_port + (6 if proxied else 3) + node: base_port + 3 + node for node in range(3)}

    def launch(self):
        members = ",".join(f"m{node}=http://{HOST}:{port}" for node, port in enumerate(self.peer_ports))
        for node, ports in enumerate(self.peer_ports.items()):
            client, proxy, peer = (f"http://{HOST}:{port}" for port in (self.base_port + node, *ports))
            command = [self.program, "--name", f"m{node}", "--data-dir", "FOLDER", "--initial-cluster", members]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", proxy]
            self.servers.append(self.stack.enter_context(Server(command, self.base_port + node)))
        self.servers[0].wait_until(self.is_healthy)

    def is_healthy(self):
        return all(http_json("GET", server.port, "/health")["health"] == "true" for server in self.servers)

    def victim(self):
        """The leader."""
        statuses = [http_json("POST", server.port, "/v3/maintenance/status", {}) for server in self.servers]
        return [status["header"]["member_id"] == status["leader"] for status in statuses].index(True)

    async def request(self, connection, method, fields):
        (reader, writer), body = connection, json.dumps(fields)
        # With `hasleader`, a member without a leader refuses at once, so that the client can try the next.
        head = f"POST /v3/kv/{method} HTTP/1.1\r\nHost: {HOST}\r\nGrpc-Metadata-hasleader: true\r\nContent-Length: {len(body)}"
        writer.write(f"{head}\r\n\r\n{body}".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        if not head.startswith("HTTP/1.1 200"):
            raise ErrorReply(head.splitlines()[0])
        if length := re.search(r"Content-Length: (\d+)", head):
            return json.loads(await reader.readexactly(int(length[1])))
        # A gateway that sends trailers puts the body in a chunk.
        return json.loads((await reader.readuntil(b"\r\n\r\n")).split(b"\r\n")[1])

    async def write(self, connection, key, value):
        await self.request(connection, "put", {"key": to_base64(key), "value": to_base64(value)})

    async def read(self, connection, key):
        found = (await self.request(connection, "range", {"key": to_base64(key)})).get("kvs")
        return found and base64.b64decode(found[0]["value"]).decode()
