"""One Kvasir node beside Kvrocks, which also keeps Redis data on disk; for `tests/run bench redis`.

Both have the same block cache, memtables of half that size, blocks of 4 KiB, and their Bloom filters outside the cache.
There are 64 connections, values are incompressible, and an error or a miss fails the run. Each case has servers of its own,
which are loaded once and then take turns:

  cached   values of 200 B that fill a third of the cache; no write waits for a sync
  large    values of 1,000 B that fill the cache ten times; no write waits for a sync
  synced   the keys of `cached`, but empty at first; each write is synced before its reply
"""

import contextlib
from typing import NamedTuple

from harness import BASE_PORT, argument_parser, kvasir, kvrocks, positive, print_versions, run_main, some_of, table
from throughput import Results, System, add_options, median


class Case(NamedTuple):
    times_cache: float
    value_bytes: int
    durability: str
    workloads: list


CASES = {
    "cached": Case(1 / 3, 200, "periodic", ["get", "set", "incr"]),
    "large": Case(10, 1_000, "periodic", ["get", "set"]),
    "synced": Case(1 / 3, 200, "group", ["set"]),
}
PIPELINES, COUNTERS = (1, 16), 10_000
# Kvrocks shares a sync only between workers, so its best count depends on the workload. Its default is 8.
KVROCKS_WORKERS = {"Kvrocks, 1 worker": 1, "Kvrocks, 8 workers": 8}
KVASIR_WORKERS = {"1 worker": 1, "2 workers": 2}


def start_systems(args, durability, stack):
    cache, memtable, servers = args.cache_mib, max(args.cache_mib // 2, 1), {}
    settings = [f"storage.cache_bytes={cache}MiB", f"storage.memtable_bytes={memtable}MiB", *args.set]
    options = f"--rocksdb.block_cache_size {cache} --rocksdb.write_buffer_size {memtable} --rocksdb.block_size 4096"
    options += " --rocksdb.cache_index_and_filter_blocks no --rocksdb.partition_filters no"
    for name, program in ("Kvasir", args.kvasir), ("Before", args.before):
        for shape, workers in KVASIR_WORKERS.items() if program else ():
            node = kvasir(program, 1, workers, durability, settings, BASE_PORT + len(servers))
            servers[f"{name}, {shape}"] = stack.enter_context(node)
    for name, workers in () if args.only_kvasir else KVROCKS_WORKERS.items():
        servers[name] = stack.enter_context(kvrocks(workers, durability, options.split(), BASE_PORT + len(servers)))
    return {name: System(args.client, [server], [server.port]) for name, server in servers.items()}


def title(workload, pipeline, case):
    return f"`{workload.upper()}`, pipeline {pipeline}, {case}"


def measure_case(name, args, results):
    """Returns each system's sample of the initial load, if there is one."""
    case, loads = CASES[name], {}
    keys = round(case.times_cache * (args.cache_mib << 20) / case.value_bytes)
    strings = f"--keys {keys} --value-bytes {case.value_bytes}"
    print(f"- {name}: {keys:,} keys of {case.value_bytes:,} B")
    with contextlib.ExitStack() as stack:
        systems = start_systems(args, case.durability, stack)
        for each, system in systems.items() if "get" in case.workloads else ():
            loads[each] = system.measure(f"--workload set {strings} --fill --pipeline 16 --connections 16")
            # Warms the cache.
            system.measure(f"--workload get {strings} --seconds {args.seconds} --pipeline 16")
        for turn in range(args.turns):
            for workload in case.workloads:
                data = f"--keys {COUNTERS}" if workload == "incr" else strings
                for pipeline in PIPELINES:
                    options = f"--workload {workload} {data} --seconds {args.seconds} --pipeline {pipeline}"
                    results.take_turn(turn, title(workload, pipeline, name), systems, options)
    return loads


def print_large(loads, results):
    """Data beyond the block cache may still be in memory, which only the kernel's count of disk reads shows."""
    read = [median(samples, "disk_read_bytes") for samples in results.rows[title("get", 1, "large")].values()]
    rows = [
        ["initial load, keys/s (one run)", *(f"{sample.rate:,.0f}" for sample in loads.values())],
        ["bytes read from disk per `GET`", *(f"{count:,.0f}" for count in read)],
    ]
    table("The large data set", ["", *loads], rows)
    # Less than one page in a hundred requests.
    if max(read) < 4096 / 100:
        print("\nThe page cache held the large data set: its rows measure misses of the block cache, not the disk.")
    else:
        print("\nThe page cache did not hold all of the large data set, so its rows also depend on the disk.")


def main():
    parser = argument_parser(__doc__)
    add_options(parser, seconds=1.2)
    parser.add_argument("--cases", **some_of(CASES))
    parser.add_argument("--cache-mib", **positive(int, 64, "the block cache, which also scales the data"))
    args = parser.parse_args()
    print_versions(args.kvasir, args.before, None if args.only_kvasir else "kvrocks")
    print(f"- block caches of {args.cache_mib} MiB; turns: {args.turns}, of {args.seconds:g} s")
    results, ratios = Results(), {}
    loads = {name: measure_case(name, args, results) for name in args.cases}
    for shape in KVASIR_WORKERS:
        if not args.only_kvasir:
            ratios[f"{shape} to the faster Kvrocks"] = f"Kvasir, {shape}", list(KVROCKS_WORKERS)
        if args.before:
            ratios[f"{shape} to before"] = f"Kvasir, {shape}", [f"Before, {shape}"]
    results.print(ratios)
    if "large" in loads:
        print_large(loads["large"], results)


if __name__ == "__main__":
    run_main(main)
