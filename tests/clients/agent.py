"""Runs the requests of scenarios.py with the Python client: one JSON line in, one out. With `async`, uses AsyncClient."""

import asyncio
import inspect
import json
import sys
import threading
import time
from contextlib import AsyncExitStack

import kvasir_client


def text(data):
    return data.decode("latin-1")


def entry_json(entry):
    values = sorted(text(sibling.data) for sibling in entry.siblings)
    expires_ms = entry.expires and round(entry.expires.timestamp() * 1000)
    return {"values": values, "context": entry.context, "etag": entry.etag, "expires_ms": expires_ms}


def error_json(error):
    return {"error": type(error).__name__, "code": error.code, "may_be_stored": error.may_be_stored}


def union(siblings):
    return " ".join(sorted({word for sibling in siblings for word in sibling.decode().split()}))


def to_bytes(fields):
    return {name: value.encode("latin-1") if name in ("key", "value", "prefix") else value for name, value in fields.items()}


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def iterate(items):
    if inspect.isasyncgen(items):
        async for item in items:
            yield item
    else:
        for item in items:
            yield item


async def hold(client, bucket, key, seconds, **options):
    """Reports when it got the lock, and the last moment at which it still had it."""
    lost, span = [], {}
    manager = client.lock(bucket, text(key), on_lost=lambda: lost.append(True), **options)
    try:
        async with AsyncExitStack() as stack:
            is_async = isinstance(client, kvasir_client.AsyncClient)
            lock = await stack.enter_async_context(manager) if is_async else stack.enter_context(manager)
            span["start"] = span["end"] = time.time()
            span["fence"] = lock.fence
            while (now := time.time()) < span["start"] + seconds and not lost:
                span["end"] = now if lock.held else span["end"]
                await asyncio.sleep(0.01)
    except kvasir_client.LockLostError:
        span["lost"] = bool(lost)
    return span


async def hold_or_cancel(client, cancel_after, **fields):
    if isinstance(client, kvasir_client.Client):
        fields["cancel"] = threading.Event()
        threading.Timer(cancel_after, fields["cancel"].set).start()
    try:
        return await asyncio.wait_for(hold(client, **fields), cancel_after)
    except (TimeoutError, kvasir_client.LockError):
        return {"cancelled": True}


async def add_one(client, fields):
    await done(await asyncio.to_thread(client.update, change=lambda old: str(int(old or 0) + 1), **fields))


async def perform(client, op, fields):
    match op:
        case "get":
            return entry_json(await done(client.get(**fields)))
        case "put" | "delete":
            return vars(await done(getattr(client, op)(**fields)))
        case "append":
            word, merge = fields.pop("word").encode(), union if fields.pop("merge") else None
            return {"value": text(await done(client.update(change=lambda old: union([old or b"", word]), merge=merge, **fields)))}
        case "batch":
            del fields["bucket"]
            results = await done(client.batch(map(to_bytes, fields.pop("items")), **fields))
            return {"results": [error_json(one.error) if one.error else entry_json(one.entry) for one in results]}
        case "keys":
            return {"keys": sorted([text(key) async for key in iterate(client.keys(**fields))])}
        case "watch":
            last, seen = fields.pop("until"), []
            async for entry in iterate(client.watch(**fields)):
                seen.append(entry_json(entry)["values"])
                if last in seen[-1]:
                    return {"seen": seen}
        case "entries":
            return {text(key): entry_json(entry) async for key, entry in iterate(client.entries(**fields))}
        case "add":
            await asyncio.gather(*(add_one(client, fields) for _ in range(fields.pop("times", 1))))
            return {}
        case "holder":
            return {"name": await done(client.lock_holder(**fields))}
        case "hold":
            return await (hold_or_cancel if "cancel_after" in fields else hold)(client, **fields)


async def main():
    client = (kvasir_client.AsyncClient if "async" in sys.argv else kvasir_client.Client).from_env()
    for line in sys.stdin:
        fields = to_bytes(json.loads(line))
        try:
            result = await perform(client, fields.pop("op"), fields)
        except kvasir_client.KvasirError as error:
            result = error_json(error)
        except ValueError as error:
            result = error_json(kvasir_client.KvasirError(str(error)))
        print(json.dumps(result), flush=True)
    await done(client.close())


asyncio.run(main())
