"""Collections in a database of mode `serial`, by their size; for `tests/run bench pages`.

Three nodes with their defaults hold a key of 100 elements and one of ten million. One client sends each command to both in
turn. The large key's elements are cached: they are 1,000 random ones that it has read before. The run fails if a command
takes more than three times the CPU time on the large key, or if a cold read loads more than ten pages. Then 50 clients
write to random elements of all ten million. At last, one node runs beside Kvrocks on 100,000 elements.

The keys are filled in the order of their pages, which takes libxxhash. In a random order, that would take ten times as long.
"""

import ctypes
import random
import socket
import time

from harness import (
    ADMIN,
    BASE_PORT,
    HOST,
    SERIAL,
    Server,
    argument_parser,
    call,
    encode,
    http_json,
    kvasir,
    kvrocks,
    metrics,
    positive,
    print_row,
    print_versions,
    read_reply,
    run_main,
    table,
    until,
)
from sizes import CLIENTS, FILL_BATCH, RANDOM, WORKLOADS, fill, processor_ns, rate, run_clients, threads

NODES, SMALL, CACHED, BESIDE_KVROCKS = 3, 100, 1_000, 100_000
RATIO_MAX, COLD_PAGES_MAX, RANDOM_WRITES = 3, 10, 50_000
# By the command that fills their key. `@` is an element, `^` its number, and `%` counts the calls. A key keeps its size.
COMMANDS = {
    "HSET": ["HGET key @", "HSET key @ %", "HLEN key", "HSCAN key 0 COUNT 10", "EXPIRE key 9000"],
    "SADD": ["SISMEMBER key @", "SREM key @; SADD key @", "SINTER key few"],
    "ZADD": ["ZSCORE key @", "ZRANK key @", "ZINCRBY key 0.001 @", "ZREVRANGE key 0 9", "ZPOPMIN key; ZADD key -1 new%"],
    "RPUSH": ["LINDEX key ^", "LSET key ^ %", "LRANGE key 0 9", "RPUSH key @; LPOP key", "LPUSH key @; LTRIM key 0 -2"],
}
BESIDE = {
    "`HSET` of the same value": WORKLOADS["HSET"],
    "`HSET` of a new value": ("HSET", [f"HSET key {RANDOM} {RANDOM}"]),
    "`SADD` of a member": WORKLOADS["SADD"],
    "`ZADD` of a new score": WORKLOADS["ZADD"],
}


def counted(name: str) -> float:
    return float(sum(metrics(BASE_PORT + ADMIN + node)[f"kvasir_journal_{name}"] for node in range(NODES)))


def settle() -> None:
    time.sleep(0.1)
    until("all changes are stored", lambda: counted("unstored_keys") + counted("dead_trees") == 0, 300)


def fill_in_order(server: Server, verb: str, size: int, key: str) -> None:
    """Like `fill`. A member's score is its position."""
    seed = int(http_json("GET", BASE_PORT + ADMIN, "/v1/cluster/document")["document"]["seed"], 16)
    xxh3 = ctypes.CDLL("libxxhash.so.0").XXH3_64bits_withSeed
    xxh3.argtypes, xxh3.restype = (ctypes.c_char_p, ctypes.c_size_t, ctypes.c_uint64), ctypes.c_uint64
    names = [b"%012d" % number for number in range(size)]
    if verb != "RPUSH":
        names.sort(key=lambda name: xxh3(name, len(name), seed))
    # `encode` would take minutes.
    element = {"HSET": b"$12\r\n%b\r\n$1\r\n1\r\n", "ZADD": b"$12\r\n%012d\r\n$12\r\n%b\r\n"}.get(verb, b"$12\r\n%b\r\n")
    with socket.create_connection((HOST, server.port), 60) as client, client.makefile("rb") as replies:
        for first in range(0, size, FILL_BATCH):
            part = names[first : first + FILL_BATCH]
            head = b"*%d\r\n" % (2 + len(part) * element.count(b"$")) + encode(verb, key).partition(b"\n")[2]
            client.sendall(head + b"".join(element % one for one in (enumerate(part, first) if verb == "ZADD" else part)))
            read_reply(replies)


def send(server: Server, commands: str, key: str, numbers: list[int]) -> None:
    """Sends the commands one by one, for each of these elements."""
    with socket.create_connection((HOST, server.port), 60) as client, client.makefile("rb") as replies:
        for number in numbers:
            values = {"key": key, "@": f"{number:012}", "^": number, "%": time.monotonic_ns(), "new%": time.monotonic_ns()}
            for command in commands.split("; "):
                client.sendall(encode(*(values.get(word, word) for word in command.split())))
                read_reply(replies)


def compare_sizes(server: Server, verb: str, size: int) -> list[str]:
    """Prints the rows of one type, and returns its failures."""
    keys, failures, paths = {"small": SMALL, "large": size}, [], threads(server)
    chosen = {key: random.choices(range(length), k=CACHED) for key, length in keys.items()}
    for key, length in keys.items():
        fill_in_order(server, verb, length, key)
    for command in COMMANDS[verb]:
        times, stored = dict.fromkeys(keys, 0.0), 0.0
        for turn in range(3):
            for key, numbers in chosen.items():
                settle()
                before, cpu_ns = counted("stored_bytes_total"), processor_ns(paths)
                send(server, command, key, numbers)
                settle()
                # The first turn warms the cache.
                times[key] += min(turn, 1) * (processor_ns(paths) - cpu_ns) / CACHED / 2_000
                stored = (counted("stored_bytes_total") - before) / CACHED
        small, large = times.values()
        print_row(f"`{command}`", f"{small:.0f}", f"{large:.0f}", f"{large / small:.1f}", f"{stored:,.0f}")
        failures += [command] * (large > RATIO_MAX * small)
    return failures


def cold_pages(server: Server, verb: str, size: int) -> float:
    """Returns what the first read of a leader loads, which has taken over with an empty cache."""
    leader = next(node for node in range(NODES) if metrics(BASE_PORT + ADMIN + node)["kvasir_journal_leader"])
    server.console(f"kill {leader}")
    server.console(f"start {leader}")
    time.sleep(2)
    for node in range(NODES):
        server.wait_until(call, server.port + node, "SET", "first", 1)
    settle()
    before = counted("loads_total")
    send(server, COMMANDS[verb][0], "large", [random.randrange(size)])
    settle()
    return counted("loads_total") - before


def random_writes(server: Server, verb: str, size: int) -> list[str]:
    """Returns their rate, and the bytes that each has stored on an owner."""
    command = {"HSET": f"HSET large {RANDOM} 2", "ZADD": f"ZADD large {RANDOM} {RANDOM}"}[verb]
    before, seconds = counted("stored_bytes_total"), run_clients(server, [command], size, CLIENTS, RANDOM_WRITES)
    settle()
    return [f"`{verb}`", f"{RANDOM_WRITES / seconds:,.0f}", f"{(counted('stored_bytes_total') - before) / RANDOM_WRITES:,.0f}"]


def print_throughput(program: str, settings: list[str], seconds: float) -> None:
    """Kvasir syncs every write."""
    header = ["Command", "Kvasir", "Kvrocks, synced", "Kvrocks, unsynced", "Ratio to unsynced"]
    table(f"Commands/s of {CLIENTS} clients on one node, on {BESIDE_KVROCKS:,} elements", header)
    for name, (verb, commands) in BESIDE.items():
        rates = []
        for system in kvasir(program, 1, 1, settings=settings), kvrocks(1, "group"), kvrocks(1, "periodic"):
            with system as server:
                fill(server, verb, BESIDE_KVROCKS)
                rates.append(rate(server, commands, BESIDE_KVROCKS, CLIENTS, seconds))
        print_row(name, *(f"{one:,.0f}" for one in rates), f"{rates[0] / rates[2]:.2f}")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--size", **positive(int, 10_000_000, "the elements of the large key"))
    parser.add_argument("--seconds", **positive(float, 6, "the length of a measurement beside Kvrocks"))
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of Kvasir")
    parser.add_argument("--only", choices=[*COMMANDS, "throughput"])
    args = parser.parse_args()
    print_versions(args.kvasir, "kvrocks")
    settings, failures, cold, writes = [SERIAL, *args.set], [], [], []
    header = ["Command", f"{SMALL} elements, µs", f"{args.size:,}, µs", "Ratio", "Bytes stored per owner"]
    if verbs := [verb for verb in COMMANDS if args.only in (None, verb)]:
        table(f"CPU time of {NODES} nodes per command", header)
    for verb in verbs:
        with kvasir(args.kvasir, NODES, settings=settings) as server:
            fill(server, "SADD", 3, "few")
            failures += compare_sizes(server, verb, args.size)
            cold.append((COMMANDS[verb][0], cold_pages(server, verb, args.size)))
            writes += [random_writes(server, verb, args.size)] if verb in ("HSET", "ZADD") else []
    if cold:
        table("Keys and pages that a cold read loads", ["Command", "Loads"], [[f"`{name}`", f"{n:.0f}"] for name, n in cold])
    if writes:
        table(f"Random writes of {CLIENTS} clients", ["Command", "Commands/s", "Bytes stored per owner"], writes)
    if args.only in (None, "throughput"):
        print_throughput(args.kvasir, settings, args.seconds)
    if failures := failures + [f"a cold {name}" for name, count in cold if count > COLD_PAGES_MAX]:
        raise RuntimeError(f"too costly on the large key: {', '.join(failures)}")


if __name__ == "__main__":
    run_main(main)
