"""The cost of commands by the size of their hash, sorted set or list, on one node beside Kvrocks; for `tests/run bench sizes`."""

import argparse
import socket
import subprocess
import time

from redis import kvasir, kvrocks, table

# The last is about 13 MiB.
SIZES = (100, 10_000, 100_000, 400_000)
CLIENTS = 50
FILL_BATCH = 10_000
# redis-benchmark replaces this with a number of twelve digits.
RANDOM = "__rand_int__"
# For each workload, the command that fills its key, and the commands that the clients share. `#` is the size less one.
WORKLOADS = {
    "HSET": ("HSET", [f"HSET key {RANDOM} 1"]),
    "ZADD": ("ZADD", [f"ZADD key {RANDOM} {RANDOM}"]),
    "top ten": ("ZADD", ["ZREVRANGE key 0 9 WITHSCORES"]),
    "ZRANK": ("ZADD", [f"ZRANK key {RANDOM}"]),
    "ZINCRBY": ("ZADD", [f"ZINCRBY key 1 {RANDOM}"]),
    "LPUSH, LTRIM": ("RPUSH", [f"LPUSH key {RANDOM}", "LTRIM key 0 #"]),
    "first ten items": ("RPUSH", ["LRANGE key 0 9"]),
}


def fill(server, verb, size):
    """Creates the key with `size` elements."""
    commands = []
    for first in range(0, size, FILL_BATCH):
        words = [verb, "key"]
        for number in range(first, min(size, first + FILL_BATCH)):
            name = f"{number:012}"
            words += {"HSET": [name, "1"], "ZADD": [str(number * 7919 % size), name], "RPUSH": [name]}[verb]
        commands.append(words)
    with socket.create_connection(("127.0.0.1", server.port), 60) as client, client.makefile("rb") as replies:
        for words in commands:
            client.sendall((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
            if not (reply := replies.readline()).startswith(b":"):
                raise SystemExit(f"{words[0]} failed: {reply!r}")


def run_clients(server, commands, size, clients, requests):
    """Returns the seconds that the commands take, each sent `requests` times by its share of the clients."""
    options = f"redis-benchmark -h 127.0.0.1 -p {server.port} --csv -c {max(1, clients // len(commands))} -n {requests} -r {size}"
    seconds = []
    lines = [f"{options} {command}".replace("#", str(size - 1)).split() for command in commands]
    # A single client sends one kind of command after the other.
    for group in [lines] if clients > 1 else [[line] for line in lines]:
        running = [subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) for line in group]
        outputs = [process.communicate(timeout=300)[0] for process in running]
        if any(process.returncode for process in running):
            raise SystemExit(f"{commands} failed: {outputs}")
        seconds.append(max(requests / float(output.splitlines()[-1].split(",")[1].strip('"')) for output in outputs))
    return sum(seconds)


def rate(server, commands, size, clients, seconds):
    """Returns commands per second, from the first of ever longer runs that lasts half of `seconds`."""
    requests = clients
    while True:
        began = time.monotonic()
        elapsed = run_clients(server, commands, size, clients, requests)
        if elapsed >= seconds / 2:
            return requests * len(commands) / elapsed
        requests = int(requests * min(20, max(2, seconds / (time.monotonic() - began))))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvasir", required=True, help="the program")
    parser.add_argument("--sizes", type=int, nargs="+", default=SIZES, metavar="N", help="elements in a key")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), metavar="NAME")
    parser.add_argument("--seconds", type=float, default=1, help="the length of a measurement")
    options = parser.parse_args()
    throughput, latency = [], []
    for name in options.workloads:
        verb, commands = WORKLOADS[name]
        throughput.append([name])
        latency.append([name])
        for size in options.sizes:
            # New servers, so that no measurement pays for the compaction of the one before.
            with kvrocks(1, "periodic") as peer:
                fill(peer, verb, size)
                theirs = rate(peer, commands, size, CLIENTS, options.seconds)
            with kvasir(options.kvasir, 1, 1, "periodic", ["redis.collection_max_bytes=16MiB"]) as node:
                fill(node, verb, size)
                ours = rate(node, commands, size, CLIENTS, options.seconds)
                throughput[-1].append(f"{ours:,.0f} ({ours / theirs:.2f})")
                latency[-1].append(f"{1000 / rate(node, commands, size, 1, options.seconds / 2):.2f}")
    header = ["Elements", *(f"{size:,}" for size in options.sizes)]
    table(f"Commands/s of {CLIENTS} clients (ratio to Kvrocks)", header, throughput)
    table("Milliseconds per command of one client", header, latency)


if __name__ == "__main__":
    main()
