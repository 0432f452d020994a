"""The load by which `node/pgo/build` learns what a node does often; on loopback, against clusters of `kvasir dev`.

What never runs here is compiled to be small rather than fast. So it is broad, and not the load of a benchmark: every mode of
buckets, both protocols, plain and TLS, owners and nodes that hand requests on, conditions, merges, lists, backups, repair.
"""

import argparse
import json
import os
import random
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable
from urllib.parse import urlsplit

# Flags of each cluster, and its share of the rounds.
CLUSTERS = [(["--nodes", "3"], 1.0), (["--nodes", "1"], 0.5), (["--nodes", "4", "--tls"], 0.5)]
# So small that a short load meets flushes, merges and blocks that are not cached.
SETTINGS = ["--set", "storage.memtable_bytes=4MiB", "--set", "storage.cache_bytes=4MiB"]
REDIS_ABOVE_HTTP = 300
CONNECTIONS = 48
PATIENCE_SECONDS = 60
# A busy machine may refuse some requests. With more than this share the counts would be those of errors.
FAILED_MAX = 0.02
KINDS = ("counter", "hash", "set", "zset", "list", "lock")
UNLOCK = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"

dice = random.Random(1)
WORDS = [dice.randbytes(dice.randint(2, 6)).hex() for _ in range(300)]
VALUES = [" ".join(dice.choices(WORDS, k=count)) for count in [3, 10, 20, 40] * 250 + [500] * 8 + [8_000]]


class Client:
    """One connection. All clients ask before any of them listens, so nodes have many requests at once."""

    def __init__(self, port: int, keys: int) -> None:
        self.keys = keys
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if ca := os.environ.get("KVASIR_CA"):
            self.socket = ssl.create_default_context(cafile=ca).wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.answers = self.socket.makefile("rb")

    def key(self) -> str:
        return f"user:{dice.randrange(self.keys)}"

    def line(self) -> bytes:
        if not (line := self.answers.readline()):
            raise ConnectionError("a node closed a connection")
        return line.rstrip()

    def ask(self) -> None:
        raise NotImplementedError

    def listen(self) -> list[bool]:
        """Of each request whether it was served."""
        raise NotImplementedError


class Http(Client):
    """Writes blindly where the last write wins, and with the token of its read where siblings are kept."""

    path = ""
    context = ""

    def ask(self) -> None:
        draw, value = dice.random(), dice.choice(VALUES)
        if self.path.startswith("/v1/kv/default/"):
            path, self.path = self.path, ""
            self.send("PUT", path, value, self.context)
        elif draw < 0.55:
            self.path = f"/v1/kv/{'default' if draw < 0.2 else 'latest'}/{self.key()}"
            self.send("GET", self.path)
        elif draw < 0.6:
            self.send("PUT", f"/v1/kv/latest/{self.key()}", value, dice.choice(["If-Match: *\r\n", "If-None-Match: *\r\n"]))
        elif draw < 0.97:
            self.send("PUT", f"/v1/kv/latest/{self.key()}{'?ttl=1h' if draw < 0.65 else ''}", value)
        elif draw < 0.99:
            self.send("DELETE", f"/v1/kv/latest/{self.key()}")
        else:
            items = [{"op": "get"}, {"op": "put", "value": value}] * 8
            self.send("POST", "/v1/batch", json.dumps([item | {"bucket": "latest", "key": self.key()} for item in items]))

    def send(self, method: str, path: str, body: str = "", headers: str = "") -> None:
        if body:
            headers += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        if dice.random() < 0.5:
            headers += "Accept: */*\r\n"
        self.socket.sendall(f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}".encode())

    def listen(self) -> list[bool]:
        status, length, self.context = int(self.line().split()[1]), 0, ""
        while line := self.line():
            name, _, value = line.lower().partition(b":")
            if name == b"content-length":
                length = int(value)
            elif name == b"x-kvasir-context":
                self.context = f"{line.decode()}\r\n"
        body = self.answers.read(length)
        return [status <= 300 or status == 412 or b'"not_found"' in body]


class Redis(Client):
    """Sends single commands and pipelines."""

    asked = 0

    def command(self) -> list[str]:
        key, value, word, draw = self.key(), dice.choice(VALUES), dice.choice(WORDS), dice.random()
        if draw < 0.65:
            return ["GET", key] if draw < 0.35 else ["SET", key, value]
        # A busy key waits for its lease, and a quiet one is read with it.
        name = dice.randrange(dice.choice([20, self.keys, self.keys]))
        counter, fields, members, scores, queue, lock = (f"{kind}:{name}" for kind in KINDS)
        by_type = [
            [["SET", key, value, "EX", "3600"], ["MGET", key, self.key()], ["EXPIRE", key, "3600"], ["DEL", key]],
            [["INCR", counter], ["INCR", counter], ["GET", counter]],
            [["HSET", fields, word, key], ["HSET", fields, "seen", key], ["HGET", fields, word], ["HGETALL", fields]],
            [["SADD", members, word], ["SISMEMBER", members, word]],
            [["ZADD", scores, str(draw), word], ["ZINCRBY", scores, "1", word], ["ZRANGE", scores, "0", "9"]],
            [["LPUSH", queue, value[:500]], ["RPUSH", queue, key], ["RPOP", queue], ["LRANGE", queue, "0", "9"]],
            [["SET", lock, word, "NX", "PX", "1000"], ["EVAL", UNLOCK, "1", lock, word]],
        ]
        return dice.choice(dice.choice(by_type))

    def ask(self) -> None:
        self.asked = dice.choice([1, 1, 1, 12])
        commands = (self.command() for _ in range(self.asked))
        texts = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands)
        self.socket.sendall("".join(texts).encode())

    def listen(self) -> list[bool]:
        return [self.answer() for _ in range(self.asked)]

    def answer(self) -> bool:
        line = self.line()
        if line.startswith(b"*"):
            for _ in range(int(line[1:])):
                self.answer()
        elif line.startswith(b"$") and line != b"$-1":
            self.answers.read(int(line[1:]) + 2)
        return not line.startswith(b"-")


def drive(protocol: str, connect: Callable[[int, int], Client], ports: list[int], rounds: int) -> None:
    clients = [connect(ports[number % len(ports)], 8 * rounds) for number in range(CONNECTIONS)]
    served: list[bool] = []
    for _ in range(rounds):
        # A request that comes alone takes other ways than one of a batch.
        for together in (clients, [dice.choice(clients)]):
            for client in together:
                client.ask()
            for client in together:
                served += client.listen()
    print(f"{protocol}: {len(served):,} requests, {served.count(False):,} failed", flush=True)
    if served.count(False) > FAILED_MAX * len(served):
        sys.exit("too many requests failed. try: again, when the machine has less to do and its disk has room")


def load(kvasir: str, rounds: int) -> None:
    """Against the cluster that the environment names."""

    def run(*words: str) -> None:
        subprocess.run([kvasir, *words], check=True, stdout=subprocess.DEVNULL, timeout=10 * PATIENCE_SECONDS)

    ports = [urlsplit(url).port or 0 for url in os.environ["KVASIR_URL"].split(",")]
    run("bucket", "set", "latest", "--mode", "lastWriteWins")
    drive("HTTP", Http, ports, rounds)
    for durability in ("group", "periodic"):
        run("bucket", "set", "redis-0", "--durability", durability)
        drive("Redis", Redis, [port + REDIS_ABOVE_HTTP for port in ports], 1 + rounds // 6)
    with tempfile.TemporaryDirectory() as folder:
        run("export", "latest", "--out", f"{folder}/export")
        run("import", f"{folder}/export", "--bucket", "imported")
        run("backup", "create", f"{folder}/backups")
        run("backup", "restore", f"{folder}/backups", "--bucket", "default", "--as", "restored")
    run("repair", "start", "--wait")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kvasir", help="the program")
    parser.add_argument("--rounds", type=int, default=3_000, help="how often each connection asks")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    wish = parser.parse_args()
    if wish.inside:
        load(wish.kvasir, wish.rounds)
        return
    # Those of the caller may name a cluster that is in use, or its credentials.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("KVASIR_")}
    for flags, share in CLUSTERS:
        inside = shlex.join([sys.executable, __file__, wish.kvasir, "--inside", f"--rounds={1 + int(wish.rounds * share)}"])
        cluster = [wish.kvasir, "dev", "--base-port", "17100", *flags, *SETTINGS, "--exec", inside]
        if status := subprocess.run(cluster, env=variables, check=False).returncode:
            sys.exit(status)


if __name__ == "__main__":
    main()
