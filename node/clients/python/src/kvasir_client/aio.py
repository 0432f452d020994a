"""The client for programs that use asyncio."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Self, Unpack

import httpx

from . import model, operations
from .errors import LockLostError
from .failover import LIMITS, ClientOptions, Failover, Operation, T, from_environment, tls_context
from .lock import CHECK_INTERVAL, Lease, Lock
from .model import BatchItem, BatchResult, Change, Data, Entry, Merge, WriteResult


class AsyncClient:
    """Like `Client`, whose methods have the documentation."""

    def __init__(self, urls: str | Sequence[str], **options: Unpack[ClientOptions]) -> None:
        operations.check(options, set(ClientOptions.__annotations__))
        self._failover = Failover.create(urls, options)
        self._http = httpx.AsyncClient(verify=tls_context(options), limits=LIMITS)

    @classmethod
    def from_env(cls, **overrides: Unpack[ClientOptions]) -> Self:
        urls, options = from_environment(overrides)
        return cls(urls, **options)

    async def get(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> Entry:
        return await self._run(operations.get(self._failover, bucket, key, options))

    async def put(self, bucket: str, key: Data, value: Data, **options: Unpack[model.PutOptions]) -> WriteResult:
        return await self._run(operations.put(self._failover, bucket, key, value, options))

    async def delete(self, bucket: str, key: Data, **options: Unpack[model.DeleteOptions]) -> WriteResult:
        return await self._run(operations.write(self._failover, bucket, key, None, options))

    async def update(
        self, bucket: str, key: Data, change: Change, merge: Merge | None = None, **options: Unpack[model.UpdateOptions]
    ) -> bytes:
        return await self._run(operations.update(self._failover, bucket, key, change, merge, options))

    async def batch(self, items: Iterable[BatchItem], **options: Unpack[model.BatchOptions]) -> list[BatchResult]:
        return await self._run(operations.batch(self._failover, items, options))

    async def keys(self, bucket: str, prefix: Data = "", **options: Unpack[model.ReadOptions]) -> AsyncIterator[bytes]:
        cursor = None
        while True:
            keys, cursor = await self._run(operations.page(self._failover, bucket, prefix, cursor, options))
            for key in keys:
                yield key
            if cursor is None:
                return

    async def watch(self, bucket: str, key: Data, **options: Unpack[model.ReadOptions]) -> AsyncIterator[Entry]:
        entry = None
        while True:
            yield (entry := await self._run(operations.next_state(self._failover, bucket, key, entry, options)))

    @asynccontextmanager
    async def lock(
        self, bucket: str, key: str, *, ttl: float = 10, timeout: float = 30, on_lost: Callable[[], object] | None = None
    ) -> AsyncIterator[Lock]:
        lock = Lease(self._failover, bucket, key, ttl)

        async def renew() -> None:
            await asyncio.sleep(ttl / 3)
            while await self._run(lock.renew()):
                await asyncio.sleep(ttl / 3)

        async def report_loss() -> None:
            while lock.held:
                await asyncio.sleep(CHECK_INTERVAL)
            if on_lost and inspect.isawaitable(result := on_lost()):
                await result

        await self._run(lock.acquire(timeout))
        tasks = [asyncio.create_task(job()) for job in (renew, report_loss)]
        try:
            yield lock
            if not lock.held:
                raise LockLostError(f"the lock {key} was lost while it was in use")
        finally:
            for task in tasks:
                task.cancel()
            lock.end()
            await asyncio.wait(tasks)
            await self._run(lock.release())

    async def close(self) -> None:
        await self._http.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _run(self, operation: Operation[T]) -> T:
        result: object = None
        while True:
            try:
                step = operation.throw(result) if isinstance(result, Exception) else operation.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            try:
                if isinstance(step, httpx.Request):
                    result = await self._http.send(step)
                else:
                    result = None
                    await asyncio.sleep(step)
            except httpx.TransportError as error:
                result = error
