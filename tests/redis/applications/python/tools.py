"""redis-cli and the Prometheus exporter, on keys that were written through another node. Arguments: a function, the ports."""

import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import redis

KEYS = [f"key:{number}" for number in range(3000)]
ports = sys.argv[2:]
client = redis.Redis("127.0.0.1", int(ports[0]))


def cli(*arguments, **options):
    return subprocess.run(["redis-cli", "-p", ports[1], *arguments], stdout=subprocess.PIPE, text=True, check=True, **options)


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, **options) as child:
        try:
            yield child
        finally:
            child.terminate()


def retry(action, error):
    """Waits for a server to listen."""
    for _ in range(200):
        try:
            return action()
        except error:
            time.sleep(0.05)
    return action()


def fill():
    """The first 1,000 keys have a TTL."""
    pipeline = client.pipeline(transaction=False)
    for number, key in enumerate(KEYS):
        pipeline.set(key, "value", ex=600 if number < 1000 else None)
    pipeline.execute()


def scan():
    fill()
    seen = set(cli("--scan").stdout.split())
    assert seen == set(KEYS), f"saw {len(seen)} of {len(KEYS)} keys"


def bigkeys():
    fill()
    client.set("page", "x" * 5000)
    client.hset("user", mapping=dict.fromkeys(KEYS[:70], 1))
    client.sadd("tags", *KEYS[:30])
    for name, size in {"recent": 40, "short": 4}.items():
        client.rpush(name, *KEYS[:size])
    for name, size in {"scores": 50, "few": 5}.items():
        client.zadd(name, dict.fromkeys(KEYS[:size], 1))
    report = cli("--bigkeys").stdout
    assert "Sampled 3007 keys" in report, report
    for line in (
        "string .*page.* has 5000 bytes",
        "hash .*user.* has 70 fields",
        "set .*tags.* has 30 members",
        "list .*recent.* has 40 items",
        "zset .*scores.* has 50 members",
    ):
        assert re.search(f"Biggest +{line}", report), f"`{line}` is missing in {report}"


def pipe():
    report = cli("--pipe", input="".join(f"SET {key} of-{key}\r\n" for key in KEYS)).stdout
    assert f"errors: 0, replies: {len(KEYS)}" in report, report
    assert client.mget(KEYS) == [f"of-{key}".encode() for key in KEYS]


def stat():
    fill()
    # Without a terminal it would keep its lines in a buffer.
    with running("stdbuf", "-oL", "redis-cli", "-p", ports[1], "--stat", "-i", "0.2", stdout=subprocess.PIPE, text=True) as child:
        line = [child.stdout.readline() for _ in range(5)][-1]
    # Keys, memory, clients, blocked clients, requests with their increase, connections.
    assert re.fullmatch(r"3000 +[\d.]+[KMG] +[1-9]\d* +0 +[1-9]\d* \(\+[1-9]\d*\) +[1-9]\d*", line.strip()), line


def rdb():
    fill()
    with tempfile.TemporaryDirectory() as folder:
        cli("--rdb", f"{folder}/dump.rdb")
        dump = Path(folder, "dump.rdb").read_bytes()
    assert dump.startswith(b"REDIS") and all(key.encode() in dump for key in KEYS)


def migrate():
    """A Redis pushes a key with MIGRATE, which sends DUMP's format to RESTORE."""
    with tempfile.TemporaryDirectory() as folder:
        command = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/socket", "--save", "", "--dir", folder]
        with running(*command, stdout=subprocess.DEVNULL):
            source = redis.Redis(unix_socket_path=f"{folder}/socket")
            retry(lambda: source.set("moved", "value", ex=600), redis.ConnectionError)
            source.migrate("127.0.0.1", ports[1], "moved", 0, 5000)
    assert client.get("moved") == b"value" and client.ttl("moved") > 500


def exporter():
    def scrape():
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics") as page:
            lines = page.read().decode().splitlines()
        return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line.startswith("redis_"))}

    fill()
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    with running("prometheus-redis-exporter", "-redis.addr", f"redis://127.0.0.1:{ports[1]}", "-web.listen-address", address):
        before = retry(scrape, OSError)
        reader = redis.Redis("127.0.0.1", int(ports[1]))
        for key in KEYS[:30] + ["absent"] * 20:
            reader.get(key)
        after = scrape()
    exact = {"redis_up": 1, 'redis_db_keys{db="db0"}': 3000, 'redis_db_keys_expiring{db="db0"}': 1000}
    assert {name: after.get(name) for name in exact} == exact, {name: after.get(name) for name in exact}
    for name, least in {"memory_used_bytes": 100_000, "memory_used_rss_bytes": 1_000_000, "connected_clients": 2}.items():
        assert least <= (value := after.get(f"redis_{name}", 0)) < 2**36, f"{name} is {value}"
    for name, least in {"commands_processed": 50, "keyspace_hits": 30, "keyspace_misses": 20, "connections_received": 1}.items():
        growth = after.get(f"redis_{name}_total", 0) - before.get(f"redis_{name}_total", 0)
        assert least <= growth < least + 20, f"{name} grew by {growth}, not by {least}"


globals()[sys.argv[1]]()
