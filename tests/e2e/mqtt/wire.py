"""MQTT packets on a plain socket, for bad input and for exact control over acknowledgements."""

from typing import NamedTuple

from clients.sockets import Socket

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = range(8, 15)
RETAIN, DUP = 0x01, 0x08
SESSION_EXPIRY_ONE_DAY = b"\x11" + (86_400).to_bytes(4, "big")


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def u16(value: int) -> bytes:
    return value.to_bytes(2, "big")


def string(text: str) -> bytes:
    data = text.encode(errors="surrogateescape")
    return u16(len(data)) + data


def packet(kind: int, body: bytes = b"", flags: int = 0) -> bytes:
    reserved = 2 if kind in (PUBREL, SUBSCRIBE, UNSUBSCRIBE) else 0
    return bytes([kind << 4 | reserved | flags]) + varint(len(body)) + body


class Packet(NamedTuple):
    kind: int
    flags: int
    body: bytes


class Delivery(NamedTuple):
    topic: str
    payload: bytes
    qos: int
    packet_id: int
    dup: bool


class Connection(Socket):
    """`version` is the protocol level: 4 for MQTT 3.1.1, or 5. `credentials` are a user name and a password."""

    def __init__(self, address: str, version: int = 5, credentials: tuple[str, ...] = ()) -> None:
        super().__init__(address)
        self.version, self.credentials = version, credentials

    def read_varint(self) -> int:
        (byte,) = self.read(1)
        return byte if byte < 128 else byte & 127 | self.read_varint() << 7

    def receive(self) -> Packet:
        (first,) = self.read(1)
        return Packet(first >> 4, first & 15, self.read(self.read_varint()))

    def expect(self, kind: int) -> bytes:
        received = self.receive()
        assert received.kind == kind, f"expected packet type {kind}, got {received}"
        return received.body

    def properties(self, encoded: bytes = b"") -> bytes:
        return varint(len(encoded)) + encoded if self.version == 5 else b""

    def connect_packet(self, client_id: str, persistent: bool = False, keep_alive: int = 0, properties: bytes = b"") -> bytes:
        head = (
            string("MQTT") + bytes([self.version, (0 if persistent else 2) | (0xC0 if self.credentials else 0)]) + u16(keep_alive)
        )
        names = b"".join(map(string, (client_id, *self.credentials)))
        return packet(CONNECT, head + self.properties(SESSION_EXPIRY_ONE_DAY * persistent + properties) + names)

    def login(self, client_id: str, persistent: bool = False, keep_alive: int = 0, properties: bytes = b"") -> bool:
        """Returns whether the server had the session."""
        self.sendall(self.connect_packet(client_id, persistent, keep_alive, properties))
        present, code = self.expect(CONNACK)[:2]
        if code:
            raise ConnectionError(f"CONNACK with code {code:#x}")
        return bool(present)

    def publish(self, topic: str, payload: bytes, qos: int, packet_id: int = 1, flags: int = 0, properties: bytes = b"") -> None:
        body = string(topic) + (u16(packet_id) if qos else b"") + self.properties(properties) + payload
        self.sendall(packet(PUBLISH, body, qos << 1 | flags))

    def send_subscribe(self, topic_filter: str, qos: int) -> None:
        self.sendall(packet(SUBSCRIBE, u16(1) + self.properties() + string(topic_filter) + bytes([qos])))

    def subscribe(self, topic_filter: str, qos: int) -> None:
        self.send_subscribe(topic_filter, qos)
        assert self.expect(SUBACK)[-1] == qos

    def acknowledge(self, kind: int, packet_id: int) -> None:
        self.sendall(packet(kind, u16(packet_id)))

    def ping(self) -> None:
        """Fails if another packet arrives before the response."""
        self.sendall(packet(PINGREQ))
        self.expect(PINGRESP)

    def delivery(self, received: Packet | None = None) -> Delivery:
        """Parses a PUBLISH, by default the next packet. Its properties must be shorter than 128 bytes."""
        kind, flags, body = received or self.receive()
        assert kind == PUBLISH, f"expected PUBLISH, got packet type {kind} with {body!r}"
        qos, name_end = flags >> 1 & 3, 2 + int.from_bytes(body[:2], "big")
        id_end = name_end + (2 if qos else 0)
        payload = body[id_end + (1 + body[id_end] if self.version == 5 else 0) :]
        return Delivery(body[2:name_end].decode(), payload, qos, int.from_bytes(body[name_end:id_end], "big"), bool(flags & DUP))
