"""What only the Python client can get wrong. languages.py runs this against real nodes."""

import asyncio
import os
import socket
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

from balancer import Balancer
from cluster import until
from kvasir_client import AsyncClient, Client, ClosedError, LockLostError, UnavailableError

BUCKET, other = "python-only", Client.from_env()


class Blocking(unittest.TestCase):
    def test_arguments_are_not_converted(self):
        for options in [{"ttl": -1}, {"ttl": True}, {"ttl": "5"}, {"ttl": float("nan")}, {"if_absent": "false"}]:
            self.assertRaises((TypeError, ValueError), other.put, BUCKET, "never", "v", **options)
        self.assertRaises(TypeError, list, other.keys(BUCKET, 0))
        self.assertRaises(TypeError, other.batch, [{"op": "put", "bucket": BUCKET, "key": "never", "value": 3}])
        with Client.from_env(token=None, ca=None, timeout=200, attempt_timeout=100) as client:
            with client.lock(BUCKET, "patient", timeout=None):
                self.assertIsNone(client.get(BUCKET, "never").value)

    def test_a_proxy_is_named(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            with patch.dict(os.environ, https_proxy=f"http://127.0.0.1:{closed.getsockname()[1]}", no_proxy=""):
                self.assertRaisesRegex(UnavailableError, "HTTPS_PROXY", Client.from_env(timeout=0.5).get, BUCKET, "k")

    def test_watches_cost_reads_no_connection_and_end_with_the_client(self):
        balancer = Balancer(os.environ["KVASIR_URL"].split(","))
        with patch.dict(os.environ, KVASIR_URL=balancer.url), ThreadPoolExecutor(25) as pool:
            with Client.from_env() as client:
                watches = [pool.submit(list, client.watch(BUCKET, "quiet")) for _ in range(25)]
                until(lambda: balancer.connections >= 25)
                for _ in range(50):
                    client.get(BUCKET, "k")
                self.assertLess(balancer.connections, 30)
            self.assertEqual([len(watch.result(5)) for watch in watches], [1] * 25)

    def test_close_reports_the_loss_of_a_lock_and_its_block_releases_it(self):
        client, calls = Client.from_env(), []
        with self.assertRaises(LockLostError), client.lock(BUCKET, "closed", on_lost=lambda: calls.append(time.sleep(0.5))):
            client.close()
            self.assertIsNotNone(other.lock_holder(BUCKET, "closed"))
        self.assertIsNone(other.lock_holder(BUCKET, "closed"))
        self.assertRaises(ClosedError, next, client.watch(BUCKET, "closed"))
        self.assertEqual(len(calls), 1)

    def test_a_forked_child_leaves_the_lock_alone(self):
        child = None
        try:
            with other.lock(BUCKET, "forked", name="parent"):
                if child := os.fork():
                    os.waitpid(child, 0)
                    self.assertEqual(other.lock_holder(BUCKET, "forked"), "parent")
        finally:
            if child == 0:
                other.close()
                os._exit(0)


class Asyncio(unittest.TestCase):
    def test_a_client_outlives_its_event_loop(self):
        client = AsyncClient.from_env()
        for key in "abc":
            asyncio.run(client.put(BUCKET, key, "v", if_absent=True))
        asyncio.run(client.close())

    def test_close_ends_a_watch_and_lets_on_lost_finish(self):
        client, calls = AsyncClient.from_env(), []

        async def on_lost():
            calls.append(await asyncio.sleep(0.5))

        async def main():
            await anext(watch := client.watch(BUCKET, "quiet"))
            waiting = asyncio.ensure_future(anext(watch, "ended"))
            async with client.lock(BUCKET, "async", name="me", on_lost=on_lost):
                await client.close()
                self.assertEqual((await asyncio.wait_for(waiting, 5), other.lock_holder(BUCKET, "async")), ("ended", "me"))

        self.assertRaises(LockLostError, asyncio.run, main())
        self.assertEqual((len(calls), other.lock_holder(BUCKET, "async")), (1, None))

    def test_cancelling_at_any_moment_leaves_no_lock(self):
        async def main(delay):
            async def hold():
                async with client.lock(BUCKET, "cancelled", ttl=600):
                    pass

            async with AsyncClient.from_env() as client:
                task = asyncio.create_task(hold())
                await asyncio.sleep(delay)
                while task.cancel():
                    await asyncio.sleep(0)
            return task.cancelled()

        delay = 0.002
        while asyncio.run(main(delay := delay * 1.1)):
            self.assertIsNone(other.lock_holder(BUCKET, "cancelled"))


unittest.main(warnings="ignore")
