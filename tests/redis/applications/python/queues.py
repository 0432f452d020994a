"""Libraries that pass work or messages from a client on one node to one on another. Arguments: a function, the ports."""

import asyncio
import sys
import time

import redis


def celery(brokers, backends):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    def application(broker, backend):
        app = Celery(broker=broker, backend=backend)

        @app.task(name="invert", shared=False)
        def invert(number, seconds):
            time.sleep(seconds)
            return 1 / number

        return app

    client, worker = map(application, brokers, backends)
    # A slow task ends while the client waits, so its result must be published. Quick ones race with the subscription.
    slow = client.send_task("invert", (4, 0.5))
    with start_worker(worker, perform_ping_check=False, loglevel="CRITICAL"):
        assert slow.get(timeout=20) == 0.25
        quick = [client.send_task("invert", (number, 0)) for number in range(20)]
        assert isinstance(quick[0].get(timeout=20, propagate=False), ZeroDivisionError)
        assert [result.get(timeout=20) for result in quick[1:]] == [1 / number for number in range(1, 20)]
    slow.forget()
    assert worker.AsyncResult(slow.id).state == "PENDING", "a result survived forget()"


def celery_results(urls):
    celery(["memory://"] * 2, urls)


def celery_broker(urls):
    celery(urls[:2], ["cache+memory://"] * 2)


def rq(urls):
    from rq import Queue, SimpleWorker

    job = Queue(connection=redis.from_url(urls[0])).enqueue("math.sqrt", 49)
    SimpleWorker(["default"], connection=redis.from_url(urls[1])).work(burst=True)
    assert job.return_value() == 7


def channels(urls):
    from channels_redis.core import RedisChannelLayer

    async def chat(first, second):
        channel = await first.new_channel()
        await first.group_add("room", channel)
        await second.group_send("room", {"type": "hello"})
        assert await first.receive(channel) == {"type": "hello"}

    asyncio.run(chat(*(RedisChannelLayer(hosts=[url]) for url in urls[:2])))


def redis_lock(urls):
    from redis_lock import Lock

    first, second = (Lock(redis.from_url(url), "report") for url in urls[:2])
    with first:
        assert not second.acquire(blocking=False), "two holders"
    assert second.acquire(blocking=False), "the lock was not released"


globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
