"""What a node costs that only has much lying there; for `tests/run bench idle`.

Three nodes get keys and partitions, one of them dies, and each other gets as many writes as it is to hold hints. Then nobody
asks for anything, and what processor time the two still need is printed every twenty seconds.
"""

import subprocess
import time

from harness import ADMIN, BASE_PORT, REDIS, argument_parser, kvasir, metrics, run_main

CLIENTS = ["-c", "8", "-P", "16", "-d", "10", "-t", "set", "-r", "1000000000", "--csv"]
PERIOD = 20
ROOM_FOR_HINTS = "handoff.hints_max_bytes=1GiB"


def write(ports, keys):
    """Different keys, through all of the ports at once."""
    command = ["redis-benchmark", "-n", str(keys // len(ports)), *CLIENTS, "-p"]
    running = [subprocess.Popen([*command, str(port)], stdout=subprocess.DEVNULL) for port in ports]
    if any(client.wait() for client in running):
        raise SystemExit("redis-benchmark was refused")


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--hints", type=int, default=1_000_000, help="on each living node")
    parser.add_argument("--doublings", type=int, default=4, help="of the 64 partitions")
    parser.add_argument("--periods", type=int, default=15, help="of twenty seconds that are watched")
    wish = parser.parse_args()
    with kvasir(wish.kvasir, 3, 1, "periodic", [ROOM_FOR_HINTS]) as server:
        admin = [f"--admin=http://127.0.0.1:{BASE_PORT + ADMIN}", "--yes"]
        for _ in range(wish.doublings):
            subprocess.run([wish.kvasir, "ring", "apply", "double", *admin], check=True, stdout=subprocess.DEVNULL)
        ports = [BASE_PORT + REDIS + node for node in range(3)]
        write(ports, wish.keys)
        server.console("kill 2")
        time.sleep(10)
        # Only the node that coordinates a write keeps a hint of it.
        write(ports[:2], 2 * wish.hints)
        names = ["kvasir_handoff_hints", "kvasir_handoff_hints_overflowed_total"]
        for node in range(2):
            held, dropped = map(metrics(BASE_PORT + ADMIN + node).get, names)
            print(f"node {node} holds {held:,.0f} hints and left {dropped:,.0f} more to anti-entropy")
        before = {}
        for period in range(wish.periods + 1):
            now = server.nodes()
            if before:
                shares = ((now[pid] - before[pid]) / PERIOD / 10_000 for pid in sorted(now))
                print(f"after {period * PERIOD:3} s:", *(f"{share:.2f} %" for share in shares), "of a core", flush=True)
            before = now
            time.sleep(PERIOD)


if __name__ == "__main__":
    run_main(main)
