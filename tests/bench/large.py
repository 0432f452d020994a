"""Small requests, restart, repair, join and FLUSHDB in a large store; for `tests/run bench large`.

Three nodes with one worker each are loaded by MSETs of random values, synced and at quorum. Hints are off, so that what a
node misses while it is down is left to anti-entropy. Times of requests are medians of five, and every reply is checked.
"""

import os
import socket
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import ADMIN, BASE_PORT, REDIS, argument_parser, encode, http_json, kvasir, print_row, run_main, table, until

NODES, CONNECTIONS, BATCH = 3, 12, 250
PATIENCE = 3_600
MB = 1_000_000
wait = partial(until, patience=PATIENCE)


def load(prefix, keys, value_bytes, nodes=NODES):
    """Returns the slowest MSET's seconds, and how many had to be repeated."""

    def connection(number):
        slowest, repeated = 0, 0
        pairs = [(b"%s########:%05d" % (prefix, key), os.urandom(value_bytes)) for key in range(BATCH)]
        command = encode("MSET", *(word for pair in pairs for word in pair))
        with socket.create_connection(("127.0.0.1", BASE_PORT + REDIS + number % nodes), 60) as client:
            replies = client.makefile("rb")
            for batch in range(number, keys // BATCH, CONNECTIONS):
                began = time.monotonic()
                while True:
                    client.sendall(command.replace(b"########", b"%08d" % batch))
                    if (reply := replies.readline()) == b"+OK\r\n":
                        break
                    if time.monotonic() > began + 60:
                        raise SystemExit(f"FAILED: an MSET returned {reply}")
                    repeated += 1
                    time.sleep(0.1)
                slowest = max(slowest, time.monotonic() - began)
        return slowest, repeated

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        slowest, repeated = zip(*pool.map(connection, range(CONNECTIONS)), strict=True)
    return max(slowest), sum(repeated)


def redis(database, command):
    return f"redis-cli -h 127.0.0.1 -p {BASE_PORT + REDIS} -n {database} {command}".split()


def timed(command, expected=None):
    """Seconds that a program takes. Its lines must end in the expected words, in any order."""
    began = time.monotonic()
    output = subprocess.run(command, check=True, capture_output=True, text=True, timeout=PATIENCE).stdout
    if expected is not None and sorted(line.split()[-1] for line in output.splitlines()) != expected.split():
        raise SystemExit(f"FAILED: {command} printed {output!r}, not {expected!r}")
    return time.monotonic() - began


def nodes():
    return http_json("GET", BASE_PORT + ADMIN, "/v1/status?usage=true")["nodes"]


def usage(field):
    return [node.get("usage", {}).get(field) or 0 for node in nodes()]


def small_requests(program, keys):
    wait("all replicas have all keys", lambda: usage("keys") == [keys + 10] * NODES)
    requests = {
        "`kvasir ls` of 10 keys": ([program, "ls", "redis-2", "--server", f"127.0.0.1:{BASE_PORT}"], "0 1 2 3 4 5 6 7 8 9 KEY"),
        "`KEYS *` of one key": (redis(1, "KEYS *"), "one"),
        "`FLUSHDB` of one key": (redis(1, "FLUSHDB"), "OK"),
        "`DBSIZE` of all keys": (redis(0, "DBSIZE"), str(keys)),
    }
    samples = {what: [] for what in requests}
    for _ in range(5):
        timed(redis(1, "SET one 1"), "OK")
        for what, request in requests.items():
            samples[what].append(timed(*request))
    for what, seconds in samples.items():
        print_row(what, f"{statistics.median(seconds) * 1000:.0f} ms")


def restart_and_repair(server, args):
    missed, admin = max(args.keys // 1_000 // BATCH, 1) * BATCH, BASE_PORT + ADMIN + 2
    server.console("kill 2")
    wait("node 2 is down", lambda: any(node["liveness"] == "down" for node in nodes()))
    load(b"m", missed, args.value_bytes, nodes=2)
    server.console("start 2")
    print_row("restart after a kill", f"{wait('it is ready', lambda: http_json('GET', admin, '/readyz?verbose=true')):.1f} s")
    seconds = timed([args.kvasir, "repair", "start", "--wait", "--admin", f"127.0.0.1:{admin}"])
    seconds += wait("it has all keys", lambda: usage("keys") == [args.keys + missed + 10] * NODES)
    print_row("repair of 0.1% of the keys", f"{seconds:.1f} s")


def join_and_flush(server):
    def is_moving():
        return any("running" in operation["state"] for operation in operations().values())

    def operations():
        return http_json("GET", BASE_PORT + ADMIN, "/v1/cluster/document")["document"]["operations"]

    server.console("add")
    wait("the join begins", is_moving)
    print_row("a fourth node joins", f"{wait('the join ends', lambda: not is_moving()):.0f} s")
    print_row("peak memory of a node so far", f"{server.peak_memory_mib():.0f} MiB")
    server.console("add")
    wait("the fifth node has keys", lambda: sum(keys > 0 for keys in usage("keys")) == NODES + 2)
    before = sum(usage("diskBytes"))
    print_row("`FLUSHDB` of all keys, while a fifth joins", f"{timed(redis(0, 'FLUSHDB'), 'OK') * 1000:.0f} ms")
    timed(redis(0, "DBSIZE"), "0")

    def is_freed():
        return sum(node.get("usage", {}).get("diskBytes", before) for node in nodes()) < before / 10

    print_row("90% of the disk space is free again", f"{wait('the space returns', is_freed):.0f} s")


def run(server, args):
    timed(redis(0, "DEL first"), "1")
    # Before the load, so that these keys lie in the SSTables among the others.
    timed(redis(2, "MSET " + " ".join(f"{key} v" for key in range(10))), "OK")
    table(f"{args.keys:,} keys of {args.value_bytes} B", ["Step", "Result"])
    began = time.monotonic()
    slowest, repeated = load(b"k", args.keys, args.value_bytes)
    print_row("load", f"{args.keys / (time.monotonic() - began):,.0f} keys/s")
    print_row(f"slowest MSET of {BATCH} keys; MSETs repeated", f"{slowest:.1f} s; {repeated}")
    print_row("disk and peak memory of a node", f"{max(usage('diskBytes')) / MB:,.0f} MB, {server.peak_memory_mib():.0f} MiB")
    small_requests(args.kvasir, args.keys)
    restart_and_repair(server, args)
    join_and_flush(server)


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--keys", type=int, default=3_000_000, help="(default: 3000000)")
    parser.add_argument("--value-bytes", type=int, default=500, help="up to 4000 (default: 500)")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE", help="a setting for all nodes")
    args = parser.parse_args()
    if args.keys < 100_000 or args.keys % BATCH or not 0 < args.value_bytes <= 4_000:
        parser.error(f"--keys must be a multiple of {BATCH} from 100000 up, and --value-bytes from 1 to 4000")
    with kvasir(args.kvasir, NODES, 1, "group", ["handoff.hints_max_bytes=0", *args.set]) as server:
        run(server, args)


if __name__ == "__main__":
    run_main(main)
