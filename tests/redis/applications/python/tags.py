"""cashews invalidates a tag with more entries than fit into one set by default. Arguments: the ports."""

import asyncio
import sys

from cashews import Cache

NAMES = [f"page:{number:03000}" for number in range(6000)]


async def main(ports):
    writer, reader = Cache(), Cache()
    for cache, port in zip((writer, reader), ports, strict=False):
        cache.setup(f"redis://127.0.0.1:{port}", socket_timeout=10)
    for start in range(0, len(NAMES), 8):
        await asyncio.gather(*(writer.set(name, "old", expire=600, tags=["shop"]) for name in NAMES[start : start + 8]))
    assert await reader.get(NAMES[0]) == "old"
    await writer.delete_tags("shop")
    # One command with all names would be refused, which cashews hides too.
    pages = [await reader.get_many(*NAMES[start : start + 500]) for start in range(0, len(NAMES), 500)]
    stale = sum(value is not None for page in pages for value in page)
    assert not stale, f"{stale} entries are still served"


asyncio.run(main(sys.argv[1:]))
