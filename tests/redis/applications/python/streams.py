"""Libraries that keep results or tasks in streams, with their workers on other nodes. Arguments: a function, the ports."""

import asyncio
import multiprocessing
import sys
import time
from contextlib import contextmanager

import redis
from queues import accepted, wait_for


@contextmanager
def process(function, *arguments):
    child = multiprocessing.get_context("fork").Process(target=function, args=arguments)
    child.start()
    try:
        yield child
    finally:
        child.kill()
        child.join()


def invert(number, seconds=0):
    time.sleep(seconds)
    return 1 / number


def count_runs(failures=0):
    from rq import get_current_job

    job = get_current_job()
    if (runs := job.connection.incr(f"runs:{job.id}")) <= failures:
        raise RuntimeError("planned failure")
    return runs


def add_dependencies():
    from rq import get_current_job

    return sum(job.return_value() for job in get_current_job().fetch_dependencies())


def rq_results(urls):
    """The results of a job are a stream, which keeps the last ten."""
    from rq import Queue, Repeat, Retry, Worker
    from rq.results import Result

    def work(url):
        Worker(["default"], connection=redis.from_url(url)).work(logging_level="ERROR")

    def wait_until(status, *jobs):
        wait_for(lambda: all(job.get_status() == status for job in jobs), [first, second], f"a job is not {status}")

    # The default timeout of the client is shorter than that of `latest_result`.
    queue = Queue(connection=redis.from_url(urls[0], socket_timeout=60))
    with accepted("enqueueing"):
        parts = [queue.enqueue("streams.invert", number) for number in (1, 2, 4)]
    with process(work, urls[1]) as first, process(work, urls[2]) as second:
        wait_until("finished", *parts)
        assert (values := [job.return_value() for job in parts]) == [1, 0.5, 0.25], values

        slow = queue.enqueue("streams.invert", 8, 3)
        total = queue.enqueue("streams.add_dependencies", depends_on=[*parts, slow])
        assert slow.latest_result(timeout=1) is None, "a job had a result before its end"
        assert (result := slow.latest_result(timeout=30)) and result.return_value == 0.125, result
        assert (result := total.latest_result(timeout=30)) and result.return_value == 1.875, result

        retried, failed = (queue.enqueue("streams.count_runs", 2, retry=Retry(retries)) for retries in (5, 1))
        wait_until("finished", retried)
        wait_until("failed", failed)
        assert retried.return_value() == 3, retried.results()
        assert "planned failure" in failed.latest_result().exc_string, failed.results()
        assert queue.failed_job_registry.get_job_ids() == [failed.id]
        failed.requeue()
        wait_until("finished", failed)
        assert [result.type for result in failed.results()] == [Result.Type.SUCCESSFUL, Result.Type.FAILED], failed.results()

        repeated = queue.enqueue("streams.count_runs", repeat=Repeat(times=14))
        wait_for(lambda: repeated.return_value(refresh=True) == 15, [first, second], "a job was not repeated")
        values = [result.return_value for result in repeated.results()]
        assert len(values) >= 10 and values == list(range(15, 15 - len(values), -1)), values

        brief = queue.enqueue("streams.invert", 1, result_ttl=2)
        assert brief.latest_result(timeout=30), "a job has no result"
        time.sleep(3)
        assert brief.latest_result() is None, "a result outlived its TTL"


def taskiq_broker(url, **options):
    from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

    broker = RedisStreamBroker(url, xread_count=5, **options).with_result_backend(RedisAsyncResultBackend(url))

    @broker.task("double")
    async def double(number):
        async with redis.asyncio.from_url(url) as client:
            if await client.exists("hold"):
                await asyncio.Event().wait()
            await client.rpush("ran", number)
        return number * 2

    return broker, double


def taskiq(urls):
    """Each task runs on one worker of a consumer group. Those of a killed worker stay pending, until another claims them."""
    from taskiq.api import run_receiver_task

    def work(url, idle_timeout=600_000):
        asyncio.run(run_receiver_task(taskiq_broker(url, idle_timeout=idle_timeout)[0], run_startup=True))

    def pending():
        return client.xpending("taskiq", "taskiq")["pending"]

    def send(numbers):
        return [runner.run(double.kiq(number)) for number in numbers]

    client, (broker, double) = redis.from_url(urls[0]), taskiq_broker(urls[0])
    with asyncio.Runner() as runner:
        runner.run(broker.startup())
        tasks = send(range(100))
        with process(work, urls[1]) as first, process(work, urls[2]) as second:
            tasks += send(range(100, 200))
            wait_for(lambda: client.llen("ran") >= 200 and not pending(), [first, second], "tasks were not acknowledged")
            client.set("hold", 1)
            tasks += send(range(200, 210))
            wait_for(lambda: pending() == 10, [first, second], "the workers did not take the tasks")
        client.delete("hold")
        time.sleep(3)
        with process(work, urls[2], 3000) as successor:
            # A worker claims tasks only after it has read a new one.
            tasks += send([210])
            wait_for(lambda: client.llen("ran") >= 211 and not pending(), [successor], "the tasks were not claimed")
        assert (ran := sorted(map(int, client.lrange("ran", 0, -1)))) == list(range(211)), ran
        assert (values := [runner.run(task.get_result()).return_value for task in tasks]) == list(range(0, 422, 2)), values
    [group] = client.xinfo_groups("taskiq")
    assert (group["entries-read"], group["lag"]) == (211, 0), group


if __name__ == "__main__":
    globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
