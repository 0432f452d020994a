"""Runs real libraries and tools, unmodified, and compares the outcomes and versions with docs/reference/redis-libraries.md.

A scenario is a program that takes the ports of three nodes. It raises an AssertionError if a result is wrong, and lets the
errors of its library end it.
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
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
PAGE = HERE.parents[2] / "docs/reference/redis-libraries.md"
# Seconds. Only a scenario that hangs takes that long.
PATIENCE = 180
WORKS, LOUD, HIDDEN, WRONG = "works", "fails loudly", "hides a refusal", "SILENTLY WRONG"


def uses(tools):
    """For each name: the package whose version the page states, and the command."""
    python = tools / "python/bin/python"
    web, queues, ordered, cli = ([python, HERE / f"python/{name}.py"] for name in ("web", "queues", "ordered", "tools"))
    php, ruby = ["php", HERE / "php/scenarios.php"], ["ruby", HERE / "ruby/scenarios.rb"]
    stores, lock = ["node", tools / "node/stores.mjs"], [sys.executable, HERE / "lock.py"]
    java = ["java", "-ea", "-XX:TieredStopAtLevel=1", "-cp", tools / "java/*"]
    jobs, old_celery = [python, "-B", HERE / "jobs.py"], [tools / "celery-5.3/bin/python", queues[1]]
    counters, locks = tools / "clients/counters", tools / "clients/locks"
    return {
        "django": ("python django", [*web, "django_cache"]),
        "django-redis": ("clients/python django_redis", [counters / "django-redis"]),
        "flask-caching": ("python flask_caching", [*web, "flask_caching"]),
        "keyv": ("node keyv", [*stores, "keyv"]),
        "symfony": ("debian php-symfony-cache", [*php, "symfony"]),
        "symfony-tags": ("debian php-symfony-cache", [*php, "symfony_tags"]),
        "cashews": ("python cashews", [python, HERE / "python/tags.py"]),
        "gateway": ("java spring-cloud-gateway-server-webflux", [*java, HERE / "java/Gateway.java"]),
        "redisson": ("java redisson", [*java, HERE / "java/RedissonLock.java"]),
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
        "pyrate-limiter": ("python pyrate_limiter", [*ordered, "pyrate_limiter"]),
        "rack-attack": ("debian ruby-rack-attack", [*ruby, "rack_attack"]),
        "rate-limit-redis": ("clients/node rate-limit-redis", [counters / "rate-limit-redis"]),
        "rate-limiter-flexible": ("clients/node rate-limiter-flexible", [counters / "rate-limiter-flexible"]),
        "redis-py-lock": ("clients/python redis", [*lock, locks / "redis-py"]),
        "redlock": ("clients/node redlock", [*lock, locks / "redlock"]),
        "symfony-lock": ("debian php-symfony-lock", [*php, "symfony_lock"]),
        "redis-semaphore": ("node redis-semaphore", ["node", tools / "node/semaphore.mjs"]),
        "redislock": ("go github.com/bsm/redislock", [tools / "go/redislock"]),
        "python-redis-lock": ("python python_redis_lock", [*queues, "redis_lock"]),
        "socket-io": ("node @socket.io/redis-adapter", ["node", tools / "node/socket-io.mjs"]),
        "apscheduler": ("python apscheduler", [*ordered, "apscheduler"]),
        "celery-results": ("python celery", [*queues, "celery_results"]),
        "celery-broker": ("python celery", [*queues, "celery_broker"]),
        "celery-5.3": ("celery-5.3 celery", [*old_celery, "celery_broker"]),
        "celery-5.3-restore": ("celery-5.3 celery", [*old_celery, "celery_restore"]),
        "channels": ("python channels_redis", [*queues, "channels"]),
        "rq": ("python rq", [*queues, "rq"]),
        "bullmq": ("node bullmq", ["node", tools / "node/bullmq.mjs"]),
        "sidekiq": ("debian ruby-sidekiq", [*jobs, "sidekiq"]),
        **{name: ("python huey", [*jobs, name]) for name in ("huey", "huey-priority")},
        "huey-acks": ("python huey", [*queues, "huey_acks"]),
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


def documented():
    """For each name: the version, and if it does not work, the start of the error or the labels of the hidden refusal."""
    outcome = r"(?:yes \||no \| `([^`]+)`|`(\w+)`, `(\w+)` \|)"
    rows = re.findall(rf"^\|[^|]+\| (\S+) \| {outcome}[^|]*\| `(\S+)` \|$", PAGE.read_text(), re.MULTILINE)
    labels = '{{command="{}",reason="{}"}}'.format
    return {name: (release, error, command and labels(command, reason)) for release, error, command, reason, name in rows}


def refusals(ports, labels):
    """Sums a series of kvasir_redis_refusals_total over the nodes with these Redis ports."""
    opener, total = urllib.request.build_opener(urllib.request.ProxyHandler({})), 0
    for port in ports:
        with opener.open(f"http://127.0.0.1:{port - 100}/metrics", timeout=PATIENCE) as page:
            lines = page.read().decode().splitlines()
        total += sum(float(line.split()[1]) for line in lines if line.startswith(f"kvasir_redis_refusals_total{labels}"))
    return total


def request(port, command):
    with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.makefile().readline().strip()


@contextmanager
def process_group(command, log, **options):
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True, **options)
    try:
        yield child
    finally:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGTERM)
        child.wait()


class Server(NamedTuple):
    ports: list[int]
    child: subprocess.Popen
    log: Path

    def expect(self, text):
        deadline = time.monotonic() + PATIENCE
        while text not in (output := self.log.read_text()):
            if self.child.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{self.child.args[0]} did not print `{text}`. try: another --base-port\n{output}")
            time.sleep(0.05)

    def order(self, command, reply):
        self.child.stdin.write(f"{command}\n".encode())
        self.child.stdin.flush()
        self.expect(reply)


@contextmanager
def server(kvasir, base_port):
    """Yields a server with three ports: those of `kvasir dev`, or without `kvasir` that of one Redis."""
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/log", "w") as log:
        if kvasir:
            ports, ready = [base_port + 300 + node for node in range(3)], "nodes are ready"
            command = [kvasir, "dev", "--base-port", str(base_port)]
        else:
            ports, ready = [base_port + 300] * 3, "Ready to accept connections"
            command = ["redis-server", "--bind", "127.0.0.1", "--port", str(ports[0]), "--save", "", "--dir", folder]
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
            status = child.wait(PATIENCE)
        log.seek(0)
        output = log.read()
    if "AssertionError" in output:
        return WRONG, output
    if status in (0, None):
        return WORKS if status == 0 else "HANGS", output
    return LOUD if error and error in output else "FAILS", output


def main():
    parser = argparse.ArgumentParser(prog="tests/run applications", description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help="from the last column of the page; all by default")
    parser.add_argument("--redis", action="store_true", help="check the scenarios against Redis, where all must work")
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
    outcomes, problems = [], []
    with server(None if arguments.redis else arguments.kvasir, arguments.base_port) as (ports, *_):
        for name, (package, command) in scenarios.items():
            if arguments.names and name not in arguments.names:
                continue
            if (reply := request(ports[0], "FLUSHALL")) != "+OK":
                sys.exit(f"FLUSHALL before {name}: {reply}")
            (release, error, hidden), installed, began = page[name], version(arguments.tools, package), time.monotonic()
            expected = WORKS if arguments.redis else HIDDEN if hidden else LOUD if error else WORKS
            counted = expected == HIDDEN and refusals(ports, hidden)
            outcome, output = run([*command, *map(str, ports)], error, arguments.tools)
            if (outcome, expected) == (WRONG, HIDDEN) and refusals(ports, hidden) > counted:
                outcome = HIDDEN
            print(f"{name:22} {installed:8} {outcome:16}{time.monotonic() - began:5.1f} s", flush=True)
            outcomes.append(outcome)
            if outcome != expected:
                problems.append(f"{name}: {outcome}, expected: {expected}" + f" with `{error}`" * (expected == LOUD))
            if installed != release:
                problems.append(f"{name}: {installed} is installed, but {PAGE.name} says {release}")
            if outcome != expected or arguments.verbose:
                # Without the stack frames of Java and Node.js, which would bury the message.
                lines = [line for line in output.splitlines() if not line.lstrip().startswith("at ")]
                print("".join(f"    {line[:400]}\n" for line in lines[-40:]), end="")
    print(", ".join(f"{outcome}: {outcomes.count(outcome)}" for outcome in dict.fromkeys([WORKS, LOUD, *outcomes])))
    sys.exit("\n".join(problems) or 0)


if __name__ == "__main__":
    # The servers and scenarios are in process groups of their own, which only unwinding ends.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    main()
