"""The client for programs that use asyncio."""

import asyncio
import inspect
import os
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Self, Unpack

import anyio
import httpx

from . import model, operations
from .errors import ClosedError
from .failover import Attempt, ClientOptions, Failover, Operation, T, from_environment
from .lock import CHECK_INTERVAL, Lease, Lock, holder_name, read
from .model import BatchItem, BatchResult, Change, Data, Entry, Merge, WriteResult
from .pool import Connection, Pool, Tls
from .update import update


@dataclass
class Resources:
    """What belongs to one event loop."""

    pool: Pool[httpx.AsyncClient]
    tasks: set[asyncio.Task[None]] = field(default_factory=set)
    releases: set[asyncio.Task[None]] = field(default_factory=set)
    """The running releases of locks whose blocks have ended."""

    def spawn(self, job: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Keeps the task alive, which the event loop does not."""
        self.tasks.add(task := asyncio.create_task(job))
        task.add_done_callback(self.tasks.discard)
        return task

    async def finish(self, job: Coroutine[Any, Any, None]) -> None:
        """Runs `job` to its end, even if the caller is cancelled. AnyIO would cancel every await of a `finally`."""
        with anyio.CancelScope(shield=True):
            await asyncio.shield(self.spawn(job))


async def disconnect(connections: list[Connection[httpx.AsyncClient]]) -> None:
    for connection in connections:
        await connection.http.aclose()


class AsyncClient:
    """Like `Client`, whose methods have the documentation. Several event loops may use it."""

    def __init__(self, urls: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        self._failover = Failover.create(urls, options)
        self._tls, self._is_closed = Tls(options), False
        self._loops: dict[tuple[int, asyncio.AbstractEventLoop], Resources] = {}
        self._leases: set[Lease] = set()

    @classmethod
    def from_env(cls, **overrides: Unpack[ClientOptions]) -> Self:
        urls, options = from_environment(overrides)
        return cls(urls, **options)

    async def get(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> Entry:
        return await self._run(operations.get(self._failover, bucket, key, options))

    async def put(self, bucket: str, key: Data, value: Data, **options: Unpack[model.PutOptions]) -> WriteResult:
        return await self._run(operations.put(self._failover, bucket, key, value, options))

    async def delete(self, bucket: str, key: Data, **options: Unpack[model.DeleteOptions]) -> WriteResult:
        return await self._run(operations.delete(self._failover, bucket, key, options))

    async def update(
        self, bucket: str, key: Data, change: Change, merge: Merge | None = None, **options: Unpack[model.UpdateOptions]
    ) -> bytes:
        return await self._run(update(self._failover, bucket, key, change, merge, options))

    async def batch(self, items: Iterable[BatchItem], **options: Unpack[model.BatchOptions]) -> list[BatchResult]:
        return await self._run(operations.batch(self._failover, items, options))

    async def keys(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> AsyncIterator[bytes]:
        async for key, _ in self._list(bucket, prefix, False, options):
            yield key

    def entries(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> AsyncIterator[tuple[bytes, Entry]]:
        return self._list(bucket, prefix, True, options)

    async def watch(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> AsyncIterator[Entry]:
        entry = None
        while entry := await self._run(operations.next_state(self._failover, bucket, key, entry, options)):
            yield entry

    @asynccontextmanager
    async def lock(
        self,
        bucket: str,
        key: str,
        *,
        ttl: float = 10,
        timeout: float | None = 30,
        name: str | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncIterator[Lock]:
        lease, resources = Lease(self._failover, bucket, key, ttl, name), self._resources()

        async def renew() -> None:
            await asyncio.sleep(ttl / 3)
            while await self._run(lease.renew()):
                await asyncio.sleep(ttl / 3)

        async def report_loss() -> None:
            while lease.held:
                await asyncio.sleep(CHECK_INTERVAL)
            if on_lost and inspect.isawaitable(result := on_lost()):
                await result

        async def release() -> None:
            if lease.may_be_stored:
                # An interrupted put could follow the release.
                await asyncio.wait([acquisition], timeout=self._failover.attempt_timeout)
                await self._run(lease.release(), is_cleanup=True)

        async def clean_up() -> None:
            await releasing
            acquisition.cancel()
            await asyncio.gather(acquisition, return_exceptions=True)
            await asyncio.wait([acquisition, *jobs.values()], timeout=self._failover.timeout)

        acquisition, jobs = resources.spawn(self._run(lease.acquire(timeout))), {}
        self._leases.add(lease)
        try:
            await asyncio.wait([acquisition])
            acquisition.result()
            jobs = {job: resources.spawn(job()) for job in (renew, report_loss)}
            yield lease
        finally:
            lease.leave()
            self._leases.discard(lease)
            for job, task in jobs.items():
                if job is renew or lease.was_kept:
                    task.cancel()
            resources.releases.add(releasing := resources.spawn(release()))
            releasing.add_done_callback(resources.releases.discard)
            await resources.finish(clean_up())
        lease.check_kept()

    async def lock_holder(self, bucket: str, key: str) -> str | None:
        return holder_name(await self._run(read(self._failover, bucket, key)))

    async def close(self) -> None:
        self._is_closed, resources = True, self._resources()
        for lease in list(self._leases):
            lease.end()

        async def clean_up() -> None:
            await disconnect([*resources.pool.close(), *resources.pool.waiting])
            # The event loop may end next, and a cancelled holder does not wait for its release.
            await asyncio.gather(*resources.releases)

        await resources.finish(clean_up())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _list(
        self, bucket: str, prefix: Data, has_values: bool, options: model.ReadOptions
    ) -> AsyncIterator[tuple[bytes, Entry]]:
        cursor = None
        while True:
            rows, cursor = await self._run(operations.page(self._failover, bucket, prefix, cursor, has_values, options))
            for row in rows:
                yield row
            if cursor is None:
                return

    def _resources(self) -> Resources:
        if (owner := (os.getpid(), asyncio.get_running_loop())) not in self._loops:
            # Only the garbage collector can close the sockets of a loop that has ended.
            for pid, loop in list(self._loops):
                if loop.is_closed():
                    self._loops.pop((pid, loop), None)
            self._loops[owner] = Resources(Pool(self._failover.nodes, self._tls, httpx.AsyncClient))
        return self._loops[owner]

    async def _send(self, attempt: Attempt) -> httpx.Response:
        resources, response = self._resources(), None
        connection = resources.pool.take(attempt)

        async def check_open(event: str, _: object) -> None:
            if event.endswith("send_request_headers.started") and self._is_closed:
                raise httpx.ConnectError("the client was closed while it connected")

        if attempt.is_waiting:
            attempt.request.extensions["trace"] = check_open
        try:
            return (response := await connection.http.send(attempt.request))
        except ssl.SSLError as error:
            # httpx lets this through if a node rejects the client's certificate.
            raise httpx.ReadError(str(error)) from error
        finally:
            if unused := resources.pool.put_back(connection, response is not None):
                await resources.finish(disconnect(unused))

    async def _run(self, operation: Operation[T], is_cleanup: bool = False) -> T:
        result: object = None
        while True:
            try:
                step = operation.throw(result) if isinstance(result, Exception) else operation.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            try:
                if isinstance(step, Attempt):
                    result = ClosedError() if self._is_closed and not is_cleanup else await self._send(step)
                else:
                    result = None
                    await asyncio.sleep(step)
            except httpx.TransportError as error:
                result = error
