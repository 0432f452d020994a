"""Runs a command while this writes a collection at random times. In a cache of size 0, each write evicts all others."""

import json
import os
import random
import subprocess
import sys
import time
import urllib.request

SERVER = os.environ["KVASIR_URL"].split(",")[0]


def put(path, value, content_type):
    request = urllib.request.Request(SERVER + path, json.dumps(value).encode(), {"Content-Type": content_type}, method="PUT")
    urllib.request.urlopen(request, timeout=30).close()


put("/v1/buckets/evicting", {"mode": "redis", "durability": "memory"}, "application/json")
time.sleep(1)
with subprocess.Popen(sys.argv[1:]) as command:
    writes = 0
    while command.poll() is None:
        time.sleep(random.choice([0.001, 0.01, 0.1]))
        try:
            put("/v1/kv/evicting/key", {"type": "set", "value": ["member"]}, "application/vnd.kvasir.parts+json")
            writes += 1
        except OSError:
            # Some tests kill nodes.
            pass
print(f"{writes} writes evicted the cache")
sys.exit(command.returncode or writes < 100)
