"""Libraries that pass work or messages from a client on one node to one on another. Arguments: a function, the ports."""

import asyncio
import multiprocessing.connection
import sys
import time
from contextlib import contextmanager

import redis


@contextmanager
def accepted(step):
    """The page says that this step succeeds, so its error must not pass for the one that the page quotes."""
    try:
        yield
    except Exception as error:
        raise AssertionError(f"{step} failed") from error


def celery_results(urls):
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    def application(backend):
        app = Celery(broker="memory://", backend=backend)

        @app.task(name="invert", shared=False)
        def invert(number, seconds):
            time.sleep(seconds)
            return 1 / number

        return app

    client, worker = map(application, urls[:2])
    # A slow task ends while the client waits, so its result must be published. Quick ones race with the subscription.
    slow = client.send_task("invert", (4, 0.5))
    with start_worker(worker, perform_ping_check=False, loglevel="CRITICAL"):
        assert slow.get(timeout=20) == 0.25
        quick = [client.send_task("invert", (number, 0)) for number in range(20)]
        assert isinstance(quick[0].get(timeout=20, propagate=False), ZeroDivisionError)
        assert [result.get(timeout=20) for result in quick[1:]] == [1 / number for number in range(1, 20)]
    slow.forget()
    assert worker.AsyncResult(slow.id).state == "PENDING", "a result survived forget()"


def celery_broker(urls):
    from celery import Celery

    def work():
        app = Celery(broker=urls[1])

        @app.task(name="double")
        def double(number):
            sender.send(number * 2)

        worker = app.Worker(pool="solo")
        worker.start()
        sys.exit(worker.exitcode)

    with accepted("sending a task"):
        Celery(broker=urls[0]).send_task("double", (21,))
    results, sender = multiprocessing.Pipe()
    worker = multiprocessing.get_context("fork").Process(target=work, daemon=True)
    worker.start()
    if results not in multiprocessing.connection.wait([results, worker.sentinel]):
        worker.join()
        assert worker.exitcode and redis.from_url(urls[2]).llen("celery") == 1, "the worker did not fail at its start"
        sys.exit("the worker ended")
    worker.kill()
    assert results.recv() == 42


def celery_restore(urls):
    """A worker that stops gives back the tasks that it has fetched ahead."""
    from celery import Celery

    client, app = redis.from_url(urls[2]), Celery(broker=urls[1])

    @app.task(name="later")
    def later():
        pass

    Celery(broker=urls[0]).send_task("later", countdown=600)
    worker = multiprocessing.get_context("fork").Process(target=lambda: app.Worker(pool="solo").start(), daemon=True)
    worker.start()
    while worker.is_alive() and not client.hlen("unacked"):
        time.sleep(0.1)
    time.sleep(1)
    if not worker.is_alive():
        sys.exit("the worker ended by itself")
    worker.terminate()
    worker.join()
    assert client.llen("celery") == 1, "the task did not return to its queue"


def huey_acks(urls):
    from huey import RedisHuey

    producer, consumer = (RedisHuey(url=url, acks=True).storage for url in urls[:2])
    with accepted("enqueueing"):
        producer.enqueue(b"job")
    try:
        assert consumer.reserve()[0] == b"job"
    except redis.ResponseError:
        assert producer.queue_size() == 1, "the worker failed after it took the job"
        raise


def rq(urls):
    from rq import Queue, SimpleWorker

    queue = Queue(connection=redis.from_url(urls[0]))
    with accepted("enqueueing"):
        job = queue.enqueue("math.sqrt", 49)
    try:
        # This worker needs no blocking pop and no move, so it is the one that could take a job and then fail.
        SimpleWorker(["default", "other"], connection=redis.from_url(urls[1])).work(burst=True)
    except Exception:
        assert queue.job_ids == [job.id], "the worker failed after it took the job"
        raise
    assert job.get_status() == "finished" and job.return_value() == 7


def channels(urls):
    from channels_redis.core import RedisChannelLayer

    async def chat(first, second):
        with accepted("sending"):
            channel = await first.new_channel()
            await first.group_add("room", channel)
            await second.send(channel, {"type": "one"})
            await second.group_send("room", {"type": "all"})
        assert [await first.receive(channel) for _ in range(2)] == [{"type": "one"}, {"type": "all"}]

    asyncio.run(chat(*(RedisChannelLayer(hosts=[url]) for url in urls[:2])))


def redis_lock(urls):
    from redis_lock import Lock

    first, second = (Lock(redis.from_url(url), "report") for url in urls[:2])
    with accepted("acquiring"):
        assert first.acquire() and not second.acquire(blocking=False), "not exactly one holder"
    try:
        first.release()
    except redis.ResponseError:
        assert second.locked(), "a release that failed took effect"
        raise
    assert second.acquire(blocking=False), "the lock was not released"


globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
