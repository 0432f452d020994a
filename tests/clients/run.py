"""run.py KVASIR [SCENARIO...]: installs the client packages outside the checkout, and tests them on real nodes."""

import re
import sys
import tempfile
import time
from pathlib import Path

from cluster import Cluster
from languages import LANGUAGES
from openapi import generated_clients_work
from packages import TOP, Packages, run
from scenarios import BALANCED, SCENARIOS


def the_manual_runs_as_printed(cluster, packages):
    page = (TOP / "docs/application.md").read_text()
    # The examples of version 0.9 must keep working too.
    if run("git", "rev-parse", "--is-shallow-repository", cwd=TOP) == "true\n":
        print("  not the examples of 0.9, since this clone is shallow")
    else:
        page += run("git", "show", "50c127c7:docs/application.md", cwd=TOP)
    examples = re.findall(r"\s*".join(rf"```{kind}\n(.*?)```" for kind in ["python", "typescript", "rust", "text"]), page, re.S)
    assert len(examples) == page.count("```python") == page.count("```typescript") == page.count("```rust") >= 3
    python, typescript, rust, outputs = (
        {f"example{n}": code for n, code in enumerate(codes)} for codes in zip(*dict.fromkeys(examples), strict=True)
    )
    variants = [[[program, "-c", code] for code in python.values()] for program in packages.pythons]
    variants += [[["node", file] for file in packages.build_typescript(typescript)]]
    variants += [[[file] for file in packages.build_rust(source, rust)] for source in packages.crates]
    for commands in variants:
        for command, expected in zip(commands, outputs.values(), strict=True):
            output = run(*command, env=cluster.env, cwd=cluster.folder)
            assert output == expected, (command, output)
        cluster.run("del", "stock", "sold")
        cluster.run("del", "carts", "42")
        cluster.run("del", "settings", "theme")
    for value in ["milk", "bread"]:
        cluster.run("put", "default", "cart", value)
    [readme] = re.findall(r"```python\n(.*?)```", (TOP / "README.md").read_text(), re.S)
    run(packages.pythons[0], "-c", readme, env=cluster.env)
    assert cluster.run("get", "default", "cart").stdout == b"bread,milk,tea"


def main():
    with_packages = [the_manual_runs_as_printed, generated_clients_work, *LANGUAGES]
    scenarios = {scenario.__name__: scenario for scenario in [*with_packages, *SCENARIOS, *BALANCED]}
    if len(sys.argv) < 2 or set(sys.argv[2:]) - scenarios.keys():
        sys.exit("\n  ".join([__doc__, *scenarios]))
    kvasir = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory(prefix="kvasir-clients-") as name:
        packages, cluster = Packages(Path(name), kvasir.parent.parent / "clients"), Cluster(kvasir, Path(name))
        libraries = packages.libraries()
        try:
            cluster.start()
            for name in sys.argv[2:] or scenarios:
                started = time.monotonic()
                scenarios[name](cluster, packages if scenarios[name] in with_packages else libraries)
                cluster.stop_agents()
                print(f"ok  {name} ({time.monotonic() - started:.0f} s)", flush=True)
        finally:
            cluster.stop_agents()
            cluster.stop()


main()
