"""One TCP address in front of several nodes, like a Kubernetes Service."""

import itertools
import socket
import threading
from contextlib import suppress


def pump(source, target):
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


class Balancer:
    """Gives each connection to the next node that accepts it. It has no health checks, so frozen nodes get their share."""

    def __init__(self, urls):
        self.urls, self.connections = urls, 0
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=512)
        self.url = f"https://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        for self.connections in itertools.count():
            near, first = self.listener.accept()[0], self.connections % len(self.urls)
            threading.Thread(target=self.relay, args=(near, self.urls[first:] + self.urls[:first]), daemon=True).start()

    def relay(self, near, urls):
        with near:
            for url in urls:
                with suppress(OSError), socket.create_connection(("127.0.0.1", int(url.rsplit(":")[-1]))) as far:
                    for side in (near, far):
                        side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    (back := threading.Thread(target=pump, args=(far, near), daemon=True)).start()
                    pump(near, far)
                    return back.join()
