"""What belongs to one language: its servers, module systems and types."""

import shutil
import socket
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from packages import CLIENTS, HERE, run
from scenarios import in_parallel

SERVERS = ["gunicorn==27.0.1", "fastapi==0.170.7", "uvicorn==0.58.0"]
PROGRAM = """
import { ConditionFailedError } from "kvasir-client";
import { fromEnv } from "kvasir-client/node";
fromEnv().put("modules", "k", "v", { ifMatch: "*" }).catch((error) => console.log(error instanceof ConditionFailedError));
"""


@contextmanager
def serving(cluster, python, arguments):
    """Yields a function that requests a path."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [python, "-Bm", *arguments.format(listener.fileno()).split(), "--log-level", "warning"]
        server = subprocess.Popen(command, cwd=HERE, env=cluster.env, pass_fds=[listener.fileno()])

        @contextmanager
        def get(path):
            with closing(HTTPConnection(*listener.getsockname(), timeout=60)) as connection:
                connection.request("GET", path)
                yield connection.getresponse()

        try:
            yield get
        finally:
            server.terminate()
            server.wait(60)


def python_runs_in_web_servers(cluster, packages):
    python = packages.pythons[0]
    run(python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-c", HERE / "constraints.txt", *SERVERS)
    with serving(cluster, python, "gunicorn --preload -w4 --bind fd://{} web_apps:wsgi") as get:

        def browse(user):
            for path in (f"/{user}-{visit}" for visit in range(25)):
                with get(path) as response:
                    assert response.read().decode() == path

        in_parallel(browse, range(8))
    with serving(cluster, python, "uvicorn --fd {} web_apps:api") as get:
        fences = []
        for _ in range(5):
            # The second reader hangs up while it waits, and the first while it holds the lock.
            with get("/report") as holder:
                fences.append(int(holder.readline()))
                with get("/report"):
                    holder.readline()
        assert fences == sorted(set(fences))


def python_closes_and_checks_arguments(cluster, packages):
    run(packages.pythons[0], "-B", HERE / "python_only.py", env=cluster.env)


def javascript_runs_as_module_and_commonjs(cluster, packages):
    shutil.copy(CLIENTS / "typescript/tests/plain.js", packages.folder)
    subprocess.run(["node", "--test-reporter=spec", "plain.js"], cwd=packages.folder, env=cluster.env, check=True, timeout=120)
    tsc = [CLIENTS / "typescript/node_modules/.bin/tsc", "--strict", "--target", "es2023", "--skipDefaultLibCheck"]
    (packages.folder / "common.cts").write_text(PROGRAM)
    # The second is what TypeScript 5 does for `--module commonjs`.
    for options in ["--module node16", "--module commonjs --moduleResolution node10 --ignoreDeprecations 6.0"]:
        subprocess.run([*tsc, *options.split(), "common.cts"], cwd=packages.folder, check=True, timeout=120)
    for flags in [[], ["--no-experimental-require-module"]]:
        assert run("node", *flags, "common.cjs", cwd=packages.folder, env=cluster.env) == "true\n"


LANGUAGES = [python_runs_in_web_servers, python_closes_and_checks_arguments, javascript_runs_as_module_and_commonjs]
