"""The client for programs that use threads."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Self, Unpack

import httpx

from . import model, operations
from .errors import LockLostError
from .failover import LIMITS, ClientOptions, Failover, Operation, T, from_environment, tls_context
from .lock import CHECK_INTERVAL, Lease, Lock
from .model import BatchItem, BatchResult, Change, Data, Entry, Merge, WriteResult


class Client:
    """A client for the nodes at `urls`. Threads may share it."""

    def __init__(self, urls: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        operations.check(options, set(ClientOptions.__annotations__))
        self._failover = Failover.create(urls, options)
        self._http = httpx.Client(verify=tls_context(options), limits=LIMITS)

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
        return self._run(operations.write(self._failover, bucket, key, None, options))

    def update(
        self, bucket: str, key: Data, change: Change, merge: Merge | None = None, **options: Unpack[model.UpdateOptions]
    ) -> bytes:
        """Reads the key, merges its siblings, and writes and returns what `change` makes of the result."""
        return self._run(operations.update(self._failover, bucket, key, change, merge, options))

    def batch(self, items: Iterable[BatchItem], **options: Unpack[model.BatchOptions]) -> list[BatchResult]:
        """Runs up to 1,000 items in parallel. Each can fail by itself."""
        return self._run(operations.batch(self._failover, items, options))

    def keys(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> Iterator[bytes]:
        """Lists keys page by page, in no useful order."""
        cursor = None
        while True:
            keys, cursor = self._run(operations.page(self._failover, bucket, prefix, cursor, options))
            yield from keys
            if cursor is None:
                return

    def watch(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> Iterator[Entry]:
        """Yields the key now and after changes. It may skip states, but reaches the last."""
        entry = None
        while True:
            yield (entry := self._run(operations.next_state(self._failover, bucket, key, entry, options)))

    @contextmanager
    def lock(
        self, bucket: str, key: str, *, ttl: float = 10, timeout: float = 30, on_lost: Callable[[], object] | None = None
    ) -> Iterator[Lock]:
        """Holds and renews a lock. If it is lost, calls `on_lost` on another thread, and raises at the end."""
        lock, stop = Lease(self._failover, bucket, key, ttl), threading.Event()

        def renew() -> None:
            while not stop.wait(ttl / 3) and self._run(lock.renew()):
                pass

        def report_loss() -> None:
            while lock.held:
                stop.wait(CHECK_INTERVAL)
            if on_lost and not stop.is_set():
                on_lost()

        self._run(lock.acquire(timeout))
        threads = [threading.Thread(target=job, name="kvasir-lock", daemon=True) for job in (renew, report_loss)]
        for thread in threads:
            thread.start()
        try:
            yield lock
            if not lock.held:
                raise LockLostError(f"the lock {key} was lost while it was in use")
        finally:
            stop.set()
            lock.end()
            threads[0].join(self._failover.attempt_timeout)
            self._run(lock.release())

    def close(self) -> None:
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, operation: Operation[T]) -> T:
        result: object = None
        while True:
            try:
                step = operation.throw(result) if isinstance(result, Exception) else operation.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            try:
                if isinstance(step, httpx.Request):
                    result = self._http.send(step)
                else:
                    result = None
                    time.sleep(step)
            except httpx.TransportError as error:
                result = error
