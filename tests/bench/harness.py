"""What all benchmarks share: starting servers, talking to them, and printing tables."""

import argparse
import contextlib
import fnmatch
import json
import os
import re
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

HOST = "127.0.0.1"
# The first of a thousand ports.
BASE_PORT = int(os.environ.get("KVASIR_BENCH_PORT", 18600))
# Port offsets of `kvasir dev`.
HTTP, ADMIN, REDIS = 0, 200, 300
# Gives new Redis databases the mode `serial`.
SERIAL = "redis.serial_by_default=true"
TICK_US = 1_000_000 / os.sysconf("SC_CLK_TCK")


class ErrorReply(OSError):
    """A server answered with an error. Callers treat that like a broken connection."""


def encode(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def parse_line(line):
    """The type of a reply, and the text or number that follows it."""
    kind, rest = line[:1], line[1:-2].decode()
    if not line.endswith(b"\r\n"):
        raise ConnectionError("the connection was closed")
    if kind == b"-":
        raise ErrorReply(rest)
    return kind, rest if kind == b"+" else None if kind != b":" and rest == "-1" else int(rest)


def read_reply(file):
    kind, value = parse_line(file.readline())
    if value is None or kind in b"+:":
        return value
    return file.read(value + 2)[:-2].decode() if kind == b"$" else [read_reply(file) for _ in range(value)]


async def receive_reply(reader):
    """`read_reply` for asyncio."""
    kind, value = parse_line(await reader.readline())
    if value is None or kind in b"+:":
        return value
    if kind == b"$":
        return (await reader.readexactly(value + 2))[:-2].decode()
    return [await receive_reply(reader) for _ in range(value)]


def pipeline(port, commands):
    """The replies to Redis commands, on a new connection."""
    with socket.create_connection((HOST, port), 60) as client, client.makefile("rb") as replies:
        client.sendall(b"".join(encode(*words) for words in commands))
        return [read_reply(replies) for _ in commands]


def call(port, *words):
    return pipeline(port, [words])[0]


def http_text(method, port, path, body=None):
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(f"http://{HOST}:{port}{path}", data, method=method), timeout=60) as reply:
        return reply.read().decode()


def http_json(method, port, path, body=None):
    return json.loads(http_text(method, port, path, body))


def metrics(port):
    """Those of an admin port, by name and labels."""
    lines = re.findall(r"^(\w.*) (\S+)$", http_text("GET", port, "/metrics"), re.MULTILINE)
    return {name: float(value) for name, value in lines}


def until(what, done, patience=60):
    """Seconds until a condition holds."""
    began, reason = time.monotonic(), ""
    while time.monotonic() < began + patience:
        try:
            if done():
                return time.monotonic() - began
        except OSError as error:
            reason = f": {error}"
        time.sleep(0.1)
    raise RuntimeError(f"timed out waiting until {what}{reason}")


class Server:
    """A process with all of its children. FOLDER in its command is a temporary folder, with `config` in a file of that name."""

    def __init__(self, command, port, config=None):
        self.command, self.port, self.config = command, port, config

    def __enter__(self):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((HOST, self.port))
            except OSError as error:
                raise RuntimeError(f"port {self.port}: {error.strerror}; choose other ports with KVASIR_BENCH_PORT") from None
        self.folder, self.log = tempfile.TemporaryDirectory(), tempfile.TemporaryFile()
        if self.config:
            Path(self.folder.name, "config").write_text(self.config)
        self.start()
        return self

    def start(self):
        command = [word.replace("FOLDER", self.folder.name) for word in self.command]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self.log, stderr=self.log, start_new_session=True)

    def __exit__(self, *_):
        # The data is thrown away, and a frozen process would ignore other signals.
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.process.wait()
        until("the server has ended", lambda: not self.processes())
        self.log.close()
        self.folder.cleanup()

    def wait_until(self, ready, *arguments):
        """Waits until `ready(*arguments)` holds, and fails with the server's output if it exits."""
        name = f"{self.command[0]} at port {self.port}"
        until(f"{name} is ready", lambda: self.process.poll() is not None or ready(*arguments))
        if self.process.poll() is not None:
            self.log.seek(0)
            raise RuntimeError(f"{name} exited:\n{self.log.read()[-2000:].decode(errors='replace')}")

    def console(self, line):
        """Types a command into `kvasir dev`."""
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def processes(self):
        """The CPU time in µs of each of its processes, by id. It includes children that have ended, such as Valkey's forks."""
        found = {}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            with contextlib.suppress(OSError):
                if os.getsid(pid) == self.process.pid:
                    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                    if fields[0] != "Z" or int(fields[17]) > 1:
                        found[pid] = TICK_US * sum(map(int, fields[11:15]))
        return found

    def nodes(self):
        """The same without `kvasir dev` itself."""
        return {pid: spent for pid, spent in self.processes().items() if pid != self.process.pid}

    def counters(self, file, name):
        """A number in `/proc/PID/FILE`, for each process."""
        for pid in self.processes():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                yield from map(int, re.findall(rf"^{name}:\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE))

    def peak_memory_mib(self):
        return max(self.counters("status", "VmHWM")) / 1024


@contextlib.contextmanager
def kvasir(program, nodes, workers=None, durability=None, settings=(), base_port=BASE_PORT, datacenters=1):
    """`kvasir dev`, with one key, `first`. Its port is the Redis port of the first node."""
    words = f"dev --nodes {nodes} --datacenters {datacenters} --base-port {base_port} --keep FOLDER".split()
    words += [f"--set=workers.count={workers}"] if workers else []
    with Server([program, *words, *(f"--set={setting}" for setting in settings)], base_port + REDIS) as server:
        for node in range(nodes):
            server.wait_until(http_json, "GET", base_port + ADMIN + node, "/readyz?verbose=true")
            server.wait_until(call, server.port + node, "SET", "first", 1)
        if durability:
            http_json("PUT", base_port, "/v1/buckets/redis-0", {"durability": durability})
        yield server


def owner_flags(server, nodes, key):
    """For each node of `kvasir dev`, whether it owns a Redis key."""
    admin = server.port - REDIS + ADMIN
    owners = {owner["node"] for owner in http_json("GET", admin, f"/v1/owners?bucket=redis-0&key={key}")["owners"]}
    return [http_json("GET", admin + node, "/v1/status")["answeredBy"] in owners for node in range(nodes)]


@contextlib.contextmanager
def kvrocks(workers, durability, options=(), port=BASE_PORT + 999):
    """Kvrocks has no periodic sync: it leaves its write-ahead log to the kernel, which is slightly weaker."""
    words = f"kvrocks --port {port} --bind {HOST} --dir FOLDER --log-dir FOLDER --workers {workers}".split()
    with Server([*words, "--rocksdb.write_options.sync", "yes" if durability == "group" else "no", *options], port) as server:
        server.wait_until(call, port, "PING")
        yield server


def has_two_replicas(port):
    return call(port, "INFO", "replication").count("state=online") == 2


@contextlib.contextmanager
def valkey(port, synced, proxy_port=None):
    """A primary and two replicas, on consecutive ports. The replicas reach the primary through `proxy_port`, if given."""
    # By default, a full sync waits five seconds for further replicas.
    common = f"valkey-server --bind {HOST} --dir FOLDER --repl-diskless-sync-delay 0".split()
    common += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""] if synced else []
    with contextlib.ExitStack() as stack:
        servers = []
        for own in range(port, port + 3):
            role = "--replica-announce-port" if own == port else f"--replicaof {HOST}"
            servers.append(stack.enter_context(Server(common + f"--port {own} {role} {proxy_port or port}".split(), own)))
            servers[-1].wait_until(call, own, "PING")
        servers[0].wait_until(has_two_replicas, port)
        wait = ("WAITAOF", 1, 2, 1000) if synced else ("WAIT", 2, 1000)
        servers[0].wait_until(lambda: pipeline(port, [("SET", "first", 1), wait])[1] in (2, [1, 2]))
        yield servers


def print_versions(*programs):
    for program in filter(None, programs):
        print("-", subprocess.check_output([program, "--version"], text=True).splitlines()[0].partition(" sha=")[0])


def print_row(*cells):
    print(f"| {' | '.join(cells)} |", flush=True)


def table(caption, header, rows=()):
    """Prints Markdown. `print_row` adds to it."""
    print(f"\n{caption}:\n")
    for cells in header, ["---"] + ["--:"] * (len(header) - 1), *rows:
        print_row(*cells)


def median_and_range(values, style=".2f"):
    median, low, high = (format(pick(values), style) for pick in (statistics.median, min, max))
    return median if low == high else f"{median} ({low}–{high})"


def executable(text):
    if not shutil.which(text):
        raise argparse.ArgumentTypeError(f"{text} is not an executable")
    return text


def positive(kind, default, meaning):
    """The keywords of an option that takes a positive number."""

    def number(text):
        if not kind(text) > 0:
            raise argparse.ArgumentTypeError(f"{text} is not positive")
        return kind(text)

    return {"type": number, "default": default, "metavar": "N", "help": f"{meaning} (default: {default})"}


def some_of(names):
    """The keywords of an option that selects names by comma-separated patterns."""

    def select(text):
        patterns = text.split(",")
        for pattern in patterns:
            if not fnmatch.filter(names, pattern):
                raise argparse.ArgumentTypeError(f"'{pattern}' matches none of {', '.join(names)}")
        return [name for name in names if any(fnmatch.fnmatch(name, pattern) for pattern in patterns)]

    return {"type": select, "default": "*", "metavar": "A,B", "help": f"of {', '.join(names)}; * is a wildcard"}


def argument_parser(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kvasir", type=executable, metavar="FILE", required=True, help="the binary; tests/run builds one")
    return parser


def run_main(main):
    # Servers have process groups of their own, and would survive the signal.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        main()
    except (RuntimeError, OSError) as error:
        sys.exit(f"FAILED: {str(error) or repr(error)}")
    except KeyboardInterrupt:
        sys.exit("interrupted")
