"""Loads records as YCSB's Redis binding does: a hash each, and a ZADD to one index. The index must then survive a crash of
all nodes, a partition with writes on both sides, a join, and a restore. Arguments: the program, and the number of records.
"""

import json
import subprocess
import sys
import tempfile
import time
import urllib.request
import zlib
from concurrent.futures import ThreadPoolExecutor

import redis
from cluster import PATIENCE, Cluster

PORT, NODES, CLIENTS, PIPELINE = 18600, 5, 10, 20
INDEX = "_indices"
FIELDS = {f"field{number}": "v" * 100 for number in range(10)}


def client(node, database=0):
    return redis.Redis("127.0.0.1", PORT + 300 + node, database, decode_responses=True)


def records(numbers):
    names = (f"user{number * 0x9E3779B97F4A7C15 % 2**63}" for number in numbers)
    return {name: float(zlib.crc32(name.encode())) for name in names}


def insert(node, numbers):
    with client(node).pipeline(transaction=False) as pipeline:
        for start in range(0, len(numbers), PIPELINE):
            for name, score in records(numbers[start : start + PIPELINE]).items():
                pipeline.hset(name, mapping=FIELDS).zadd(INDEX, {name: score})
            pipeline.execute()


def eventually(what, attempt):
    deadline, failure = time.monotonic() + PATIENCE, None
    while time.monotonic() < deadline:
        try:
            if attempt():
                return
        except (redis.RedisError, OSError) as error:
            failure = error
        time.sleep(0.5)
    sys.exit(f"waited {PATIENCE} s for {what}: {failure}")


def owners():
    with urllib.request.urlopen(f"http://127.0.0.1:{PORT + 200}/v1/owners?bucket=redis-0&key={INDEX}", timeout=10) as reply:
        return {owner["node"]: (owner.get("replica") or {}).get("digest") for owner in json.load(reply)["owners"]}


def index_of(node_id, nodes):
    for node in range(nodes):
        with urllib.request.urlopen(f"http://127.0.0.1:{PORT + 200 + node}/v1/status", timeout=10) as reply:
            if json.load(reply)["answeredBy"] == node_id:
                return node


def check(step, expected, nodes, database=0):
    eventually(f"equal replicas after {step}", lambda: len(digests := set(owners().values())) == 1 and None not in digests)
    for node in nodes:
        eventually(f"the length after {step}", lambda node=node: client(node, database).zcard(INDEX) == len(expected))
    assert dict(client(nodes[-1], database).zscan_iter(INDEX, count=10_000)) == expected, step
    print(f"{time.monotonic() - BEGAN:4.0f} s: {len(expected):,} members after {step}", flush=True)


def set_level(program, level):
    words = ["bucket", "set", "redis-0", "-r", level, "-w", level, "--server", f"http://127.0.0.1:{PORT}"]
    subprocess.run([program, *words], check=True, timeout=PATIENCE, stdout=subprocess.DEVNULL)
    words = ["status", "--wait", "--admin", f"127.0.0.1:{PORT + 200}"]
    subprocess.run([program, *words], check=True, timeout=300, stdout=subprocess.DEVNULL)


def run(cluster, program, count, folder):
    nodes, expected = list(range(NODES)), records(range(count))
    for node in nodes:
        eventually("the cluster", lambda node=node: client(node).zcard(INDEX) == 0)
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda first: insert(first % NODES, range(first, count, CLIENTS)), range(CLIENTS)))
    check("the load", expected, nodes)

    for verb, reply in ("kill", "was killed"), ("start", "is ready"):
        print("\n".join(f"{verb} {node}" for node in nodes), file=cluster.child.stdin, flush=True)
        for _ in nodes:
            cluster.expect(reply)
    check("a crash of all nodes", expected, nodes)

    # Only at local levels does a minority accept writes.
    set_level(program, "local_quorum")
    lone, *others = (index_of(owner, NODES) for owner in owners())
    spare = [node for node in nodes if node != lone and node not in others]
    cluster.order(f"partition {lone},{spare[0]} | {others[0]},{others[1]},{spare[1]}", "is partitioned")
    for side, node in enumerate((lone, others[0])):
        added, removed = records(range(count + side, count + 1000, 2)), records(range(side, 200, 2))
        eventually("writes on both sides", lambda node=node: client(node).zadd(INDEX, records([count - 1])) == 0)
        for name, score in added.items():
            eventually("a write", lambda node=node, name=name, score=score: client(node).zadd(INDEX, {name: score}) <= 1)
        assert client(node).zrem(INDEX, *removed) == len(removed)
        expected = {name: score for name, score in (expected | added).items() if name not in removed}
    cluster.order("heal", "is healed")
    eventually("the merge", lambda: client(others[0]).zcard(INDEX) == client(lone).zcard(INDEX) == len(expected))
    check("a partition", expected, nodes)
    set_level(program, "quorum")

    # A join may leave the index where it is, so an owner leaves as well.
    cluster.order("add", "is ready", patience=300)
    check("a join", expected, nodes := [*nodes, NODES])
    leaving = max(index_of(owner, NODES + 1) for owner in owners())
    cluster.order(f"remove {leaving}", "its directory is kept", patience=300)
    check("the removal of an owner", expected, nodes := [node for node in nodes if node != leaving])

    for words in ["create", f"{folder}/backup"], ["restore", f"{folder}/backup", "--bucket", "redis-0", "--as", "redis-1"]:
        subprocess.run([program, "backup", *words, "--server", f"http://127.0.0.1:{PORT}"], check=True, timeout=900)
    check("a restore", expected, nodes, database=1)
    assert client(0, 1).hgetall(next(iter(expected))) == FIELDS


if __name__ == "__main__":
    BEGAN = time.monotonic()
    with tempfile.TemporaryDirectory() as folder, Cluster(sys.argv[1], NODES, PORT, "--keep", f"{folder}/cluster") as cluster:
        run(cluster, sys.argv[1], int(sys.argv[2]), folder)
