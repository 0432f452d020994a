"""Blocking pops on five real nodes deliver each item exactly once: when timeouts race with pushes, through a rolling restart,
and when owners are killed. Argument: the program.
"""

import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import redis
from cluster import PATIENCE, Cluster
from redis.backoff import NoBackoff
from redis.retry import Retry

PORT, NODES, RACERS, TIMEOUTS = 18600, 5, 5, 1000
KEYS = [f"queue{number}" for number in range(6)]


def client(node):
    return redis.Redis("127.0.0.1", PORT + 300 + node, socket_timeout=PATIENCE, retry=Retry(NoBackoff(), 0))


def race(node):
    """Returns how many pops won. The timeout adapts, so that it stays as long as a push takes."""
    key, consumer, producer = f"race{node}", client(node), client((node + 1) % NODES)
    seconds, outcomes = 0.01, Counter()
    with ThreadPoolExecutor(1) as pool:
        while outcomes["timeout"] < TIMEOUTS // RACERS:
            item, pop = b"%d" % outcomes.total(), pool.submit(consumer.blpop, key, seconds)
            time.sleep(0.005)
            producer.rpush(key, item)
            found = [*(pop.result() or [])[1:], *(producer.lpop(key, 9) or [])]
            assert found == [item], (key, item, found)
            outcomes["item" if pop.result() else "timeout"] += 1
            seconds *= 0.9 if pop.result() else 1.1
    return outcomes["item"]


@contextmanager
def traffic(name, nodes):
    """Pushes and pops through these nodes during the body. A client whose connection ends goes to another."""
    stop, pushed, unknown, popped = threading.Event(), [], [], []

    def produce(number):
        clients = [client(node) for node in nodes]
        while not stop.wait(0.01):
            items = [os.urandom(8) for _ in range(number)]
            try:
                random.choice(clients).lpush(random.choice(KEYS), *items)
                pushed.extend(items)
            except redis.RedisError:
                unknown.extend(items)

    def consume(number):
        while not stop.is_set():
            with suppress(redis.ConnectionError), client(random.choice(nodes)) as connection:
                for _ in range(50):
                    try:
                        popped.extend((connection.brpop(random.sample(KEYS, 1 + number % 3), 0.05) or [])[1:])
                    except redis.exceptions.TryAgainError:
                        time.sleep(0.05)

    with ThreadPoolExecutor(22) as pool:
        threads = [pool.submit(produce, number) for number in (1, 3)] + [pool.submit(consume, number) for number in range(20)]
        try:
            yield
        finally:
            stop.set()
    for thread in threads:
        thread.result()
    found = Counter(popped + [item for key in KEYS for item in client(nodes[0]).rpop(key, 10**6) or []])
    assert len(popped) > 100, f"{name}: only {len(popped)} pops"
    assert max(found.values()) == 1, f"{name}: an item was delivered twice"
    assert set(found) - set(unknown) == set(pushed), f"{name}: {len(set(pushed) - set(found))} items were lost"
    print(f"{name}: {len(popped):,} items were popped, and none was lost or doubled")


def run(cluster):
    for node in range(NODES):
        client(node).llen(KEYS[0])
    with ThreadPoolExecutor(RACERS) as pool:
        won = sum(pool.map(race, range(RACERS)))
    assert won > TIMEOUTS // 2, f"only {won} pops beat their timeouts, which is no race"
    print(f"{TIMEOUTS:,} timeouts and {won:,} pops raced with pushes, and lost nothing")

    with traffic("rolling restart", range(NODES)):
        for node in range(NODES):
            time.sleep(2)
            os.kill(client(node).info("server")["process_id"], signal.SIGTERM)
            cluster.expect(" exited with ")
            cluster.order(f"start {node}", "is ready")
    with traffic("killed owners", [0, 1]):
        for node in range(2, NODES):
            time.sleep(2)
            cluster.order(f"kill {node}", "was killed")
            time.sleep(1)
            cluster.order(f"start {node}", "is ready")


if __name__ == "__main__":
    with Cluster(sys.argv[1], NODES, PORT, "--set", "workers.count=2") as cluster:
        run(cluster)
