"""Runs the requests of scenarios.py with the Python client: one JSON line in, one out. With `async`, uses AsyncClient."""

import asyncio
import inspect
import json
import sys
import time
from contextlib import AsyncExitStack

import kvasir_client


def text(data):
    return data.decode("latin-1")


def entry_json(entry):
    return {"values": sorted(text(sibling.data) for sibling in entry.siblings), "context": entry.context, "etag": entry.etag}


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
            while (now := time.time()) < span["start"] + seconds and not lost:
                span["end"] = now if lock.held else span["end"]
                await asyncio.sleep(0.01)
    except kvasir_client.LockLostError:
        span["lost"] = bool(lost)
    return span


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
            results = await done(client.batch(map(to_bytes, fields["items"])))
            return {"results": [error_json(one.error) if one.error else entry_json(one.entry) for one in results]}
        case "keys":
            return {"keys": sorted([text(key) async for key in iterate(client.keys(**fields))])}
        case "watch":
            last, seen = fields.pop("until"), []
            async for entry in iterate(client.watch(**fields)):
                seen.append(entry_json(entry)["values"])
                if last in seen[-1]:
                    return {"seen": seen}
        case "hold":
            return await hold(client, **fields)


async def main():
    client = (kvasir_client.AsyncClient if "async" in sys.argv else kvasir_client.Client).from_env()
    for line in sys.stdin:
        fields = to_bytes(json.loads(line))
        try:
            result = await perform(client, fields.pop("op"), fields)
        except kvasir_client.KvasirError as error:
            result = error_json(error)
        print(json.dumps(result), flush=True)
    await done(client.close())


asyncio.run(main())
