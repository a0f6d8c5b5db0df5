"""The socket below the MQTT and AMQP test clients."""

import select
import socket
from contextlib import suppress
from random import Random
from typing import Any

from harness.ports import host_and_port
from harness.waiting import TIMEOUT_S


class Socket(socket.socket):
    def __init__(self, address: str) -> None:
        super().__init__()
        self.settimeout(TIMEOUT_S)
        self.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            self.connect(host_and_port(address))
        except OSError:
            self.close()
            raise

    def has_input(self) -> bool:
        """Waits briefly."""
        return bool(select.select([self], [], [], 0.02)[0])

    def read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (part := self.recv(size - len(data))):
                raise ConnectionError("the server closed the connection")
            data += part
        return data

    def receive(self) -> Any:
        """Returns the next unit of the protocol, by default a byte."""
        return self.read(1)

    def until_closed(self) -> list[Any]:
        received = []
        with suppress(ConnectionError):
            while True:
                received.append(self.receive())
        return received

    def send_corrupted(self, valid: bytes, generator: Random) -> None:
        """Changes one byte, ends the stream, and waits until the server has ended its own."""
        data = bytearray(valid)
        data[generator.randrange(len(data))] = generator.randrange(256)
        with suppress(OSError):
            self.sendall(data)
            self.shutdown(socket.SHUT_WR)
        self.until_closed()
