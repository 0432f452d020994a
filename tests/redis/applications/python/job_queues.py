"""The applications of ../jobs.py for the job queues of Python. Argument: `push`, `work`, or for RQ `unfinished`."""

import asyncio
import logging
import os
import signal
import sys
import threading
import time
from datetime import timedelta
from itertools import batched
from pathlib import Path

LIBRARY, LOG, URL = (os.environ[name] for name in ("JOB_LIBRARY", "JOB_LOG", "REDIS_URL"))
SECONDS = float(os.environ["JOB_SECONDS"])
FALLBACK_PORTS = [int(port) for port in os.environ["JOB_FALLBACK_PORTS"].split()]


def is_first(number):
    """Returns true only for the first call with this number, among all workers."""
    try:
        Path(f"{LOG}.failed.{number}").touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def record(number):
    if number < 0 and is_first(number):
        # The group includes the scheduler of this worker, if it has one.
        os.killpg(0, signal.SIGKILL)
    if SECONDS:
        time.sleep(SECONDS)
    with open(LOG, "a") as log:
        log.write(f"{number}\n")
    if number % 20 == 0 and is_first(number):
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


def connect():
    """Where faults are expected, it connects to the first node that accepts, as a TCP balancer would."""
    import redis
    from redis.backoff import ConstantBackoff
    from redis.retry import Retry

    class Balanced(redis.Connection):
        def _connect(self):
            for port in FALLBACK_PORTS:
                try:
                    return super()._connect()
                except ConnectionError:
                    self.port = port
            return super()._connect()

    if not FALLBACK_PORTS:
        return redis.from_url(URL)
    return redis.from_url(URL, connection_class=Balanced, retry=Retry(ConstantBackoff(0.1), 20))


def rq(is_worker):
    from rq import Queue, SimpleWorker

    queue = Queue(connection=connect())
    if is_worker:
        logging.getLogger("rq.worker").addFilter(lambda entry: "planned failure" not in entry.getMessage())
        # By default, a worker looks for abandoned jobs every ten minutes, and waits seven for a job.
        worker = SimpleWorker([queue], connection=queue.connection, maintenance_interval=30, worker_ttl=30)
        return worker.work(with_scheduler=True, logging_level="WARNING")
    if sys.argv[1] == "unfinished":
        return print(count_unfinished(queue))
    for batch in batched(jobs(), 20, strict=False):
        push_batch(queue, batch)


def push_batch(queue, batch):
    """Where faults are expected, a transaction that failed is repeated. One that was accepted is never sent again."""
    from redis import RedisError
    from rq import Retry

    # An abandoned job returns a minute after its timeout, and that uses up a retry.
    name, timeout = "job_queues.record", 10
    # RQ schedules a retry with an interval in two requests, and loses the job if only the first succeeds.
    retry = Retry(5, interval=0 if FALLBACK_PORTS else 1)
    deadline = time.monotonic() + 60
    while True:
        try:
            with queue.connection.pipeline() as pipeline:
                due = [queue.prepare_data(name, [number], timeout=timeout, retry=retry) for number, delay in batch if not delay]
                queue.enqueue_many(due, pipeline=pipeline)
                for number, wait in [(number, timedelta(seconds=delay)) for number, delay in batch if delay]:
                    queue.enqueue_in(wait, name, number, job_timeout=timeout, retry=retry, pipeline=pipeline)
                return pipeline.execute()
        except RedisError as error:
            if not FALLBACK_PORTS or time.monotonic() > deadline:
                raise
            logging.error(error)
            time.sleep(0.1)


def count_unfinished(queue):
    """One transaction counts the jobs that are waiting, running, scheduled or failed, so it misses none that moves."""
    with queue.connection.pipeline() as pipeline:
        pipeline.llen(queue.key).llen(queue.intermediate_queue_key)
        for registry in queue.started_job_registry, queue.scheduled_job_registry, queue.failed_job_registry:
            pipeline.zcard(registry.key)
        return sum(pipeline.execute())


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    globals()[LIBRARY.split("-")[0]](sys.argv[1] == "work")
