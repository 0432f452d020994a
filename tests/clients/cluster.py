"""Five nodes with TLS and tokens, and the processes that use a client library on them."""

import json
import os
import select
import shutil
import socket
import ssl
import subprocess
import time

from balancer import Balancer

BASE_PORT = 18600


class Cluster:
    def __init__(self, kvasir, folder):
        self.kvasir, self.folder, self.agents = kvasir, folder, []
        self.urls = [f"https://127.0.0.1:{BASE_PORT + node}" for node in range(5)]
        self.balancers = None
        """If set, each list of URLs is replaced with one balancer in front of those nodes."""
        self.token = folder / "app.token"
        digest = subprocess.check_output([kvasir, "token", "new", "app", "--out", self.token], text=True).strip()
        user = {"tokens": [digest], "cluster": "operate", "grants": [{"bucket": "*", "may": ["read", "write", "admin"]}]}
        (folder / "access.yaml").write_text(json.dumps({"users": {"app": user | {"certificate": True}}}))
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("KVASIR_")} | {
            "KVASIR_URL": ",".join(self.urls),
            "KVASIR_ADMIN_URL": f"https://127.0.0.1:{BASE_PORT + 200}",
            "KVASIR_CA": str(folder / "data/tls/node/ca.crt"),
            "KVASIR_TOKEN_FILE": str(self.token),
        }

    def start(self):
        command = [self.kvasir, "dev", "--nodes", "5", "--tls", "--base-port", str(BASE_PORT), "--keep", self.folder / "data"]
        command += ["--set", f"access.file={self.folder / 'access.yaml'}", "--set", "workers.count=1"]
        self.dev = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0)
        self.expect("type `help`")

    def stop(self):
        self.dev.communicate(b"quit\n", timeout=60)

    def replace(self):
        """Puts a new, empty cluster at the same addresses, as for a restore."""
        self.stop()
        for path in (self.folder / "data").iterdir():
            if path.name != "tls":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.start()

    def expect(self, text):
        output = ""
        while text not in output:
            output += read_line(self.dev, 90, output)

    def console(self, command):
        """Runs a command of `kvasir dev`, which answers `help` only after it."""
        self.dev.stdin.write(f"{command}\nhelp\n".encode())
        self.expect("stop all nodes")

    def run(self, *arguments):
        return subprocess.run([self.kvasir, *arguments], env=self.env, check=True, capture_output=True, timeout=90)

    def status(self, node):
        """Ignores the exit code, which reports the cluster's health."""
        command = [self.kvasir, "status", "-o", "json", "--admin", f"https://127.0.0.1:{BASE_PORT + 200 + node}"]
        return json.loads(subprocess.run(command, env=self.env, capture_output=True, timeout=90).stdout)

    def redis(self, database, command):
        """Runs a command on the Redis port of the first node, and returns the last line of its reply."""
        tls = ssl.create_default_context(cafile=self.env["KVASIR_CA"])
        with tls.wrap_socket(socket.create_connection(("127.0.0.1", BASE_PORT + 300), 60), server_hostname="127.0.0.1") as port:
            port.sendall(f"AUTH {self.token.read_text().strip()}\r\nSELECT {database}\r\n{command}\r\n".encode())
            with port.makefile(encoding="latin-1") as replies:
                *setup, line = (replies.readline().strip() for _ in range(3))
                assert setup == ["+OK", "+OK"], setup
                return replies.readline().strip() if line.startswith("$") and line != "$-1" else line

    def heal(self):
        self.console("heal")
        self.run("status", "--wait")

    def agent(self, library, **env):
        env = self.env | env
        if self.balancers is not None:
            urls = env["KVASIR_URL"]
            env["KVASIR_URL"] = (self.balancers.get(urls) or self.balancers.setdefault(urls, Balancer(urls.split(",")))).url
        self.agents.append(agent := Agent(library, env))
        return agent

    def stop_agents(self):
        while self.agents:
            self.agents.pop().stop()


class Agent:
    def __init__(self, library, env):
        self.process = subprocess.Popen(library.agent, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.bucket = library.name

    def send(self, op, key=None, **fields):
        request = {"op": op, "bucket": self.bucket, **({} if key is None else {"key": key}), **fields}
        self.process.stdin.write(json.dumps(request).encode() + b"\n")

    def receive(self):
        return json.loads(read_line(self.process, 90, "the client's result"))

    def attempt(self, op, key=None, **fields):
        self.send(op, key, **fields)
        return self.receive()

    def __call__(self, op, key=None, **fields):
        result = self.attempt(op, key, **fields)
        assert "error" not in result, (self.bucket, op, key, result)
        return result

    def stop(self):
        self.process.kill()
        self.process.communicate()


def read_line(process, seconds, context):
    assert select.select([process.stdout], [], [], seconds)[0], f"no output within {seconds} s: {context}"
    line = process.stdout.readline().decode()
    assert line, f"the process ended: {context}"
    return line


def until(check, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := check()):
        assert time.monotonic() < deadline, f"not true within {seconds} s"
        time.sleep(0.2)
    return result
