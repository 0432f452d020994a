"""A lock never has two holders, and keeps being acquired, while the nodes of `kvasir dev` are killed and restarted in turn.

Each library has a program in tests/redis/clients. Its arguments, in JSON, are the TTL, the times to hold the lock in turn,
and the port of each contender. It runs until its stdin closes, and prints a line of JSON for each time the lock was held:
the `port`, when the acquire was `sent`, when it was `acquired`, when it began `releasing`, and when the release found the
lock `lost`, or null. Times are milliseconds of the program's own clock.
"""

import argparse
import json
import sys
import time
from contextlib import ExitStack
from pathlib import Path

from cluster import PATIENCE, Cluster, Process

NODES = 3
TTL = 1000
# Mostly short, for many handovers. One holder in twenty outlasts its TTL, so the lock also changes hands by expiring.
# That one comes early, since a node is killed as a turn begins and should take a held lock with it.
HOLDS = [5, TTL + 50] + [5] * 9 + [200] + [5] * 8


class Library(Process):
    def __init__(self, program, ports):
        super().__init__(program.name, [program, *map(json.dumps, (TTL, HOLDS, ports * 2))])
        self.holds = []

    def begin_phase(self):
        """Returns the number of holds that were reported before now."""
        while not self.lines.empty():
            self.holds.append(json.loads(self.line(0, "the end of the test")))
        return len(self.holds)

    def progress(self, since, ports, phase):
        """Waits for a whole turn of HOLDS, and for the lock to be acquired through each running node."""
        deadline = time.monotonic() + PATIENCE
        while len(recent := self.holds[since:]) < len(HOLDS) or not {hold["port"] for hold in recent} >= set(ports):
            awaited = f"{len(HOLDS)} acquisitions over the ports {ports} {phase}; there were {len(recent)}"
            self.holds.append(json.loads(self.line(deadline, awaited)))

    def check(self):
        last, until = None, float("-inf")
        for hold in sorted(self.holds, key=lambda hold: hold["acquired"]):
            # Servers round expiry times down to a millisecond.
            expiry = hold["sent"] + TTL - 1
            if hold["lost"] is not None and hold["lost"] < expiry:
                sys.exit(f"{self.name}: a lock was lost within its TTL: {hold}")
            # A reply that came after the TTL makes no holder.
            if hold["acquired"] < expiry:
                if hold["acquired"] < until:
                    sys.exit(f"{self.name}: two holders for {until - hold['acquired']:.1f} ms:\n  {last}\n  {hold}")
                last, until = hold, min(hold["releasing"], expiry)


def phase(libraries, ports, name):
    for library, since in [(library, library.begin_phase()) for library in libraries]:
        library.progress(since, ports, name)
        library.check()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base-port", type=int, default=18500)
    parser.add_argument("kvasir", help="the binary")
    parser.add_argument("programs", type=Path, help="the directory `locks` of tests/redis/clients/install")
    arguments = parser.parse_args()
    programs = sorted(arguments.programs.iterdir())
    if not programs:
        parser.error(f"{arguments.programs} is empty")
    ports = [arguments.base_port + 300 + node for node in range(NODES)]
    with Cluster(arguments.kvasir, NODES, arguments.base_port) as cluster, ExitStack() as inputs:
        libraries = [Library(program, ports) for program in programs]
        for library in libraries:
            inputs.enter_context(library.child.stdin)
        phase(libraries, ports, "with all nodes up")
        for node, port in enumerate(ports):
            cluster.order(f"kill {node}", f"node {node} was killed")
            phase(libraries, [other for other in ports if other != port], f"with node {node} down")
            cluster.order(f"start {node}", f"node {node} is ready")
            phase(libraries, ports, f"after node {node} was restarted")
    for library in libraries:
        print(f"{library.name} had one holder at a time in {len(library.holds)} acquisitions, while each node was killed")


if __name__ == "__main__":
    main()
