"""Full load on a Redis database of mode `serial`, for an hour; for `tests/run bench steady`.

Three nodes have their defaults. 64 connections read and write 200,000 strings of 200 B, while another writes a value of
16 MiB and reads it back, once a second. A further one runs a script on a hash of 100,000 fields: each second one that takes
most of a script's limit, and every tenth second one that never ends. Each row covers a twelfth of the time.

At its end, the run fails if there was an error or a second takeover, or if a node's highest memory in the last third of the
time is a quarter above that in the middle third.
"""

import os
import re
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import (
    ADMIN,
    BASE_PORT,
    HOST,
    SERIAL,
    ErrorReply,
    argument_parser,
    call,
    encode,
    executable,
    kvasir,
    metrics,
    positive,
    print_row,
    print_versions,
    run_main,
    table,
)
from throughput import System

NODES, ROWS, KEYS, ERRORS_MAX = 3, 12, 200_000, 100
LARGE_BYTES, LARGE_KEYS = 16 << 20, 4
# It returns the sum of the fields that it has incremented.
LONG_SCRIPT = """local sum = 0
for field = ARGV[1], ARGV[1] + 9999 do sum = sum + redis.call('HINCRBY', 'counts', field % 100000, 1) end
return sum"""
MIXED = f"--workload mixed --keys {KEYS}"


def write_large_values(server, seconds):
    value, end = os.urandom(LARGE_BYTES), time.monotonic() + seconds
    for number in range(int(seconds)):
        began, key = time.monotonic(), f"large-{number % LARGE_KEYS}"
        if began > end:
            break
        with socket.create_connection((HOST, server.port + number % NODES), 60) as client, client.makefile("rb") as replies:
            client.sendall(encode("SET", key, value) + encode("GET", key))
            for expected in b"+OK\r\n", b"$%d\r\n" % len(value):
                if (line := replies.readline()) != expected:
                    raise RuntimeError(f"a large value got {line!r}")
            if replies.read(len(value)) != value:
                raise RuntimeError("a large value has changed")
        time.sleep(max(0, began + 1 - time.monotonic()))


def run_long_scripts(server, seconds):
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        number, port = int(began), server.port + int(began) % NODES
        try:
            if call(port, "EVAL", LONG_SCRIPT, 0, number * 10_000) < 10_000:
                raise RuntimeError("a script has lost increments")
            if number % 10 == 0:
                call(port, "EVAL", "while true do end", 0)
        except ErrorReply as error:
            if number % 10 or "exceeded its time limit" not in str(error):
                raise RuntimeError(f"a long script got {error}") from None
        time.sleep(max(0, began + 1 - time.monotonic()))


def despite_errors(load, seconds, errors):
    """Runs a load that ends at its first error again for the remaining time, and returns the result of its last run."""
    end = time.monotonic() + seconds
    while len(errors) < ERRORS_MAX:
        try:
            return load(max(1, end - time.monotonic()))
        except RuntimeError as error:
            errors.append(error)
            print(error, file=sys.stderr)
    raise RuntimeError(f"{len(errors)} errors")


def take_peaks(server):
    """Returns the highest resident memory of each node since the last call, in MiB."""
    peaks = []
    for pid in sorted(server.nodes()):
        peaks.append(int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    return peaks


def takeovers():
    return sum(metrics(BASE_PORT + ADMIN + node)["kvasir_journal_takeovers_total"] for node in range(NODES))


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--client", type=executable, metavar="FILE", required=True, help="kvasir-bench; tests/run builds it")
    parser.add_argument("--minutes", **positive(float, 60, "the length of the load"))
    args = parser.parse_args()
    print_versions(args.kvasir)
    seconds, memory, errors = args.minutes * 60 / ROWS, [], []
    with kvasir(args.kvasir, NODES, settings=[SERIAL]) as server, ThreadPoolExecutor() as threads:
        system = System(args.client, [server], [server.port + node for node in range(NODES)])
        system.measure(f"--workload set --keys {KEYS} --fill")
        before = takeovers()
        table("Under load", ["Minute", "Requests/s", "p99, ms", "Errors", "Takeovers", "Highest memory of each node, MiB"])
        for row in range(1, ROWS + 1):
            large = threads.submit(despite_errors, lambda left: write_large_values(server, left), seconds, errors)
            scripts = threads.submit(despite_errors, lambda left: run_long_scripts(server, left), seconds, errors)
            sample = despite_errors(lambda left: system.measure(f"{MIXED} --seconds {left}"), seconds, errors)
            large.result()
            scripts.result()
            memory.append(take_peaks(server))
            count, peaks = takeovers() - before, ", ".join(f"{peak:.0f}" for peak in memory[-1])
            speed = f"{sample.rate:,.0f}", f"{sample.p99_ms:.1f}"
            print_row(f"{row * seconds / 60:.1f}", *speed, str(len(errors)), f"{count:.0f}", peaks)
    middle, last = (max(map(max, memory[start : start + ROWS // 3])) for start in (ROWS // 3, ROWS // 3 * 2))
    if errors or count > 1 or last > 1.25 * middle:
        raise RuntimeError(f"{len(errors)} errors and {count:.0f} takeovers; memory went from {middle:.0f} to {last:.0f} MiB")


if __name__ == "__main__":
    run_main(main)
