"""TCP proxies that delay or cut the links between servers, without root."""

import asyncio
import contextlib
import re
from functools import partial

from harness import HOST

# All connections come from one address, but a member of etcd names its own port in its requests.
CALLER = re.compile(rb"X-PeerURLs: http://[\d.]+:(\d+)", re.IGNORECASE)


class Network:
    """Servers are known by the ports of their proxies."""

    def __init__(self):
        self.delay, self.isolated, self.healed = 0, None, asyncio.Event()
        self.listeners, self.links = [], set()

    async def add_proxy(self, port, target):
        self.listeners.append(await asyncio.start_server(partial(self.link, port, target), HOST, port))

    def isolate(self, port):
        """Holds back all data to and from a server. As with lost packets, nobody gets an error."""
        self.isolated = port
        self.healed.clear()

    def heal(self):
        self.isolated = None
        self.healed.set()

    def close(self):
        for listener in self.listeners:
            listener.close()
        for link in self.links:
            link.cancel()

    async def link(self, port, target, reader, writer):
        self.links.add(asyncio.current_task())
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            target_reader, target_writer = await asyncio.open_connection(HOST, target)
            with contextlib.closing(target_writer):
                ends = {port}
                await asyncio.gather(self.relay(reader, target_writer, ends), self.relay(target_reader, writer, ends))

    async def relay(self, reader, writer, ends):
        def forward(data):
            if not writer.is_closing():
                writer.write(data)

        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                ends.update(map(int, CALLER.findall(data)))
                if self.isolated in ends:
                    await self.healed.wait()
                if self.delay:
                    loop.call_later(self.delay, forward, data)
                else:
                    forward(data)
        if self.isolated in ends:
            await self.healed.wait()
        loop.call_later(self.delay, writer.close)
