"""Builds the client packages, and installs them outside the checkout as a user would."""

import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections import namedtuple
from pathlib import Path

HERE = Path(__file__).resolve().parent
TOP = HERE.parent.parent
CLIENTS = TOP / "node/clients"
VERSION = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]
NPM_INSTALL = ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "error"]
Library = namedtuple("Library", "name agent")


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, timeout=900, **options).stdout


def pip_install(venv, *packages):
    """Returns the Python of a new environment with these packages."""
    run(sys.executable, "-m", "venv", venv)
    run(venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", *packages)
    return venv / "bin/python"


def git_url(folder):
    """Commits the working tree to a new repository, so that uncommitted changes are tested too."""
    repository = folder / "repository"
    run("git", "init", "--quiet", repository)
    git = ["git", "--git-dir", repository / ".git", "--work-tree", TOP, "-c", "user.name=test", "-c", "user.email="]
    run(*git, "add", "--all", cwd=TOP)
    run(*git, "commit", "--quiet", "--no-verify", "--no-gpg-sign", "--message", "Working tree", cwd=TOP)
    return repository.as_uri()


class Packages:
    """Python and Rust are installed twice: from their packages, and from a git URL."""

    def __init__(self, folder, target):
        self.folder, self.target, url = folder, target, git_url(folder)
        run(CLIENTS / "package", folder)
        sources = {"wheel": next(folder.glob("*.whl")), "git": f"git+{url}#subdirectory=node/clients/python"}
        self.pythons = [pip_install(folder / name, "-c", HERE / "constraints.txt", one) for name, one in sources.items()]

        (folder / "package.json").write_text('{"type": "module"}')
        run(*NPM_INSTALL, f"./kvasir-client-{VERSION}.tgz", CLIENTS / "typescript/node_modules/undici", cwd=folder)
        shutil.copy(CLIENTS / "typescript/tests/agent.js", folder)

        run("cargo", "package", "--quiet", "--no-verify", "--allow-dirty", "-p", "kvasir-client", "--target-dir", target, cwd=TOP)
        with tarfile.open(target / f"package/kvasir-client-{VERSION}.crate") as crate:
            crate.extractall(folder, filter="data")
        self.crates = {"crate": ["--path", folder / f"kvasir-client-{VERSION}"], "git": ["--git", url]}

    def libraries(self):
        [agent] = self.build_rust("crate", {"agent": (CLIENTS / "rust/examples/agent.rs").read_text()})
        python = [self.pythons[0], HERE / "agent.py"]
        return [
            Library("rust", [agent]),
            Library("python", python),
            Library("asyncio", [*python, "async"]),
            Library("typescript", ["node", self.folder / "agent.js"]),
        ]

    def build_rust(self, source, programs):
        """Builds programs, given as name and code, on the crate from `source`. Returns their paths."""
        project = self.folder / f"rust-{source}"
        if not project.exists():
            (project / "src/bin").mkdir(parents=True)
            (project / "src/lib.rs").touch()
            (project / "Cargo.toml").write_text('[package]\nname = "app"\nedition = "2024"\n[profile.dev]\ndebug = false\n')
            # Pins the versions of dependencies.
            shutil.copy(TOP / "Cargo.lock", project)
            run("cargo", "add", "--quiet", "kvasir-client", *self.crates[source], cwd=project)
            run("cargo", "add", "--quiet", "serde_json", "uuid", "tokio", "-F", "uuid/v4,tokio/full", cwd=project)
        for name, code in programs.items():
            (project / f"src/bin/{name}-{source}.rs").write_text(code)
        run("cargo", "build", "--quiet", "--target-dir", self.target, cwd=project)
        return [self.target / f"debug/{name}-{source}" for name in programs]

    def build_typescript(self, programs):
        for name, code in programs.items():
            (self.folder / f"{name}.ts").write_text(code)
        tsc = [CLIENTS / "typescript/node_modules/.bin/tsc", "--strict", "--module", "nodenext", "--target", "es2023"]
        subprocess.run([*tsc, *(f"{name}.ts" for name in programs)], cwd=self.folder, check=True, timeout=120)
        return [self.folder / f"{name}.js" for name in programs]
