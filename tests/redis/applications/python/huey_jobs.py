"""The huey application of ../jobs.py."""

import os

from huey import PriorityRedisHuey, RedisHuey

huey = (PriorityRedisHuey if os.environ["JOB_LIBRARY"] == "huey-priority" else RedisHuey)(url=os.environ["REDIS_URL"])


@huey.task(retries=1, retry_delay=1)
def recorded(number):
    with open(os.environ["JOB_LOG"], "a") as log:
        log.write(f"{number}\n")
    if number % 20 == 0:
        raise RuntimeError("planned failure")


def push(count):
    for number in range(count):
        if number % 10 == 5:
            recorded.schedule((number,), delay=2)
        else:
            recorded(number)
