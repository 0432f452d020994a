"""Runs jobs on ten workers of Sidekiq or huey. One job in ten is scheduled, and one in twenty fails and is retried once.

jobs.py LIBRARY PORT...   a scenario of run.py
jobs.py --faults KVASIR   20,000 jobs of each library, on Redis and then while a node is killed and another joins
"""

import os
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from run import HERE, PATIENCE, process_group, server

BASE_PORT, JOBS = 18100, 20_000


def programs(library, count):
    """Returns the commands of the producer, and of five workers."""
    if library == "sidekiq":
        job = HERE / "ruby/job.rb"
        return ["ruby", job, str(count)], ["sidekiq", "--require", job, "-c", "5", "-q", "urgent", "-q", "default"]
    python = [sys.executable, "-B"]
    consumer = [*python, "-m", "huey.bin.huey_consumer", "huey_jobs.huey", "--workers", "5", "--quiet"]
    return [*python, "-c", f"import huey_jobs; huey_jobs.push({count})"], consumer


def run_jobs(library, count, ports, on_progress=lambda _runs: None):
    """Checks how often each job runs. Only the first two ports are used."""
    expected = Counter({number: 1 + (number % 20 == 0) for number in range(count)})
    with tempfile.TemporaryDirectory() as folder, open(f"{folder}/output", "w") as output:
        (log := Path(folder, "jobs")).touch()
        variables = {name: value for name, value in os.environ.items() if not name.startswith("REDIS")}
        variables |= {"JOB_LOG": str(log), "JOB_LIBRARY": library, "PYTHONPATH": str(HERE / "python")}
        producer, workers = programs(library, count)
        with ExitStack() as processes:
            for command, port in (workers, ports[0]), (workers, ports[1]), (producer, ports[0]):
                environment = {**variables, "REDIS_URL": f"redis://127.0.0.1:{port}"}
                processes.enter_context(process_group(command, output, env=environment))
            runs, progressed = 0, time.monotonic()
            # Goes on for a few polls of the schedulers after the last job, in case that one runs again.
            while time.monotonic() < progressed + (3 if runs >= expected.total() else PATIENCE / 3):
                time.sleep(0.1)
                if runs < (runs := log.read_bytes().count(b"\n")):
                    progressed = time.monotonic()
                    on_progress(runs)
        actual = Counter(map(int, log.read_text().split()))
        errors = [line for line in Path(output.name).read_text().splitlines() if "Error" in line and "planned" not in line]
    missing, extra = sorted(expected - actual), sorted(actual - expected)
    assert not missing + extra, f"{library}: too rarely {missing[:20]}, too often {extra[:20]}; {errors[:5]}"
    return actual.total()


def with_faults(library, kvasir):
    with server(None, BASE_PORT) as redis:
        on_redis = run_jobs(library, JOBS, redis.ports)
    with server(kvasir, BASE_PORT) as cluster:
        # `kvasir dev` adds a node only while all others run.
        steps = [(0.1, "kill 2", "was killed"), (0.3, "start 2", "node 2 is ready"), (0.3, "add", "node 3 is ready")]

        def on_progress(runs):
            if steps and runs >= steps[0][0] * JOBS:
                _, command, reply = steps.pop(0)
                assert runs < JOBS, f"the jobs were done before `{command}`"
                cluster.order(command, reply)

        on_kvasir = run_jobs(library, JOBS, cluster.ports, on_progress)
    print(f"{library}: {JOBS:,} jobs ran {on_kvasir:,} times through a kill and a join, and {on_redis:,} on Redis", flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if sys.argv[1] == "--faults":
        for name in "sidekiq", "huey":
            with_faults(name, sys.argv[2])
    else:
        run_jobs(sys.argv[1], 200, sys.argv[2:])
