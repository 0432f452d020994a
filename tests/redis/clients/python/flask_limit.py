"""Flask-Limiter in one application per node admits exactly its limit. Arguments: the ports of the nodes."""

import sys
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from flask import Flask
from flask_limiter import Limiter

LIMIT, REQUESTS = 100, 300


def application(port, user):
    app = Flask(__name__)
    # The default strategy, a fixed window.
    Limiter(lambda: user, app=app, default_limits=[f"{LIMIT}/hour"], storage_uri=f"redis://127.0.0.1:{port}/2")
    app.add_url_rule("/", "page", lambda: "hello")
    # So that an error ends the test, instead of being logged for each request.
    app.testing = True
    return app


def main(ports):
    user = uuid.uuid4().hex
    apps = [application(port, user) for port in ports]
    with ThreadPoolExecutor(30) as threads:
        statuses = Counter(threads.map(lambda turn: apps[turn % len(apps)].test_client().get("/").status_code, range(REQUESTS)))
    assert statuses == {200: LIMIT, 429: REQUESTS - LIMIT}, f"Flask-Limiter with a limit of {LIMIT} answered {dict(statuses)}"
    print(f"Flask-Limiter admitted {LIMIT} of {REQUESTS} concurrent requests")


if __name__ == "__main__":
    main(sys.argv[1:])
