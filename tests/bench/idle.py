"""What a node costs that only has much lying there; for `tests/run bench idle`.

Three nodes get keys and partitions, one of them dies, and each other gets as many writes as it is to hold hints. Then nobody
asks for anything, and what processor time the two still need is printed every twenty seconds.
"""

import argparse
import os
import re
import signal
import subprocess
import time
import urllib.request

from redis import BASE_PORT, TICK_US, kvasir

CLIENTS = ["-c", "8", "-P", "16", "-d", "10", "-t", "set", "-r", "1000000000", "--csv"]
PERIOD = 20
ROOM_FOR_HINTS = "handoff.hints_max_bytes=1GiB"


def write(ports, keys):
    """Different keys, through all of the ports at once."""
    command = ["redis-benchmark", "-n", str(keys // len(ports)), *CLIENTS, "-p"]
    running = [subprocess.Popen([*command, str(port)], stdout=subprocess.DEVNULL) for port in ports]
    if any(client.wait() for client in running):
        raise SystemExit("redis-benchmark was refused")


def figures(node, names):
    """Metrics of a node without labels."""
    with urllib.request.urlopen(f"http://127.0.0.1:{BASE_PORT + 200 + node}/metrics", timeout=60) as answer:
        text = answer.read().decode()
    return [int(float(re.search(rf"^{name} (\S+)", text, re.MULTILINE)[1])) for name in names]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kvasir", required=True, help="the program")
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--hints", type=int, default=1_000_000, help="on each living node")
    parser.add_argument("--doublings", type=int, default=4, help="of the 64 partitions")
    parser.add_argument("--periods", type=int, default=15, help="of twenty seconds that are watched")
    wish = parser.parse_args()
    with kvasir(wish.kvasir, 3, 1, "periodic", [ROOM_FOR_HINTS]) as server:
        admin = [f"--admin=http://127.0.0.1:{BASE_PORT + 200}", "--yes"]
        for _ in range(wish.doublings):
            subprocess.run([wish.kvasir, "ring", "apply", "double", *admin], check=True, stdout=subprocess.DEVNULL)
        ports = [BASE_PORT + 300 + node for node in range(3)]
        write(ports, wish.keys)
        # The last node that was started.
        nodes = sorted(int(pid) for pid, fields in server.processes() if int(fields[1]) == server.process.pid)
        os.kill(nodes.pop(), signal.SIGKILL)
        time.sleep(10)
        # Only the node that coordinates a write keeps a hint of it.
        write(ports[:2], 2 * wish.hints)
        names = ["kvasir_handoff_hints", "kvasir_handoff_hints_overflowed_total"]
        for node in range(2):
            held, dropped = figures(node, names)
            print(f"node {node} holds {held:,} hints and left {dropped:,} more to anti-entropy")
        before = {}
        for period in range(wish.periods + 1):
            now = {pid: int(f[11]) + int(f[12]) for pid, f in server.processes() if int(pid) in nodes}
            if before:
                shares = (TICK_US * (now[pid] - before[pid]) / PERIOD / 10_000 for pid in sorted(now, key=int))
                print(f"after {period * PERIOD:3} s:", *(f"{share:.2f} %" for share in shares), "of a core", flush=True)
            before = now
            time.sleep(PERIOD)


if __name__ == "__main__":
    main()
