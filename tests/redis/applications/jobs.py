"""Runs numbered jobs on ten workers of a job queue, and checks how often each one runs.

Each library has a producer and a worker program, which follow the variables that `Jobs` sets. A job appends its number to a
log. If the number ends in 5 the job is delayed, and if it is a multiple of 20 the job fails and is retried once. With asynq,
BullMQ and RQ, a job with a negative number kills the first worker that takes it.
"""

import argparse
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from run import HERE, MODES, STRANDED, TIMEOUT, metrics, process_group, request, server

# Many workers log an error and carry on.
REFUSAL = re.compile(r"CROSSSLOT|may use only one key|is not supported|unknown command")
# How many jobs `--rates` runs: enough for several seconds.
RATES = {
    **dict.fromkeys(["asynq", "bullmq", "sidekiq", "huey"], 10_000),
    **dict.fromkeys(["bull", "dramatiq", "laravel", "node-resque"], 5000),
    **dict.fromkeys(["arq", "celery", "rq"], 2000),
}
# These get back the jobs of a killed worker.
ACKNOWLEDGING = ["asynq", "bullmq", "rq"]
FAULTS = [*ACKNOWLEDGING, "sidekiq", "huey"]
# Fewer jobs would be done before the last fault.
FEWEST_JOBS = 2000


def programs(tools, library):
    """Returns the commands of the producer, and of five workers. That of RQ starts only one."""
    if library == "sidekiq":
        job = HERE / "ruby/job.rb"
        return ["ruby", job], ["sidekiq", "--require", job, "-c", "5", "-q", "urgent", "-q", "default"]
    if library == "asynq":
        program = [tools / "go/scenarios"]
    elif library == "laravel":
        program = ["php", HERE / "php/laravel.php"]
    elif library in ("bull", "bullmq", "node-resque"):
        program = ["node", tools / "node/jobs.mjs"]
    else:
        environment = library if library in ("arq", "celery-5.3") else "python"
        program = [tools / environment / "bin/python", "-B", HERE / "python/job_queues.py"]
    return [*program, "push"], [*program, "work"]


class Jobs:
    """The processes of one library, and the log of the jobs that they have run."""

    def __init__(self, tools, library, numbers, fallback_ports=(), job_seconds=0):
        self.library, self.stack = library, ExitStack()
        self.expected = Counter({number: 1 + (number % 20 == 0) for number in numbers})
        self.total = self.expected.total()
        self.producer_command, self.worker_command = programs(tools, library)
        self.producer, self.workers, self.runs, self.killed, self.quit = None, [], 0, 0, 0
        # A worker of RQ quits at any error reply, such as those of a node that was frozen. A service manager restarts it.
        self.may_quit = library == "rq" and bool(fallback_ports)
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "numbers").write_text("".join(f"{number}\n" for number in numbers))
        self.output = self.stack.enter_context(open(self.folder / "output", "a"))
        self.unread_output = self.stack.enter_context(open(self.output.name, errors="replace"))
        self.log = self.stack.enter_context(open(self.folder / "log", "w+b"))
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(("REDIS", "CELERY", "RQ_"))}
        self.variables |= {
            "JOB_LIBRARY": library,
            "JOB_NUMBERS": str(self.folder / "numbers"),
            "JOB_LOG": self.log.name,
            "JOB_FALLBACK_PORTS": " ".join(map(str, fallback_ports)),
            "JOB_SECONDS": f"{job_seconds:.3f}",
        }

    def close(self):
        self.stack.close()

    def environment(self, port):
        return self.variables | {"REDIS_URL": f"redis://127.0.0.1:{port}"}

    def start(self, command, port):
        # Workers that are asked to stop take several seconds.
        return self.stack.enter_context(process_group(command, self.output, signal.SIGKILL, env=self.environment(port)))

    def push(self, port, *arguments):
        self.producer = self.start([*self.producer_command, *arguments], port)
        return self.producer

    def work(self, ports):
        processes = 5 if self.library == "rq" else 1
        self.workers += [(self.start(self.worker_command, port), port) for port in ports for _ in range(processes)]

    def stop_workers(self):
        """Lets them finish the jobs that they have taken."""
        for worker, _ in self.workers:
            worker.terminate()
        for worker, _ in self.workers:
            worker.wait(TIMEOUT)

    def count(self):
        self.runs += self.log.read().count(b"\n")
        return self.runs

    def actual(self):
        return Counter(map(int, Path(self.log.name).read_text().split()))

    def messages(self):
        return Path(self.output.name).read_text(errors="replace")

    def errors(self):
        lines = [line for line in self.messages().splitlines() if re.search("(?i)error", line) and "planned" not in line]
        return "\n".join(line[:300] for line in lines[:10])

    def supervise(self):
        """Replaces the workers that have ended as expected. Ends the test if another process has failed, or logs a refusal."""
        for worker, port in list(self.workers):
            status = worker.poll()
            if status == -signal.SIGKILL:
                self.killed += 1
            elif status is not None and self.may_quit:
                self.quit += 1
            else:
                continue
            self.workers.remove((worker, port))
            self.workers.append((self.start(self.worker_command, port), port))
        has_ended = any(worker.returncode is not None for worker, _ in self.workers)
        if has_ended or self.producer.poll() or REFUSAL.search(self.unread_output.read()):
            if self.producer.wait(TIMEOUT):
                verdict = "the producer failed"
            else:
                time.sleep(3)
                ran = len(self.actual())
                verdict = f"{ran} of {len(self.expected)} jobs ran" + f": {STRANDED}" * (ran < len(self.expected) / 2)
            sys.exit(f"{self.messages()[:20_000]}\n{self.library}: {verdict}")

    def wait(self, is_done, timeout=60):
        """Returns when `is_done` holds, or when no job has run for `timeout` seconds."""
        progressed, supervised = time.monotonic(), 0
        while not is_done() and time.monotonic() < progressed + timeout:
            time.sleep(0.02)
            if self.runs < self.count():
                progressed = time.monotonic()
            if time.monotonic() > supervised + 0.5:
                self.supervise()
                supervised = time.monotonic()

    def wait_for(self, runs):
        self.wait(lambda: self.runs >= runs)
        assert self.runs >= runs, f"{self.library}: stalled after {self.runs:,} of {self.total:,} runs\n{self.errors()}"

    def wait_until_empty(self, port):
        """Returns when the library itself holds no job that waits, runs or has failed for good."""
        self.wait(lambda: self.producer.poll() == 0)
        assert self.producer.poll() == 0, f"{self.library}: the producer hangs\n{self.errors()}"
        self.wait(lambda: self.runs >= self.total, 10)
        # If a fault interrupts RQ's cleanup, its lock stays taken for 15 minutes.
        deadline = time.monotonic() + 2 * TIMEOUT + 900 * (self.library == "rq")
        command = [*self.worker_command[:-1], "unfinished"]
        while left := int(subprocess.check_output(command, env=self.environment(port), timeout=TIMEOUT)):
            assert time.monotonic() < deadline, f"{self.library}: {left} jobs stay in the queue\n{self.errors()}"
            self.wait(lambda: False, 2)

    def check(self, repeats=0):
        """Every job must run as often as planned, and at most `repeats` runs may come on top. Returns how many did."""
        self.wait(lambda: self.runs >= self.total)
        # A few more polls of the schedulers, in case a job runs again.
        self.wait(lambda: False, 2)
        actual = self.actual()
        missing, extra = self.expected - actual, actual - self.expected
        assert not missing and extra.total() <= repeats, (
            f"{self.library}: {len(missing)} jobs ran too rarely, such as {sorted(missing)[:20]}, "
            f"and {len(extra)} too often, such as {sorted(extra)[:20]}\n{self.errors()}"
        )
        return extra.total()

    def rate(self, runs):
        """Returns the jobs per second up to this number of runs, without the first tenth, in which workers still start."""
        self.wait_for(self.runs + (runs - self.runs) // 10)
        before, began = self.runs, time.monotonic()
        self.wait_for(runs)
        return (self.runs - before) / (time.monotonic() - began)


def scenario(tools, library, ports):
    with closing(Jobs(tools, library, range(200))) as jobs:
        jobs.work(ports[1:])
        jobs.push(ports[0])
        jobs.check()


def leader(ports):
    # A new cluster elects one only for its first request.
    request(ports[0], "GET leader")
    deadline = time.monotonic() + TIMEOUT
    while not (leaders := [node for node, port in enumerate(ports) if metrics([port], "kvasir_journal_leader")[""]]):
        assert time.monotonic() < deadline, "the journal has no leader"
        time.sleep(0.1)
    return leaders[0]


def without_acknowledgements(options, library, mode, count):
    """A job whose pop reaches no worker is lost, as on Redis. So the node that dies has no clients, but it is the leader."""
    with (
        server(options.kvasir, options.base_port, mode) as cluster,
        closing(Jobs(options.tools, library, range(count), job_seconds=200 / count if count < 20_000 else 0)) as jobs,
    ):
        victim, began = leader(cluster.ports) if mode == "serial" else 2, time.monotonic()
        others = [port for node, port in enumerate(cluster.ports) if node != victim]
        jobs.work(others)
        jobs.push(others[0])
        jobs.wait_for(count // 10)
        cluster.order(f"kill {victim}", "was killed")
        jobs.wait_for(count // 4)
        # `kvasir dev` adds a node only while all others run.
        cluster.order(f"start {victim}", f"node {victim} is ready")
        assert jobs.count() < count, "the jobs were done before the join"
        cluster.order("add", "node 3 is ready")
        jobs.check()
    seconds = time.monotonic() - began
    print(f"{library}, mode {mode}: {count:,} jobs ran exactly as planned through a kill and a join, in {seconds:.0f} s")


def with_acknowledgements(options, library, count):
    """Every node has clients, and the leader is the one that dies or freezes. Jobs may run again, but none may be lost."""
    # A killed worker's jobs return after up to two minutes, so these come early.
    killers = {count // 100 * 10 * part + 1 for part in range(1, 6)}
    numbers = [-number if number in killers else number for number in range(count)]
    with (
        server(options.kvasir, options.base_port, "serial") as cluster,
        # Fifteen workers need at least 40 seconds, so the jobs outlast the faults.
        closing(Jobs(options.tools, library, numbers, cluster.ports, job_seconds=600 / count)) as jobs,
    ):

        def interrupt_leader(fail, failed, heal, healed):
            victim = leader(cluster.ports)
            cluster.order(f"{fail} {victim}", failed)
            # Longer than the clients' timeouts, and until the other nodes have run jobs.
            until, runs = time.monotonic() + 6, jobs.count() + 200
            jobs.wait(lambda: time.monotonic() > until)
            jobs.wait_for(runs)
            cluster.order(f"{heal} {victim}", f"node {victim} {healed}")

        def kill():
            interrupt_leader("kill", "was killed", "start", "is ready")

        def freeze():
            interrupt_leader("pause", "is paused", "resume", "has resumed")

        def join():
            cluster.order("add", "node 3 is ready")
            cluster.ports.append(cluster.ports[-1] + 1)

        began = time.monotonic()
        jobs.work(cluster.ports)
        jobs.push(cluster.ports[0])
        for share, fault in (0.05, kill), (0.15, freeze), (0.25, join), (0.45, kill), (0.6, freeze):
            jobs.wait_for(int(share * count))
            assert jobs.count() < count, f"the jobs were done before the {fault.__name__}"
            fault()
        jobs.wait_until_empty(cluster.ports[0])
        assert jobs.killed == len(killers), f"{jobs.killed} workers were killed instead of {len(killers)}"
        # A fault can repeat only the jobs that are running or being sent.
        repeats = jobs.check(repeats=200)
    print(
        f"{library}, mode serial: none of {count:,} jobs was lost while {jobs.killed} workers and 2 leaders were killed, "
        f"2 leaders froze and a node joined; {repeats} runs were repeats, and it took {time.monotonic() - began:.0f} s"
        + f"; {jobs.quit} workers quit after an error, and were restarted" * jobs.may_quit
    )


def faults(options):
    for library in options.names or FAULTS:
        if library in ACKNOWLEDGING:
            with_acknowledgements(options, library, options.count or 100_000)
        else:
            for mode in MODES:
                without_acknowledgements(options, library, mode, options.count or 20_000)


def plain(count):
    """Returns numbers of jobs that are not delayed and do not fail."""
    return range(1, 10 * count, 10)


@contextmanager
def queued(options, library, numbers, ports, *arguments):
    """Yields jobs that are all in their queue, with no worker yet."""
    with closing(Jobs(options.tools, library, numbers)) as jobs:
        if jobs.push(ports[0], *arguments).wait():
            sys.exit(f"{jobs.messages()}\n{library}: the producer failed")
        yield jobs


def drain_rate(options, library, count, ports):
    with queued(options, library, plain(count), ports) as jobs:
        jobs.work(ports[1:])
        rate = jobs.rate(count)
        jobs.check()
    return rate


def waiting_jobs(port):
    """Returns the numbers of the jobs in Sidekiq's default queue."""
    numbers = Counter()
    for start in range(0, int(request(port, "LLEN queue:default")[1:]), 5000):
        page = subprocess.check_output(["redis-cli", "-p", str(port), "LRANGE", "queue:default", str(start), str(start + 4999)])
        numbers.update(map(int, re.findall(rb'"args":\[(\d+)\]', page)))
    return numbers


def backlog(options, count=1_000_000, short=5000, rounds=7):
    """The jobs wait in one list, which scheduled jobs must still enter. A takeover empties the cache before they run.

    The same workers take turns on the backlog and on short queues, so that other load on the machine slows both alike.
    """
    numbers = [*plain(count), *range(5, 500, 10), *range(3, 10 * short * rounds, 10)]
    with server(options.kvasir, options.base_port, "serial") as cluster:
        ports, began = cluster.ports, time.monotonic()
        with queued(options, "sidekiq", numbers, ports, "bulk", str(short)) as jobs:
            print(f"sidekiq: {count:,} jobs were pushed in {time.monotonic() - began:.0f} s")
            victim = leader(ports)
            cluster.order(f"kill {victim}", "was killed")
            cluster.order(f"start {victim}", f"node {victim} is ready")
            assert (length := request(ports[1], "LLEN queue:default")) == f":{count}", f"the queue's length is {length}"
            jobs.work(ports[1:])
            jobs.wait_for(short)
            pairs = []
            for index in range(rounds):
                on_backlog = jobs.rate(jobs.count() + short)
                # The workers empty this queue before they return to the other.
                assert (reply := request(ports[0], f"RENAMENX queue:short{index} queue:urgent")) == ":1", reply
                pairs.append((on_backlog, jobs.rate(jobs.count() + short)))
            figures = " ".join(f"{on_backlog:.0f}/{on_short:.0f}" for on_backlog, on_short in pairs)
            print(f"sidekiq: jobs a second from the backlog / from a queue of {short:,}: {figures}")
            ratio = statistics.median(on_backlog / on_short for on_backlog, on_short in pairs)
            assert ratio > 0.7, f"the backlog drains at {ratio:.2f} of the rate of a short queue"
            if not options.partly:
                print(f"sidekiq: the rest drained at {jobs.rate(jobs.total):.0f} jobs a second")
            jobs.wait(lambda: request(ports[0], "EXISTS schedule queue:urgent") == ":0")
            jobs.stop_workers()
            ran, waiting = jobs.actual(), waiting_jobs(ports[0])
            missing, extra = jobs.expected - ran - waiting, ran + waiting - jobs.expected
            assert not missing + extra, f"{len(missing)} jobs are lost, and {len(extra)} doubled\n{jobs.errors()}"
    print(f"sidekiq: the ratio is {ratio:.2f}; {ran.total():,} jobs ran once, {waiting.total():,} still wait, and none is lost")


def rates(options):
    print("| Queue | Jobs | Kvasir, jobs a second | Synced Valkey | Ratio |\n|---|--:|--:|--:|--:|")
    for library in options.names or RATES:
        count, measured = RATES[library], []
        for program, mode in (options.kvasir, "serial"), (options.valkey, "synced"):
            with server(program, options.base_port, mode) as started:
                measured.append(drain_rate(options, library, count, started.ports))
        print(f"| {library} | {count:,} | {measured[0]:,.0f} | {measured[1]:,.0f} | {measured[0] / measured[1]:.2f} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="LIBRARY", help="for --faults and --rates; all by default")
    checks = parser.add_mutually_exclusive_group(required=True)
    checks.add_argument("--faults", action="store_true", help="five job queues while nodes die, freeze and join")
    checks.add_argument("--backlog", action="store_true", help="Sidekiq keeps and drains a million jobs")
    checks.add_argument("--rates", action="store_true", help="how fast each queue drains, beside a Valkey that syncs each write")
    checks.add_argument("--ports", nargs=3, type=int, metavar="PORT", help="200 jobs on running nodes, as a scenario of run.py")
    parser.add_argument("--count", type=int, metavar="N", help="with --faults: N jobs, not 100,000 (Sidekiq and huey: 20,000)")
    parser.add_argument("--partly", action="store_true", help="with --backlog: run 40,000 of the jobs, and read the others")
    parser.add_argument("--kvasir", metavar="FILE", help="the binary")
    parser.add_argument("--valkey", metavar="FILE", default="valkey-server", help="for --rates; redis-server also works")
    parser.add_argument("--base-port", type=int, default=18100, help="as in `kvasir dev`")
    parser.add_argument("--tools", type=Path, required=True, metavar="FOLDER", help="where `install` has put the libraries")
    options = parser.parse_intermixed_args()
    if options.ports:
        return scenario(options.tools, *options.names, options.ports)
    if not options.kvasir:
        parser.error("--kvasir is required")
    if options.count is not None and (not options.faults or options.count < FEWEST_JOBS):
        parser.error(f"--count needs --faults, and at least {FEWEST_JOBS} jobs")
    known = FAULTS if options.faults else RATES if options.rates else []
    if unknown := set(options.names) - set(known):
        parser.error(f"unknown: {' '.join(sorted(unknown))}. try: {' '.join(known) or 'no library'}")
    (faults if options.faults else backlog if options.backlog else rates)(options)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.reconfigure(line_buffering=True)
    main()
