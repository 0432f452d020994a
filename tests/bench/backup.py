"""Backups beside `kvasir export`: how fast they are, and what clients feel; for `tests/run bench backup`.

Three nodes hold a million values of 200 bytes. Beside each command two clients read and write, one request after the other
with a pause between them, and their answers are timed.
"""

import http.client
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time

from harness import BASE_PORT, argument_parser, kvasir, print_row, run_main, table

VALUE = "x" * 190
# Of each client, in seconds.
PAUSE = 0.005


class Clients:
    """Asks for keys of the data, and writes others, until it is left."""

    def __init__(self, keys):
        self.keys, self.going, self.took = keys, True, {"GET": [], "PUT": []}
        self.threads = [threading.Thread(target=self.ask, args=(method,)) for method in self.took]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.going = False
        for thread in self.threads:
            thread.join()

    def ask(self, method):
        client, number = http.client.HTTPConnection("127.0.0.1", BASE_PORT, timeout=30), 0
        while self.going:
            number = (number + 7919) % self.keys
            path, body = (f"/v1/kv/data/{number}", None) if method == "GET" else (f"/v1/kv/other/{number}", VALUE)
            began = time.monotonic()
            client.request(method, path, body)
            answer = client.getresponse()
            answer.read()
            self.took[method].append(1000 * (time.monotonic() - began))
            if answer.status >= 300:
                raise SystemExit(f"{method} {path}: {answer.status}")
            time.sleep(PAUSE)

    def felt(self):
        """The median and the 99th percentile of each method, in milliseconds."""
        for took in map(sorted, self.took.values()):
            yield from (took[len(took) // 2], took[len(took) * 99 // 100])


def row(name, seconds, keys, felt=()):
    figures = (
        [f"{seconds:.1f}", f"{keys / seconds:,.0f}", f"{keys * 200 / seconds / 1e6:.1f}"] if keys else ["", "", ""]
    )
    figures += [f"{one:.1f}" for one in felt] or [""] * 4
    print_row(name, *figures)


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    wish = parser.parse_args()
    folder = tempfile.mkdtemp()
    place, words = os.path.join(folder, "place"), os.path.join(folder, "keys.tsv")
    with open(words, "w") as file:
        file.writelines(f"{number}\t{number:010}{VALUE}\n" for number in range(wish.keys))

    def run(*arguments):
        """Seconds that a command took."""
        began = time.monotonic()
        command = [wish.kvasir, *arguments, "--server", f"127.0.0.1:{BASE_PORT}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return time.monotonic() - began

    def beside(name, *arguments):
        with Clients(wish.keys) as clients:
            seconds = run(*arguments)
        row(name, seconds, wish.keys, clients.felt())

    header = ["Command", "s", "keys/s", "MB/s", "get p50, ms", "get p99, ms", "put p50, ms", "put p99, ms"]
    table(f"{wish.keys:,} keys", header)
    with kvasir(wish.kvasir, 3):
        run("import", words, "--bucket", "data", "--durability", "periodic")
        with Clients(wish.keys) as clients:
            time.sleep(10)
        row("clients alone", 10, 0, clients.felt())
        beside("`kvasir export`", "export", "data", "--out", os.path.join(folder, "export"))
        beside("`kvasir backup create`", "backup", "create", place)
        row("the same without clients", run("backup", "create", place, "--restart"), wish.keys)
        row("the same, nothing has changed", run("backup", "create", place), wish.keys)
    with kvasir(wish.kvasir, 3):
        # It asked whether it is there by writing a key.
        run("del", "redis-0", "first")
        row("`kvasir backup restore`", run("backup", "restore", place, "--bucket", "data"), wish.keys)
    size = sum(os.path.getsize(os.path.join(at, name)) for at, _, names in os.walk(place) for name in names)
    print(json.dumps({"keys": wish.keys, "bytes in the place, of three backups": size}))
    shutil.rmtree(folder)


if __name__ == "__main__":
    run_main(main)
