"""A round-robin TCP load balancer."""

import itertools
import socket
import threading
from contextlib import suppress


class LoadBalancer:
    """Passes each connection to the next of `urls` that accepts it."""

    def __init__(self, urls: list[str]) -> None:
        self.ports = itertools.cycle([int(url.rsplit(":", 1)[1]) for url in urls])
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"{urls[0].rsplit(':', 1)[0]}:{self.listener.getsockname()[1]}"
        # The client addresses that brokers see, as topic stats show them.
        self.sources: set[str] = set()
        threading.Thread(target=self.accept, daemon=True).start()

    def connect(self) -> socket.socket | None:
        with suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", next(self.ports)))
        return None

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            if not (broker := self.connect() or self.connect()):
                client.close()
                continue
            self.sources.add(f"/127.0.0.1:{broker.getsockname()[1]}")
            for pair in ((client, broker), (broker, client)):
                pair[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    @staticmethod
    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
