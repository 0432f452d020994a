"""Starts `kvasir dev` for a test, and types commands into its console."""

import queue
import subprocess
import sys
import threading
import time

# Seconds for a phase or a console command. Only a failure takes that long.
PATIENCE = 60


class Process:
    """A child whose output is read as it comes."""

    def __init__(self, name, command, **options):
        self.name, self.lines = name, queue.SimpleQueue()
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.child.stdout:
            self.lines.put(line)
        self.lines.put(None)

    def line(self, deadline, awaited):
        try:
            line = self.lines.get(timeout=max(0, deadline - time.monotonic()))
        except queue.Empty:
            sys.exit(f"{self.name}: waited {PATIENCE} s for {awaited}")
        if line is None:
            sys.exit(f"{self.name} exited with {self.child.wait()} before {awaited}")
        return line


class Cluster(Process):
    def __init__(self, kvasir, nodes, base_port, *options):
        command = [kvasir, "dev", "--nodes", str(nodes), "--n", "3", "--base-port", str(base_port), *options]
        super().__init__("kvasir dev", command, stderr=subprocess.STDOUT)

    def __enter__(self):
        try:
            self.expect("nodes are ready")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.child.terminate()
        self.child.wait()

    def expect(self, text, patience=PATIENCE):
        deadline = time.monotonic() + patience
        while text not in (line := self.line(deadline, f"`{text}`")):
            if line.startswith("error:") or " exited with " in line:
                sys.exit(f"{self.name}: {line}")

    def order(self, command, reply, patience=PATIENCE):
        print(command, file=self.child.stdin, flush=True)
        self.expect(reply, patience)
