"""Contenders for a `Lock` of redis-py. See tests/redis/locks.py for the arguments and the output."""

import itertools
import json
import os
import sys
import threading
import time
import traceback

import redis
from redis.backoff import NoBackoff
from redis.exceptions import LockNotOwnedError, TryAgainError
from redis.retry import Retry

printing = threading.Lock()


def now():
    return time.monotonic() * 1000


def attempt(action):
    """Returns None after an error that a dead node can cause."""
    try:
        return action()
    except (redis.ConnectionError, redis.TimeoutError, TryAgainError):
        return None
    except redis.ResponseError as error:
        if not str(error).startswith(("TRYAGAIN", "UNKNOWN")):
            raise
        return None


def contend(port, ttl, holds):
    client = redis.Redis(host="127.0.0.1", port=port, socket_timeout=5, retry=Retry(NoBackoff(), 0))
    while True:
        time.sleep(0.02)
        lock = client.lock("lock:redis-py", timeout=ttl / 1000, blocking=False)
        sent = now()
        if not attempt(lock.acquire):
            continue
        acquired = now()
        time.sleep(next(holds) / 1000)
        releasing, lost = now(), None
        try:
            attempt(lock.release)
        except LockNotOwnedError:
            lost = now()
        with printing:
            print(json.dumps(dict(port=port, sent=sent, acquired=acquired, releasing=releasing, lost=lost)), flush=True)


def fail(thread):
    traceback.print_exception(thread.exc_value)
    os._exit(1)


def main(ttl, holds, ports):
    threading.excepthook = fail
    holds = itertools.cycle(holds)
    for port in ports:
        threading.Thread(target=contend, args=(port, ttl, holds), daemon=True).start()
    sys.stdin.read()
    with printing:
        os._exit(0)


if __name__ == "__main__":
    main(*map(json.loads, sys.argv[1:]))
