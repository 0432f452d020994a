"""Client libraries against the nodes of `kvasir dev`, one of which is killed while all are connected to it.

This script tests redis-py; every other library has a program in tests/redis/clients. Each program gets the ports of
the nodes, uses the last one and prints `ready`. When its stdin closes, that node is dead and it must fail over.
Arguments: the directory with the programs, the ports of the nodes.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def connect(port, protocol):
    # Left to itself, a client tries one address again for seconds.
    return redis.Redis(port=port, protocol=protocol, retry=Retry(NoBackoff(), 0))


def use(client, name, others):
    """What programs do with a client, seen by all nodes."""
    greeting, together = f"{name}:greeting", f"{name}:together"
    keys = [f"{name}:key:{number}" for number in range(500)]
    client.set(greeting, "hello", ex=1000)
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.set(key, f"of {key}")
    assert pipeline.execute() == [True] * 500
    with client.pipeline() as transaction:
        transaction.set(together, "a").append(together, "b").expire(together, 1000).get(together)
        assert transaction.execute() == [True, 2, True, b"ab"]
    for other in others:
        assert other.get(greeting) == b"hello" and 990 < other.ttl(greeting) <= 1000
        assert other.mget(keys) == [f"of {key}".encode() for key in keys]
        assert {key.decode() for key in other.scan_iter(f"{name}:key:*")} == set(keys)


def refused(client):
    """An unsupported command returns an error that names it, and the connection stays usable."""
    for command in ("PFADD visitors a", "SSUBSCRIBE channel"):
        try:
            client.execute_command(*command.split())
        except redis.ResponseError as error:
            assert command.split()[0] in str(error) and "not supported" in str(error), error
        else:
            sys.exit(f"{command} was not refused")
    assert client.ping()


def start(program, ports):
    command = ["timeout", "60", program, *map(str, ports)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def main(folder, ports):
    clients = {protocol: [connect(port, protocol) for port in ports] for protocol in (2, 3)}
    clients[2][0].flushall()
    programs = {path.name: start(path, ports) for path in sorted(Path(folder).iterdir())}
    for protocol, nodes in clients.items():
        use(nodes[-1], f"redis-py:{protocol}", nodes)
        refused(nodes[-1])
    for name, program in programs.items():
        if program.stdout.readline() != "ready\n":
            sys.exit(f"{name} exited with {program.wait()} while all nodes were up")
    # The node says which process it is.
    os.kill(int(clients[2][-1].info("server")["process_id"]), signal.SIGKILL)
    for program in programs.values():
        program.stdin.close()
    for protocol, nodes in clients.items():
        try:
            nodes[-1].get(f"redis-py:{protocol}:greeting")
        except redis.ConnectionError:
            assert nodes[0].get(f"redis-py:{protocol}:greeting") == b"hello"
        else:
            sys.exit("the killed node answered")
        use(nodes[0], f"redis-py:{protocol}:on", nodes[:-1])
    for name, program in programs.items():
        if program.wait() != 0:
            sys.exit(f"{name} exited with {program.returncode} after a node was killed")
    print(f"clients that failed over after a node was killed: {', '.join(['redis-py', *programs])}")


if __name__ == "__main__":
    main(sys.argv[1], [int(port) for port in sys.argv[2:]])
