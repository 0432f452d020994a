"""Runs real libraries and tools, unmodified, and compares the outcomes and versions with docs/reference/redis-libraries.md.

A scenario is a program that takes the ports of three nodes. It raises an AssertionError if a result is wrong, and lets the
errors of its library end it. If the library had accepted jobs or messages before that, it also prints STRANDED.
"""

import argparse
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
PAGE = HERE.parents[2] / "docs/reference/redis-libraries.md"
# Seconds. Only a scenario that hangs takes that long.
TIMEOUT = 180
WORKS, LOUD, STRANDS, HIDDEN, WRONG = "works", "fails loudly", "strands work", "hides a refusal", "SILENTLY WRONG"
STRANDED = "accepted work was never done"
# In the order of the page's columns.
MODES = ("serial", "redis")
REFUSALS = "kvasir_redis_refusals_total"


def uses(tools):
    """For each name: the package whose version the page states, and the command."""
    python = tools / "python/bin/python"
    web, queues, ordered, cli = ([python, HERE / f"python/{name}.py"] for name in ("web", "queues", "ordered", "tools"))
    php, ruby = ["php", HERE / "php/scenarios.php"], ["ruby", HERE / "ruby/scenarios.rb"]
    stores, lock = ["node", tools / "node/stores.mjs"], [sys.executable, HERE / "lock.py"]
    java = ["java", "-ea", "-XX:TieredStopAtLevel=1", "-cp", tools / "java/*"]
    redisson, go = [*java, HERE / "java/RedissonObjects.java"], tools / "go/scenarios"
    old_celery = [tools / "celery-5.3/bin/python", queues[1]]
    counters, locks = tools / "clients/counters", tools / "clients/locks"
    job_queues = {
        "sidekiq": "debian ruby-sidekiq",
        **dict.fromkeys(["huey", "huey-priority", "huey-acks"], "python huey"),
        "celery-broker": "python celery",
        "celery-5.3": "celery-5.3 celery",
        "asynq": "go github.com/hibiken/asynq",
        "arq": "arq arq",
        "laravel": "debian php-illuminate-queue",
        **{name: f"python {name}" for name in ("dramatiq", "rq")},
        **{name: f"node {name}" for name in ("bull", "bullmq", "node-resque")},
    }
    streams = [python, "-B", HERE / "python/streams.py"]
    jobs = [sys.executable, "-B", HERE / "jobs.py", "--tools", tools]
    return {
        "django": ("python django", [*web, "django_cache"]),
        "django-redis": ("clients/python django_redis", [counters / "django-redis"]),
        "flask-caching": ("python flask_caching", [*web, "flask_caching"]),
        "keyv": ("node keyv", [*stores, "keyv"]),
        "symfony": ("debian php-symfony-cache", [*php, "symfony"]),
        "symfony-tags": ("debian php-symfony-cache", [*php, "symfony_tags"]),
        "cashews": ("python cashews", [python, HERE / "python/tags.py"]),
        "cacheops": ("python django_cacheops", [python, HERE / "python/orm_cache.py"]),
        "gateway": ("java spring-cloud-gateway-server-webflux", [*java, HERE / "java/Gateway.java"]),
        "redisson": ("java redisson", [*redisson, "lock"]),
        **{f"redisson-{name}": ("java redisson", [*redisson, name]) for name in ("map-cache", "rate-limiter")},
        "bottleneck": ("node bottleneck", ["node", tools / "node/bottleneck.mjs"]),
        "litellm": ("litellm litellm", [tools / "litellm/bin/python", HERE / "python/llm_limiter.py"]),
        "flask-session": ("python flask_session", [*web, "flask_session"]),
        "connect-redis": ("node connect-redis", [*stores, "current"]),
        "node-redis-4": ("node redis-4", [*stores, "old"]),
        "php-sessions": ("debian php-redis", [*php, "sessions"]),
        "php-locking": ("debian php-redis", [*php, "locking"]),
        "php-scan": ("debian php-redis", [*php, "scan"]),
        "spring-session": ("java spring-session-data-redis", [*java, HERE / "java/SpringSession.java"]),
        "langchain": ("python langchain_community", [*ordered, "langchain"]),
        "django-ratelimit": ("python django_ratelimit", [*web, "django_ratelimit"]),
        "flask-limiter": ("clients/python flask_limiter", [counters / "flask-limiter"]),
        "limits": ("python limits", [*ordered, "moving_window"]),
        "limits-sliding": ("python limits", [*ordered, "sliding_window"]),
        "pyrate-limiter": ("python pyrate_limiter", [*ordered, "pyrate_limiter"]),
        "rack-attack": ("debian ruby-rack-attack", [*ruby, "rack_attack"]),
        "rate-limit-redis": ("clients/node rate-limit-redis", [counters / "rate-limit-redis"]),
        "rate-limiter-flexible": ("clients/node rate-limiter-flexible", [counters / "rate-limiter-flexible"]),
        "redis-py-lock": ("clients/python redis", [*lock, locks / "redis-py"]),
        "redlock": ("clients/node redlock", [*lock, locks / "redlock"]),
        "symfony-lock": ("debian php-symfony-lock", [*php, "symfony_lock"]),
        "redis-semaphore": ("node redis-semaphore", ["node", tools / "node/semaphore.mjs"]),
        **{name: ("go github.com/bsm/redislock", [go, name]) for name in ("redislock", "redislock-multi")},
        "python-redis-lock": ("python python_redis_lock", [*queues, "redis_lock"]),
        "socket-io": ("node @socket.io/redis-adapter", ["node", tools / "node/socket-io.mjs"]),
        "apscheduler": ("python apscheduler", [*ordered, "apscheduler"]),
        "celery-results": ("python celery", [*queues, "celery_results"]),
        "celery-chords": ("python celery", [*queues, "celery_chords"]),
        "celery-restore": ("python celery", [*queues, "celery_restore"]),
        "celery-5.3-restore": ("celery-5.3 celery", [*old_celery, "celery_restore"]),
        "bullmq-events": ("node bullmq", ["node", tools / "node/bullmq-events.mjs"]),
        "rq-results": ("python rq", [*streams, "rq_results"]),
        "taskiq": ("python taskiq_redis", [*streams, "taskiq"]),
        "channels": ("python channels_redis", [*queues, "channels"]),
        **{name: (package, [*jobs, name, "--ports"]) for name, package in job_queues.items()},
        **{name: ("debian redis-tools", [*cli, name]) for name in ("scan", "bigkeys", "pipe", "stat", "rdb")},
        "migrate": ("debian redis-server", [*cli, "migrate"]),
        "exporter": ("exporter prometheus-redis-exporter", [*cli, "exporter"]),
        # Last, because its 100,000 tombstones slow down every later scan.
        "rails": ("debian ruby-activesupport", [*ruby, "rails"]),
    }


def version(tools, package):
    source, name = package.split()
    folder = tools / source
    if folder.name == "node":
        return json.loads((folder / "node_modules" / name / "package.json").read_text())["version"]
    if (folder / "pyvenv.cfg").exists():
        installed = (path.stem.lower().split("-") for path in folder.glob("lib/*/site-packages/*.dist-info"))
        return dict(installed)[name]
    if source == "go":
        return re.search(rf"{re.escape(name)} v(\S+)", (HERE / "go/go.mod").read_text())[1]
    if source == "java":
        return next(folder.glob(f"{name}-*.jar")).stem.removeprefix(f"{name}-")
    query = ["dpkg-query", "--show", name] if source == "debian" else ["dpkg-deb", "--show", *folder.glob("*.deb")]
    # Debian replaces a package with each security update, so only the release series can be pinned.
    return re.search(r"\t(?:\d+:)?(\d+\.\d+)", subprocess.check_output(query, text=True))[1]


class Expectation(NamedTuple):
    outcome: str
    # A part of the error, or the labels of a hidden refusal.
    detail: str = ""


def expectation(cell):
    if cell == "yes":
        return Expectation(WORKS)
    if match := re.fullmatch(r"(no|\*\*strands work\*\*): `([^`]+)`", cell):
        return Expectation(LOUD if match[1] == "no" else STRANDS, match[2])
    if match := re.fullmatch(r"\*\*silently wrong\*\*: `(\w+)`, `(\w+)`", cell):
        return Expectation(HIDDEN, f'{{command="{match[1]}",reason="{match[2]}"}}')
    sys.exit(f"{PAGE.name}: `{cell}` is not an outcome")


def documented():
    """For each name: the version, and the expectation in each mode."""
    rows = re.findall(r"^\|[^|]+\| (\S+) \| ([^|]+) \| ([^|]+) \|[^|]*\| `(\S+)` \|$", PAGE.read_text(), re.MULTILINE)
    return {name: (release, dict(zip(MODES, map(expectation, cells), strict=True))) for release, *cells, name in rows}


def metrics(ports, prefix):
    """Sums each series that begins with `prefix` over the nodes with these Redis ports."""
    opener, totals = urllib.request.build_opener(urllib.request.ProxyHandler({})), Counter()
    for port in ports:
        with opener.open(f"http://127.0.0.1:{port - 100}/metrics", timeout=TIMEOUT) as page:
            for line in page.read().decode().splitlines():
                if line.startswith(prefix):
                    series, value = line.removeprefix(prefix).rsplit(" ", 1)
                    totals[series] += float(value)
    return totals


def request(port, command):
    with socket.create_connection(("127.0.0.1", port), TIMEOUT) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.makefile().readline().strip()


@contextmanager
def process_group(command, log, stop=signal.SIGTERM, **options):
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True, **options)
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, stop)
        child.wait()


class Server(NamedTuple):
    ports: list[int]
    child: subprocess.Popen
    log: Path

    def expect(self, text, offset=0):
        deadline = time.monotonic() + TIMEOUT
        while text not in (output := self.log.read_text()[offset:]):
            if self.child.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{self.child.args[0]} did not print `{text}`. try: another --base-port\n{output}")
            time.sleep(0.05)

    def order(self, command, reply):
        offset = len(self.log.read_text())
        self.child.stdin.write(f"{command}\n".encode())
        self.child.stdin.flush()
        self.expect(reply, offset)


@contextmanager
def server(program, base_port, mode):
    """Yields a server with three ports: those of `kvasir dev` in one of MODES, or that of one Redis, `synced` or `volatile`."""
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w") as log:
        if mode in MODES:
            ports, ready = [base_port + 300 + node for node in range(3)], "nodes are ready"
            default = f"redis.serial_by_default={str(mode == 'serial').lower()}"
            command = [program, "dev", "--base-port", str(base_port), "--set", default]
        else:
            ports, ready = [base_port + 300] * 3, "Ready to accept connections"
            command = [program, "--bind", "127.0.0.1", "--port", str(ports[0]), "--save", "", "--dir", folder]
            command += ["--appendonly", "yes", "--appendfsync", "always"] if mode == "synced" else []
        with process_group(command, log) as child:
            started = Server(ports, child, Path(log.name))
            # Not by connecting: the port could be that of another server, which would then be flushed.
            started.expect(ready)
            yield started


def run(command, error, tools):
    """Returns the outcome and the output of a scenario. To fail loudly, it must show `error`."""
    # Some libraries prefer such variables to their arguments, and would reach a developer's own server.
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("REDIS", "CELERY", "RQ_"))}
    environment["PATH"] = f"{tools}/exporter/usr/bin:{environment['PATH']}"
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        status = None
        with process_group(command, log, env=environment) as child, suppress(subprocess.TimeoutExpired):
            status = child.wait(TIMEOUT)
        log.seek(0)
        output = log.read()
    if "AssertionError" in output:
        return WRONG, output
    if status in (0, None):
        return WORKS if status == 0 else "HANGS", output
    if not error or error not in output:
        return "FAILS", output
    return STRANDS if STRANDED in output else LOUD, output


def run_table(arguments, mode, scenarios, page):
    """Prints the outcome of each scenario in one mode, and returns what differs from the page."""
    outcomes, problems, started = [], [], time.monotonic()
    with server(arguments.kvasir if mode in MODES else "redis-server", arguments.base_port, mode) as (ports, *_):
        nodes = ports if mode in MODES else []
        for name, (_, command) in scenarios.items():
            if (reply := request(ports[0], "FLUSHALL")) != "+OK":
                sys.exit(f"FLUSHALL before {name}: {reply}")
            release, expectations = page[name]
            expected, detail = expectations.get(mode, Expectation(WORKS))
            began, before = time.monotonic(), metrics(nodes, REFUSALS)
            outcome, output = run([*command, *map(str, ports)], detail, arguments.tools)
            refused = metrics(nodes, REFUSALS) - before
            if outcome == WRONG and detail in refused:
                outcome = HIDDEN
            if outcome == WORKS and refused:
                outcome = "RAISES AN ALERT"
            print(f"{name:22} {release:8} {outcome:16}{time.monotonic() - began:5.1f} s", flush=True)
            outcomes.append(outcome)
            if outcome != expected:
                problems.append(f"{name}, {mode}: {outcome}, expected: {expected}" + f" with `{detail}`" * bool(detail))
            if outcome != expected or arguments.verbose:
                # Without the stack frames of Java and Node.js, which would bury the message.
                lines = [line for line in output.splitlines() if not line.lstrip().startswith("at ")]
                lines += [f"{REFUSALS}{labels} grew by {count:.0f}" for labels, count in refused.items()]
                print("".join(f"    {line[:400]}\n" for line in lines[-40:]), end="")
    counts = ", ".join(f"{outcome}: {count}" for outcome, count in Counter(outcomes).most_common())
    print(f"{counts}, in {time.monotonic() - started:.0f} s")
    return problems


def main():
    epilog = "With --rates it instead measures the job queues beside Valkey: see --rates --help."
    parser = argparse.ArgumentParser(prog="tests/run applications", description=__doc__.splitlines()[0], epilog=epilog)
    parser.add_argument("names", nargs="*", metavar="NAME", help="from the last column of the page; all by default")
    servers = parser.add_mutually_exclusive_group()
    servers.add_argument("--mode", choices=MODES, help="run only in this mode of Kvasir; both by default")
    servers.add_argument("--redis", action="store_true", help="check the scenarios against Redis, where all must work")
    parser.add_argument("--kvasir", metavar="FILE", help="use this binary instead of building one")
    parser.add_argument("--base-port", type=int, default=18100, help="as in `kvasir dev`")
    parser.add_argument("--verbose", action="store_true", help="show the output of every scenario")
    parser.add_argument("--tools", type=Path, required=True, help=argparse.SUPPRESS)
    arguments = parser.parse_intermixed_args()
    scenarios, page = uses(arguments.tools), documented()
    if unknown := set(arguments.names) - set(scenarios):
        parser.error(f"unknown: {' '.join(sorted(unknown))}. try: {' '.join(scenarios)}")
    if unmatched := set(scenarios) ^ set(page):
        sys.exit(f"{PAGE.name} needs one row for each scenario; these differ: {' '.join(sorted(unmatched))}")
    scenarios = {name: scenario for name, scenario in scenarios.items() if name in (arguments.names or scenarios)}
    problems = []
    for name, (package, _) in scenarios.items():
        release, expectations = page[name]
        if (installed := version(arguments.tools, package)) != release:
            problems.append(f"{name}: {installed} is installed, but {PAGE.name} says {release}")
        if expectations["serial"].outcome not in (WORKS, LOUD):
            problems.append(f"{name}: in the mode serial, a library must work or fail loudly")
    for mode in ["volatile"] if arguments.redis else [arguments.mode] if arguments.mode else MODES:
        print(f"\nKvasir in the mode {mode}:" if mode in MODES else "Redis:", flush=True)
        problems += run_table(arguments, mode, scenarios, page)
    sys.exit("\n".join(problems) or 0)


if __name__ == "__main__":
    # The servers and scenarios are in process groups of their own, which only unwinding ends.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
