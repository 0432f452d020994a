"""Clients that generators make from the OpenAPI file must write, read and run a batch."""

import os
import subprocess

from packages import HERE, NPM_INSTALL, TOP, pip_install, run

SPEC = TOP / "node/server/src/edge/http/openapi.json"
NPM_PACKAGES = ["openapi-typescript@7.13.0", "openapi-fetch@0.17.0", "typescript@5.9.3", "@types/node@20.19.43"]


def generated_clients_work(cluster, _):
    folder = cluster.folder / "generated"
    folder.mkdir()
    env = cluster.env | {"KVASIR_URL": cluster.urls[0], "KVASIR_TOKEN": cluster.token.read_text().strip()}

    python = pip_install(folder / "venv", "openapi-python-client==0.29.1")
    with_ruff = os.environ | {"PATH": f"{python.parent}:{os.environ['PATH']}"}
    generate = [python.parent / "openapi-python-client", "generate", "--path", SPEC, "--meta", "none", "--fail-on-warning"]
    subprocess.run([*generate, "--output-path", folder / "kvasir_api"], env=with_ruff, check=True, timeout=120)
    run(python, HERE / "generated/use.py", env=env | {"PYTHONPATH": str(folder)})

    (folder / "package.json").write_text('{"type": "module"}')
    (folder / "use.ts").write_text((HERE / "generated/use.ts").read_text())
    run(*NPM_INSTALL, *NPM_PACKAGES, cwd=folder)
    run("node_modules/.bin/openapi-typescript", SPEC, "--output", "api.d.ts", cwd=folder)
    tsc = ["node_modules/.bin/tsc", "--strict", "--module", "nodenext", "--target", "es2023", "--skipLibCheck", "use.ts"]
    subprocess.run(tsc, cwd=folder, check=True, timeout=120)
    run("node", "use.js", cwd=folder, env=env | {"NODE_EXTRA_CA_CERTS": env["KVASIR_CA"]})
