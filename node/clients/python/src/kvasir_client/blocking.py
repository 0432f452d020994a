"""The client for programs that use threads."""

import os
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from typing import Any, Self, Unpack

import httpx

from . import model, operations
from .errors import ClosedError
from .failover import Attempt, ClientOptions, Failover, Operation, T, from_environment
from .lock import CHECK_INTERVAL, Lease, Lock, holder_name, read
from .model import BatchItem, BatchResult, Change, Data, Entry, Merge, WriteResult
from .pool import Pool, Tls
from .update import update


class Client:
    """A client for the nodes at `urls`. Threads and forked processes may share it."""

    def __init__(self, urls: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        self._failover = Failover.create(urls, options)
        self._tls, self._is_closed = Tls(options), False
        self._pools: dict[int, Pool[httpx.Client]] = {}
        self._leases: set[Lease] = set()

    @classmethod
    def from_env(cls, **overrides: Unpack[ClientOptions]) -> Self:
        """Reads KVASIR_URL, KVASIR_CA, KVASIR_CERT, KVASIR_KEY, and KVASIR_TOKEN_FILE or KVASIR_TOKEN."""
        urls, options = from_environment(overrides)
        return cls(urls, **options)

    def get(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> Entry:
        return self._run(operations.get(self._failover, bucket, key, options))

    def put(self, bucket: str, key: Data, value: Data, **options: Unpack[model.PutOptions]) -> WriteResult:
        """Replaces the values that `context` covers. Without one, the value may become a sibling."""
        return self._run(operations.put(self._failover, bucket, key, value, options))

    def delete(self, bucket: str, key: Data, **options: Unpack[model.DeleteOptions]) -> WriteResult:
        return self._run(operations.delete(self._failover, bucket, key, options))

    def update(
        self, bucket: str, key: Data, change: Change, merge: Merge | None = None, **options: Unpack[model.UpdateOptions]
    ) -> bytes:
        """Writes and returns what `change` makes of the key's value. It starts over after a concurrent write, unless
        `merge` is given and the bucket keeps siblings. No majority is needed then, and a concurrent write becomes a
        sibling unless its value is equal."""
        return self._run(update(self._failover, bucket, key, change, merge, options))

    def batch(self, items: Iterable[BatchItem], **options: Unpack[model.BatchOptions]) -> list[BatchResult]:
        """Runs up to 1,000 items in parallel. Each can fail by itself."""
        return self._run(operations.batch(self._failover, items, options))

    def keys(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> Iterator[bytes]:
        """Lists keys page by page, in no useful order."""
        return (key for key, _ in self._list(bucket, prefix, False, options))

    def entries(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> Iterator[tuple[bytes, Entry]]:
        """Like `keys`, with the values. The entries have no context or ETag to write with."""
        return self._list(bucket, prefix, True, options)

    def watch(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> Iterator[Entry]:
        """Yields the key now and after changes. It may skip states, but reaches the last."""
        entry = None
        while entry := self._run(operations.next_state(self._failover, bucket, key, entry, options)):
            yield entry

    @contextmanager
    def lock(
        self,
        bucket: str,
        key: str,
        *,
        ttl: float = 10,
        timeout: float | None = 30,
        name: str | None = None,
        cancel: threading.Event | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Iterator[Lock]:
        """Holds and renews a lock. If it is lost, calls `on_lost` on another thread, and raises at the end.
        Others can see `name`. Setting `cancel` ends the wait for the lock with `LockError`."""
        lease, stop, acquired = Lease(self._failover, bucket, key, ttl, name), threading.Event(), Future[None]()

        def hold() -> None:
            try:
                acquired.set_result(self._run(lease.acquire(timeout)))
            except Exception as error:
                acquired.set_exception(error)
            while not stop.wait(ttl / 3) and self._run(lease.renew()):
                pass

        def report_loss() -> None:
            while lease.held:
                stop.wait(CHECK_INTERVAL)
            if on_lost and not lease.was_kept:
                on_lost()

        holder, reporter = (threading.Thread(target=job, name="kvasir-lock", daemon=True) for job in (hold, report_loss))
        pid = os.getpid()
        self._leases.add(lease)
        try:
            holder.start()
            while not (cancel and cancel.is_set()) and not acquired.done():
                wait([acquired], CHECK_INTERVAL)
            if cancel and cancel.is_set():
                raise lease.cancelled()
            acquired.result()
            reporter.start()
            yield lease
        finally:
            lease.leave()
            self._leases.discard(lease)
            # A forked child that leaves the block must not release its parent's lock.
            if pid == os.getpid():
                stop.set()
                if lease.may_be_stored:
                    holder.join(self._failover.attempt_timeout)
                    self._run(lease.release(), is_cleanup=True)
                if reporter.is_alive():
                    reporter.join(self._failover.timeout)
        lease.check_kept()

    def lock_holder(self, bucket: str, key: str) -> str | None:
        """Returns the name of the lock's holder, or its random ID if it has none."""
        return holder_name(self._run(read(self._failover, bucket, key)))

    def close(self) -> None:
        """Ends watches. Locks count as lost, and are released when their blocks end."""
        self._is_closed, pool = True, self._pool()
        for lease in list(self._leases):
            lease.end()
        for sock in filter(None, (connection.sock for connection in list(pool.waiting))):
            with suppress(OSError):
                # Not the method of a TLS socket, which would pull its state from under the reader.
                socket.socket.shutdown(sock, socket.SHUT_RDWR)
        for connection in pool.close():
            connection.http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _list(self, bucket: str, prefix: Data, has_values: bool, options: model.ReadOptions) -> Iterator[tuple[bytes, Entry]]:
        cursor = None
        while True:
            rows, cursor = self._run(operations.page(self._failover, bucket, prefix, cursor, has_values, options))
            yield from rows
            if cursor is None:
                return

    def _pool(self) -> Pool[httpx.Client]:
        """A forked process must not share its parent's connections."""
        if (pid := os.getpid()) not in self._pools:
            self._pools.setdefault(pid, Pool(self._failover.nodes, self._tls, httpx.Client))
        return self._pools[pid]

    def _send(self, attempt: Attempt) -> httpx.Response:
        pool, response = self._pool(), None
        connection = pool.take(attempt)

        def record_socket(event: str, info: dict[str, Any]) -> None:
            if event.endswith(("connect_tcp.complete", "start_tls.complete")):
                connection.sock = info["return_value"].get_extra_info("socket")
            elif event.endswith("send_request_headers.started") and attempt.is_waiting and self._is_closed:
                raise httpx.ConnectError("the client was closed while it connected")

        attempt.request.extensions["trace"] = record_socket
        try:
            return (response := connection.http.send(attempt.request))
        finally:
            for unused in pool.put_back(connection, response is not None):
                unused.http.close()

    def _run(self, operation: Operation[T], is_cleanup: bool = False) -> T:
        result: object = None
        while True:
            try:
                step = operation.throw(result) if isinstance(result, Exception) else operation.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            try:
                if isinstance(step, Attempt):
                    result = ClosedError() if self._is_closed and not is_cleanup else self._send(step)
                else:
                    result = None
                    time.sleep(step)
            except httpx.TransportError as error:
                result = error
