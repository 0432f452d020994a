"""The connections of a client.

The pool of httpx can neither drop one node's connections nor limit their age, and it closes idle
ones while watches are open. So each connection here is an httpx client of its own. Callers close
those that the pool hands back, since that is I/O.
"""

import os
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import httpx

from .failover import Attempt, ClientOptions, Nodes

IDLE_MAX = 64
AGE_MAX = 60.0
"""Lets a load balancer spread the clients again after nodes were added or restarted."""


class Tls:
    """A TLS context that follows its files."""

    def __init__(self, options: ClientOptions) -> None:
        # Absolute, since a server may change its directory later.
        self._files = [file and os.path.abspath(file) for file in (options.get("ca"), options.get("cert"), options.get("key"))]
        self._loaded = (self._stamps(), self._load())

    def current(self) -> ssl.SSLContext:
        """Returns the last valid context. Files may be half replaced."""
        with suppress(OSError):
            if (stamps := self._stamps()) != self._loaded[0]:
                self._loaded = (stamps, self._load())
        return self._loaded[1]

    def _stamps(self) -> list[tuple[int, int, int]]:
        return [(stat.st_mtime_ns, stat.st_size, stat.st_ino) for stat in map(os.stat, filter(None, self._files))]

    def _load(self) -> ssl.SSLContext:
        ca, cert, key = self._files
        context = ssl.create_default_context(cafile=ca)
        if cert:
            context.load_cert_chain(cert, key or None)
        return context


@dataclass(eq=False)
class Connection[Http: (httpx.Client, httpx.AsyncClient)]:
    http: Http
    node: int
    generation: int
    tls: ssl.SSLContext
    opened: float = field(default_factory=time.monotonic)
    sock: socket.socket | None = None
    """Lets another thread interrupt a blocking read."""


class Pool[Http: (httpx.Client, httpx.AsyncClient)]:
    """The connections of one process, or of one event loop."""

    def __init__(self, nodes: Nodes, tls: Tls, connect: Callable[..., Http]) -> None:
        self._nodes, self._tls, self._is_closed = nodes, tls, False
        self._connect: Callable[..., Http] = connect
        self._idle: list[Connection[Http]] = []
        self.waiting: set[Connection[Http]] = set()
        """The connections on which a node waits for a change."""
        # Reentrant, since a signal handler may use the client.
        self._mutex = threading.RLock()

    def take(self, attempt: Attempt) -> Connection[Http]:
        tls, node = self._tls.current(), attempt.node
        with self._mutex:
            usable = (idle for idle in reversed(self._idle) if idle.node == node and idle.tls is tls and self._is_current(idle))
            if connection := next(usable, None):
                self._idle.remove(connection)
        connection = connection or Connection(self._connect(verify=tls), node, self._nodes.generations[node], tls)
        if attempt.is_waiting:
            self.waiting.add(connection)
        return connection

    def put_back(self, connection: Connection[Http], is_reusable: bool) -> list[Connection[Http]]:
        """Returns the connections to close."""
        self.waiting.discard(connection)
        with self._mutex:
            before = self._idle + [connection]
            self._idle = list(filter(self._is_current, before if is_reusable else self._idle))[-IDLE_MAX:]
            return list(set(before) - set(self._idle))

    def close(self) -> list[Connection[Http]]:
        """Returns the connections to close. Those in use follow after their requests."""
        with self._mutex:
            idle, self._idle, self._is_closed = self._idle, [], True
            return idle

    def _is_current(self, connection: Connection[Http]) -> bool:
        is_young = time.monotonic() - connection.opened < AGE_MAX
        return is_young and connection.generation == self._nodes.generations[connection.node] and not self._is_closed
