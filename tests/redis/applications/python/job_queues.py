"""The applications of ../jobs.py for the job queues of Python. Argument: `push` or `work`."""

import asyncio
import logging
import os
import sys
import threading
from datetime import timedelta
from pathlib import Path

LIBRARY, LOG, URL = (os.environ[name] for name in ("JOB_LIBRARY", "JOB_LOG", "REDIS_URL"))


def record(number):
    with open(LOG, "a") as log:
        log.write(f"{number}\n")
    if number % 20 == 0 and not (marker := Path(f"{LOG}.failed.{number}")).exists():
        marker.touch()
        raise RuntimeError("planned failure")


def jobs():
    """Returns the number of each job, and its delay in seconds or None."""
    return [(number, 2 if number % 10 == 5 else None) for number in map(int, Path(os.environ["JOB_NUMBERS"]).read_text().split())]


def huey(is_worker):
    from huey import PriorityRedisHuey, RedisHuey

    queue = (PriorityRedisHuey if LIBRARY == "huey-priority" else RedisHuey)(url=URL, acks=LIBRARY == "huey-acks")
    task = queue.task(retries=1, retry_delay=1)(record)
    if is_worker:
        return queue.create_consumer(workers=5).run()
    for number, delay in jobs():
        task.schedule((number,), delay=delay) if delay else task(number)


def dramatiq(is_worker):
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker

    # By default, one command in a thousand also looks for the messages of dead workers.
    broker = RedisBroker(url=URL, maintenance_chance=100_000)
    task = actor(record, broker=broker, max_retries=1, min_backoff=1000, max_backoff=1000)
    if is_worker:
        Worker(broker, worker_threads=5).start()
        threading.Event().wait()
    for number, delay in jobs():
        task.send_with_options(args=(number,), delay=delay and delay * 1000)


def arq(is_worker):
    from arq import Retry, Worker, create_pool, func
    from arq.connections import RedisSettings

    async def recorded(_context, number):
        try:
            record(number)
        except RuntimeError:
            raise Retry(defer=1) from None

    async def main():
        pool = await create_pool(RedisSettings.from_dsn(URL))
        if is_worker:
            return await Worker([func(recorded, name="recorded")], redis_pool=pool, max_jobs=5, poll_delay=0.05).async_run()
        for number, delay in jobs():
            await pool.enqueue_job("recorded", number, _defer_by=delay)

    asyncio.run(main())


def celery(is_worker):
    from celery import Celery

    app = Celery(broker=URL)
    task = app.task(name="record", autoretry_for=[RuntimeError], default_retry_delay=1, acks_late=True)(record)
    if is_worker:
        worker = app.Worker(hostname=f"worker{os.getpid()}", concurrency=5, quiet=True)
        worker.start()
        sys.exit(worker.exitcode)
    for number, delay in jobs():
        task.apply_async((number,), countdown=delay)


def rq(is_worker):
    import redis
    from rq import Queue, Retry, SimpleWorker

    if is_worker:
        # A worker of RQ runs one job at a time.
        any(os.fork() == 0 for _ in range(4))
        return SimpleWorker(["default"], connection=redis.from_url(URL)).work(with_scheduler=True, logging_level="WARNING")
    queue, options = Queue(connection=redis.from_url(URL)), {"retry": Retry(1, interval=1)}
    for number, delay in jobs():
        if delay:
            queue.enqueue_in(timedelta(seconds=delay), "job_queues.record", number, **options)
        else:
            queue.enqueue("job_queues.record", number, **options)


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    globals()[LIBRARY.split("-")[0]](sys.argv[1] == "work")
