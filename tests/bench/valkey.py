"""Three Kvasir nodes beside a Valkey primary with two replicas; for `tests/run bench valkey`.

Kvasir has its defaults, and acknowledges a write once two nodes have synced it. So does "Valkey, synced": it has
`appendfsync always`, and `WAITAOF 1 1` is pipelined after each write. "Valkey, defaults" waits for no disk and no replica.

64 connections have one request in flight each. They are spread over Kvasir's nodes, and all go to Valkey's primary. Each
turn starts new servers and creates all keys first. Strings have 200 B; list items and the up to ten fields of a hash have
20 B. An error or a miss fails the run.

"Kvasir, serial" is a database of that mode.
"""

import contextlib

from harness import BASE_PORT, SERIAL, argument_parser, kvasir, positive, print_versions, run_main, some_of, valkey
from throughput import Results, System, add_options

# The title of each workload, and the workload that creates its keys.
WORKLOADS = {
    "set": ("`SET`", "set"),
    "get": ("`GET`", "set"),
    "mixed": ("half and half", "set"),
    "incr": ("`INCR`", "incr"),
    "hset": ("`HSET`", "hset"),
    "rpush": ("`RPUSH`", "rpush"),
}
MODES = ("Kvasir", "Kvasir, serial")


def start_systems(args, stack):
    systems = {}
    for name, program, settings in (
        ("Kvasir", args.kvasir, args.set),
        ("Kvasir, serial", args.kvasir, [*args.set, SERIAL]),
        ("Kvasir, before", args.before, args.set),
    ):
        if program:
            server = stack.enter_context(kvasir(program, 3, settings=settings, base_port=BASE_PORT + 10 * len(systems)))
            systems[name] = System(args.client, [server], [server.port + node for node in range(3)])
    if not args.only_kvasir:
        for name, synced in ("Valkey, synced", True), ("Valkey, defaults", False):
            servers = stack.enter_context(valkey(BASE_PORT + 10 * len(systems), synced))
            systems[name] = System(args.client, servers, [servers[0].port], "--waitaof" if synced else "")
    return systems


def compare(args, workloads):
    results = Results()
    for turn in range(args.turns):
        with contextlib.ExitStack() as stack:
            systems, filled = start_systems(args, stack), set()
            for workload in workloads:
                title, fill = WORKLOADS[workload]
                if fill not in filled:
                    filled.add(fill)
                    for system in systems.values():
                        system.measure(f"--workload {fill} --keys {args.keys} --fill --connections 192")
                results.take_turn(turn, title, systems, f"--workload {workload} --keys {args.keys} --seconds {args.seconds}")
    ratios = {f"Ratio to {name.partition(', ')[2]}": ("Kvasir", [name]) for name in systems if name not in MODES}
    if "Valkey, synced" in systems:
        ratios["Serial to synced"] = ("Kvasir, serial", ["Valkey, synced"])
    results.print(ratios)


def main():
    parser = argument_parser(__doc__)
    add_options(parser, seconds=2.5)
    parser.add_argument("--workloads", **some_of(WORKLOADS))
    parser.add_argument("--keys", **positive(int, 20_000, "of each type"))
    args = parser.parse_args()
    print_versions(args.kvasir, args.before, None if args.only_kvasir else "valkey-server")
    print(f"- {args.keys:,} keys of each type; turns: {args.turns}, of {args.seconds:g} s")
    compare(args, args.workloads)


if __name__ == "__main__":
    run_main(main)
