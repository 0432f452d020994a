"""The Redis port against Kvrocks, Valkey and Redis under redis-benchmark; for `tests/run bench redis`.

Each turn starts a fresh server, gives it keys and asks for each row once. The figures are medians over the turns.
With --before, another program of Kvasir takes the place of the peers.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from functools import partial

# The first of a thousand ports.
BASE_PORT = int(os.environ.get("KVASIR_BENCH_PORT", 18600))
REDIS_PORT = BASE_PORT + 999
BEFORE_BASE_PORT = BASE_PORT + 500
TICK_US = 1_000_000 / os.sysconf("SC_CLK_TCK")
LOAD = ["-h", "127.0.0.1", "-c", "50", "-r"]
# Different keys of strings, and different fields and members: redis-benchmark puts all of them into one hash and one set.
KEYS, PARTS = 1_000_000, 10_000
STRINGS, TYPES = ("set", "get"), ("incr", "hset", "sadd")
# For each durability of Kvasir, the closest setting of Redis and Valkey, and of Kvrocks. Kvrocks has no periodic sync:
# with `no` it leaves its write-ahead log to the kernel, which is slightly weaker.
APPENDFSYNC = {"periodic": "everysec", "group": "always"}
ROCKSDB_SYNC = {"periodic": "no", "group": "yes"}
# Kvrocks shares a sync only between workers, so its best count depends on the workload. Its default is 8.
KVROCKS_WORKERS = {"Kvrocks, 1 worker": 1, "Kvrocks, 8 workers": 8}
# Nodes, and workers of each.
SHAPES = {"1 worker": (1, 1), "2 workers": (1, 2), "3 nodes": (3, 1)}
# Requests of a row, by the length of its pipeline.
REQUESTS = {1: 50_000, 16: 300_000}
WARM_UP = 100_000
# Two programs take turns this often within a row, since the speed of a machine changes within seconds.
SLICES = 5


class Server:
    """A process with all of its children, and the port to ask."""

    def __init__(self, command, port):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                raise SystemExit(f"port {port}: {error.strerror}; choose other ports with KVASIR_BENCH_PORT") from None
        self.port = port
        self.folder = tempfile.mkdtemp()
        command = [word.replace("FOLDER", self.folder) for word in command]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True)

    def __enter__(self):
        try:
            return self.wait_until_ready(self.port)
        except BaseException:
            # `with` ends only what it has entered.
            self.__exit__()
            raise

    def wait_until_ready(self, port):
        for _ in range(300):
            if self.process.poll() is not None:
                break
            try:
                with socket.create_connection(("127.0.0.1", port), 1) as client:
                    client.settimeout(5)
                    client.sendall(b"SET first 1\r\n")
                    if client.recv(99).startswith(b"+OK"):
                        return self
            except OSError:
                pass
            time.sleep(0.1)
        raise SystemExit(f"{self.process.args[0]} does not answer Redis clients at port {port}")

    def __exit__(self, *_):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGTERM)
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            os.killpg(self.process.pid, signal.SIGKILL)
        shutil.rmtree(self.folder)

    def console(self, line):
        """Types a command into `kvasir dev`."""
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def processes(self):
        """Every process that it started, as `/proc/PID/stat` has it after the name."""
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open(f"/proc/{pid}/stat") as file:
                    fields = file.read().rpartition(")")[2].split()
            except OSError:
                continue
            if int(fields[3]) == self.process.pid:
                yield pid, fields

    def processor_us(self):
        """Processor time of all of them."""
        return TICK_US * sum(int(fields[11]) + int(fields[12]) for _, fields in self.processes())

    def memory_mib(self):
        """The most memory that each of them held."""
        for pid, _ in self.processes():
            with open(f"/proc/{pid}/status") as file:
                yield next(int(line.split()[1]) / 1024 for line in file if line.startswith("VmHWM"))


def redis(program, durability):
    command = f"{program} --port {REDIS_PORT} --bind 127.0.0.1 --dir FOLDER --appendonly yes"
    return Server([*command.split(), "--appendfsync", APPENDFSYNC[durability], "--save", ""], REDIS_PORT)


def kvrocks(workers, durability):
    command = f"kvrocks --port {REDIS_PORT} --bind 127.0.0.1 --dir FOLDER --log-dir FOLDER --workers {workers}"
    return Server([*command.split(), "--rocksdb.write_options.sync", ROCKSDB_SYNC[durability]], REDIS_PORT)


@contextlib.contextmanager
def kvasir(program, nodes, workers, durability, settings=(), base_port=BASE_PORT, datacenters=1):
    words = f"dev --nodes {nodes} --datacenters {datacenters} --base-port {base_port} --keep FOLDER --set workers.count={workers}"
    with Server([program, *words.split(), *(f"--set={setting}" for setting in settings)], base_port + 300) as server:
        for node in range(1, nodes):
            server.wait_until_ready(server.port + node)
        http_json("PUT", base_port, "/v1/buckets/redis-0", {"durability": durability})
        yield server


def http_json(method, port, path, body=None):
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", body and json.dumps(body).encode(), method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def table(caption, header, rows):
    """Prints Markdown."""
    print(f"\n{caption}:\n")
    for cells in header, ["---"] + ["--:"] * (len(header) - 1), *rows:
        print(f"| {' | '.join(cells)} |", flush=True)


def ask(server, test, pipeline, requests):
    """Requests a second, the 99th percentile in milliseconds, and processor time of a request in microseconds."""
    different, value_bytes = (PARTS, 20) if test in TYPES else (KEYS, 200)
    command = ["redis-benchmark", "-p", str(server.port), *LOAD, str(different), "-d", str(value_bytes)]
    command += ["-P", str(pipeline), "-n", str(requests), "-t", test]
    before = server.processor_us()
    lines = subprocess.run([*command, "--csv"], check=True, capture_output=True, text=True, timeout=300).stdout
    spent = (server.processor_us() - before) / requests
    figures = [field.strip('"') for field in lines.splitlines()[-1].split(",")]
    return float(figures[1]), float(figures[6]), spent


def ask_fewer_writes(server, test, pipeline, requests):
    """For a server that syncs each write, and would take minutes. MSET adds the other keys, so that GETs hit as often."""
    if test == "get":
        return ask(server, test, pipeline, requests)
    measured, batch = requests // 25, 500
    result = ask(server, test, pipeline, measured)
    if test == "set":
        command = f"redis-benchmark -h 127.0.0.1 -p {server.port} -c 1 -r {KEYS} -n {(requests - measured) // batch} MSET"
        subprocess.run(command.split() + ["key:__rand_int__", "x" * 200] * batch, check=True, capture_output=True, timeout=300)
    return result


def large_hash(server):
    """Fields a second with which one client makes a hash of 10,000, and the most memory in MiB that a process held."""
    fields, together = 10_000, 100
    with socket.create_connection(("127.0.0.1", server.port), 60) as client, client.makefile("rb") as answers:
        began = time.monotonic()
        for first in range(0, fields, together):
            numbers = range(first, first + together)
            client.sendall("".join(f"HSET large field:{n} {'x' * 20}\r\n" for n in numbers).encode())
            said = {answers.readline() for _ in numbers}
            if said != {b":1\r\n"}:
                raise SystemExit(f"a field was not written: {said}")
        return fields / (time.monotonic() - began), max(server.memory_mib())


def print_settings(program, durabilities):
    for each in program, "kvrocks", "valkey-server", "redis-server":
        print("-", subprocess.check_output([each, "--version"], text=True).partition(" sha=")[0].strip())
    for durability in durabilities:
        print(
            f"- `{durability}`: Kvrocks with `rocksdb.write_options.sync {ROCKSDB_SYNC[durability]}`,",
            f"Valkey and Redis with `appendfsync {APPENDFSYNC[durability]}` and no snapshots",
        )
    print("- All other settings are defaults.")


def print_results(rows, systems):
    """`rows` has what `ask` returned, by workload, system and turn."""
    for column, (caption, style) in enumerate((("Requests/s", ",.0f"), ("p99, ms", ".1f"), ("CPU time per request, µs", ".1f"))):
        lines = []
        for row, results in rows.items():
            medians = {system: statistics.median(turn[column] for turn in results[system]) for system in systems}
            cells = {system: format(median, style) for system, median in medians.items()}
            if column == 0:
                for shape in SHAPES:
                    cells[shape] += f" ({medians[shape] / max(map(medians.get, KVROCKS_WORKERS)):.2f})"
            lines.append([row, *cells.values()])
        header = ["Workload", *(f"Kvasir, {system}" if system in SHAPES else system for system in systems)]
        table(caption + (" (ratio to the faster Kvrocks)" if column == 0 else ""), header, lines)


def beside_peers(program, turns, tests, durabilities):
    systems = {
        "Redis": partial(redis, "redis-server"),
        "Valkey": partial(redis, "valkey-server"),
        **{name: partial(kvrocks, workers) for name, workers in KVROCKS_WORKERS.items()},
        **{name: partial(kvasir, program, *shape) for name, shape in SHAPES.items()},
    }
    print_settings(program, durabilities)
    rows, large = {}, {}
    for turn in range(turns):
        for durability in durabilities:
            for system, start in systems.items():
                print(f"turn {turn + 1}, {durability}: {system}", file=sys.stderr)
                measure = ask_fewer_writes if system in KVROCKS_WORKERS and durability == "group" else ask
                with start(durability) as server:
                    measure(server, tests[0], 16, WARM_UP)
                    for pipeline, requests in REQUESTS.items():
                        for test in tests:
                            row = f"{test.upper()}, pipeline {pipeline}, `{durability}`"
                            rows.setdefault(row, {}).setdefault(system, []).append(measure(server, test, pipeline, requests))
                    if tests == TYPES:
                        large.setdefault(system, []).append(large_hash(server))
    print_results(rows, systems)
    print()
    for system, figures in large.items():
        rate, memory = (statistics.median(column) for column in zip(*figures, strict=True))
        print(f"{system}: a hash of 10,000 fields at {rate:,.0f} fields/s, {memory:,.0f} MiB held at most")


def times_as_fast(new, old, test, pipeline, requests, turn):
    """The rate of one server by that of another, both asked for the same requests in slices."""
    seconds = {new: 0.0, old: 0.0}
    share = requests // SLICES
    for number in range(SLICES):
        # Whoever comes second meets what the first still does in the background.
        for server in (new, old) if (turn + number) % 2 else (old, new):
            seconds[server] += share / ask(server, test, pipeline, share)[0]
    return seconds[old] / seconds[new]


def beside_before(program, before, turns, tests, durabilities):
    rows = {}
    for turn in range(turns):
        for durability in durabilities:
            for system, shape in SHAPES.items():
                with (
                    kvasir(program, *shape, durability) as new,
                    kvasir(before, *shape, durability, base_port=BEFORE_BASE_PORT) as old,
                ):
                    times_as_fast(new, old, tests[0], 16, WARM_UP, turn)
                    for pipeline, requests in REQUESTS.items():
                        for test in tests:
                            row = f"{test.upper()}, pipeline {pipeline}, `{durability}`"
                            rows.setdefault(row, {}).setdefault(system, []).append(
                                times_as_fast(new, old, test, pipeline, requests, turn)
                            )
    print(f"| op/s, times those before | {' | '.join(SHAPES)} |")
    print("|---" * (1 + len(SHAPES)) + "|")
    for row, systems in rows.items():
        cells = [f"{statistics.median(each):.2f} ({min(each):.2f} to {max(each):.2f})" for each in systems.values()]
        print(f"| {row} | {' | '.join(cells)} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvasir", required=True, help="the program")
    parser.add_argument("--before", metavar="FILE", help="another program of Kvasir, to compare with instead of the peers")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--types", action="store_true", help="counters, hashes and sets instead of strings")
    parser.add_argument("--durability", choices=APPENDFSYNC, help="only this one (default: both; periodic with --types)")
    wish = parser.parse_args()
    if wish.before and not shutil.which(wish.before):
        parser.error(f"--before: {wish.before} is no program; name the file of a kvasir that has the Redis port")
    tests = TYPES if wish.types else STRINGS
    durabilities = [wish.durability] if wish.durability else ["periodic"] if wish.types else list(APPENDFSYNC)
    if wish.before:
        beside_before(wish.kvasir, wish.before, wish.turns, tests, durabilities)
    else:
        beside_peers(wish.kvasir, wish.turns, tests, durabilities)


if __name__ == "__main__":
    main()
