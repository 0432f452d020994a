"""Concurrent `cache.incr()` of django-redis over all nodes returns each number once. Arguments: the ports of the nodes.

If its script is refused, django-redis silently falls back to GET and SET, and loses increments.
"""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import caches

INCREMENTS = 400


def main(ports):
    backend = "django_redis.cache.RedisCache"
    settings.configure(CACHES={port: {"BACKEND": backend, "LOCATION": f"redis://127.0.0.1:{port}/2"} for port in ports})
    key = uuid.uuid4().hex
    caches[ports[0]].set(key, 0, timeout=600)
    with ThreadPoolExecutor(4 * len(ports)) as threads:
        numbers = set(threads.map(lambda turn: caches[ports[turn % len(ports)]].incr(key), range(INCREMENTS)))
    totals = {caches[port].get(key) for port in ports}
    exact = numbers == set(range(1, INCREMENTS + 1)) and totals == {INCREMENTS}
    assert exact, f"django-redis: {INCREMENTS} increments returned {len(numbers)} different numbers and left {totals}"
    print(f"django-redis counted {INCREMENTS} concurrent increments")


if __name__ == "__main__":
    main(sys.argv[1:])
