"""Libraries that pass work or messages from a client on one node to one on another. Arguments: a function, the ports."""

import asyncio
import multiprocessing
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import redis

# As in ../run.py.
STRANDED = "accepted work was never done"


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


@contextmanager
def celery_worker(url, **options):
    """Yields the process of a worker that runs one task at a time."""

    def work():
        worker = celery_application(url, **options).Worker(pool="solo", quiet=True, without_mingle=True)
        worker.start()
        sys.exit(worker.exitcode)

    process = multiprocessing.get_context("fork").Process(target=work)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()


def celery_application(url, backend=None, **transport):
    from celery import Celery

    app = Celery(broker=url, backend=backend, broker_transport_options=transport)

    @app.task(name="double", shared=False)
    def double(number):
        return number * 2

    @app.task(name="total", shared=False)
    def total(numbers):
        return sum(numbers)

    @app.task(name="note", shared=False)
    def note(name):
        redis.from_url(url).rpush("ran", name)

    return app


def wait_for(is_done, workers, otherwise):
    deadline = time.monotonic() + 60
    while not is_done():
        if is_late := time.monotonic() >= deadline:
            # This only tells the two failures apart. A worker of RQ that has quit can stay alive for 60 s, if its
            # subscriber thread begins another wait before it is told to stop.
            for worker in workers:
                worker.join(15)
        if not all(worker.is_alive() for worker in workers):
            sys.exit(f"a worker ended, and {STRANDED}")
        assert not is_late, otherwise
        time.sleep(0.1)


def celery_chords(urls):
    """Two workers count the finished parts of each chord, and the last part starts the callback."""
    from celery import chord

    with celery_worker(urls[1], backend=urls[1]) as first, celery_worker(urls[2], backend=urls[2]) as second:
        app = celery_application(urls[0], backend=urls[0])
        with accepted("sending chords"):
            parts = [[app.signature("double", (number,)) for number in range(size)] for size in range(1, 11)]
            results = [chord(header, app=app)(app.signature("total")) for header in parts]
        wait_for(lambda: all(result.ready() for result in results), [first, second], "a callback did not run")
        assert (totals := [result.get() for result in results]) == [size * (size - 1) for size in range(1, 11)], totals


def celery_restore(urls):
    """The tasks that a worker has fetched ahead run once on another, after it was stopped and after it was killed."""
    client = redis.from_url(urls[2])
    with accepted("sending tasks"):
        for name in range(10):
            celery_application(urls[0]).send_task("note", (name,), countdown=600)
    with celery_worker(urls[1]) as stopped:
        wait_for(lambda: client.hlen("unacked") == 10, [stopped], "the worker did not fetch the tasks")
        time.sleep(1)
        stopped.terminate()
        stopped.join()
    assert (client.llen("celery"), client.hlen("unacked")) == (10, 0), "the tasks did not return to their queue"

    client.delete("celery")
    with celery_worker(urls[1]) as killed:
        wait_for(lambda: client.pubsub_numpat(), [killed], "the worker did not start")
        for name in range(10):
            celery_application(urls[0]).send_task("note", (name,), countdown=4)
        wait_for(lambda: client.hlen("unacked") == 10, [killed], "the worker did not fetch the tasks")
    assert not client.exists("ran"), "the tasks ran before they were due"
    time.sleep(4)
    with celery_worker(urls[2], visibility_timeout=3) as successor:
        wait_for(lambda: client.llen("ran") >= 10 and not client.exists("unacked"), [successor], "the tasks were not restored")
    assert (ran := sorted(map(int, client.lrange("ran", 0, -1)))) == list(range(10)), ran


def channels(urls):
    from channels_redis.core import RedisChannelLayer

    async def chat(first, second):
        with accepted("sending"):
            channel = await first.new_channel()
            await first.group_add("room", channel)
            await second.send(channel, {"type": "one"})
            await second.group_send("room", {"type": "all"})
        try:
            assert [await first.receive(channel) for _ in range(2)] == [{"type": "one"}, {"type": "all"}]
        except redis.ResponseError as error:
            sys.exit(f"{STRANDED}: {error}")
        # With members in two processes, one script writes to a key of each.
        other = await second.new_channel()
        await second.group_add("room", other)
        received = asyncio.gather(first.receive(channel), second.receive(other))
        await first.group_send("room", {"type": "both"})
        assert await received == [{"type": "both"}] * 2

    asyncio.run(chat(*(RedisChannelLayer(hosts=[url]) for url in urls[:2])))


def redis_lock(urls):
    from redis_lock import Lock

    first, second = (Lock(redis.from_url(url), "report") for url in urls[:2])
    with accepted("acquiring"):
        assert first.acquire() and not second.acquire(blocking=False), "not exactly one holder"
    # The release wakes this waiter through a list.
    waiter = ThreadPoolExecutor(1).submit(second.acquire, timeout=3)
    time.sleep(0.3)
    try:
        first.release()
    except redis.ResponseError:
        assert second.locked(), "a release that failed took effect"
        raise
    assert waiter.result(), "the lock did not pass to the waiter"


if __name__ == "__main__":
    globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
