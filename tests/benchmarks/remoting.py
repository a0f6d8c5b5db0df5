"""A client of RocketMQ's Remoting protocol that neither validates nor retries."""

import base64
import hmac
import json
import struct
import time
import uuid
from dataclasses import dataclass, field
from typing import Any

from clients.sockets import Socket
from harness.waiting import TIMEOUT_S

PULL, QUERY_OFFSET, COMMIT_OFFSET, CREATE_TOPIC, MAX_OFFSET, HEARTBEAT, SEND_BACK, END_TRANSACTION = (
    11,
    14,
    15,
    17,
    30,
    34,
    36,
    37,
)
MEMBERS, CHECK_TRANSACTION, MEMBERS_CHANGED, LOCK, UNLOCK, ROUTE, CREATE_GROUP, SEND = 38, 39, 40, 41, 42, 105, 200, 310
QUERY = 12
DELETE_TOPIC = 215
RESET_OFFSETS = 222
TOPIC_CONFIG = 351
NOT_SUPPORTED, MESSAGE_ILLEGAL, NO_PERMISSION, NO_TOPIC, NO_NEW_MESSAGE, NO_MATCH, OFFSET_MOVED = 3, 13, 16, 17, 19, 20, 21
RESPONSE, ONE_WAY = 1, 2
VERSION = 513


class Refused(Exception):
    """A response whose code is not 0. The text starts with the code."""


@dataclass
class Command:
    code: int
    fields: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    flags: int = 0
    id: int = 0
    remark: str = ""

    def encode(self, is_binary: bool = False) -> bytes:
        if is_binary:
            pairs = b"".join(sized(name.encode(), 2) + sized(value.encode(), 4) for name, value in self.fields.items())
            header = struct.pack(">hBhii", self.code, 0, VERSION, self.id, self.flags) + sized(b"", 4) + sized(pairs, 4)
        else:
            values = {"code": self.code, "language": "JAVA", "version": VERSION, "opaque": self.id, "flag": self.flags}
            header = json.dumps(values | {"extFields": self.fields}).encode()
        return sized(bytes([is_binary]) + sized(header, 3) + self.body, 4)


def sized(data: bytes, length_bytes: int) -> bytes:
    return len(data).to_bytes(length_bytes) + data


def split_sized(data: bytes, length_bytes: int) -> tuple[bytes, bytes]:
    end = length_bytes + int.from_bytes(data[:length_bytes])
    return data[length_bytes:end], data[end:]


def decode(frame: bytes) -> Command:
    header, body = split_sized(frame[1:], 3)
    if frame[0] == 0:
        it = json.loads(header)
        return Command(it["code"], it.get("extFields", {}), body, it["flag"], it["opaque"], it.get("remark", ""))
    code, _, _, number, flags = struct.unpack_from(">hBhii", header)
    (remark, rest), fields = split_sized(header[13:], 4), {}
    rest = rest[4:]
    while rest:
        name, rest = split_sized(rest, 2)
        value, rest = split_sized(rest, 4)
        fields[name.decode()] = value.decode()
    return Command(code, fields, body, flags, number, remark.decode())


@dataclass
class Record:
    offset: int
    log_offset: int
    reconsumed: int
    body: bytes
    properties: dict[str, str]


def records(data: bytes) -> list[Record]:
    """Parses the body of a pull's response. It must have IPv4 addresses."""
    found = []
    while data:
        size, offset, log_offset, reconsumed = struct.unpack_from(">i16xqq36xi", data)
        body, rest = split_sized(data[84:size], 4)
        text = split_sized(split_sized(rest, 1)[1], 2)[0].decode()
        found.append(Record(offset, log_offset, reconsumed, body, dict(it.split("\1") for it in text.split("\2") if it)))
        data = data[size:]
    return found


class Remoting(Socket):
    """One connection. `key` is an access key and its secret."""

    def __init__(self, address: str, key: tuple[str, str] | None = None, is_binary: bool = False) -> None:
        super().__init__(address)
        self.key, self.is_binary, self.client_id, self.last_id = key, is_binary, uuid.uuid4().hex, 0
        self.notices: list[Command] = []

    def receive(self) -> Command:
        return decode(self.read(int.from_bytes(self.read(4))))

    def frame(self, code: int, body: object = b"", flags: int = 0, **values: object) -> bytes:
        fields = {name: str(value) for name, value in values.items()}
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        if self.key:
            fields["AccessKey"] = self.key[0]
            content = "".join(value for _, value in sorted(fields.items())).encode() + data
            fields["Signature"] = base64.b64encode(hmac.digest(self.key[1].encode(), content, "sha1")).decode()
        self.last_id += 1
        return Command(code, fields, data, flags, self.last_id).encode(self.is_binary)

    def response(self) -> Command:
        while not (command := self.receive()).flags & RESPONSE:
            self.notices.append(command)
        return command

    def notice(self, code: int) -> Command:
        """The next request of the server that has this code."""
        while (command := self.notices.pop(0) if self.notices else self.receive()).code != code:
            pass
        return command

    def attempt(self, code: int, body: object = b"", **values: Any) -> Command:
        self.sendall(self.frame(code, body, **values))
        return self.response()

    def call(self, code: int, body: object = b"", **values: Any) -> Command:
        if (response := self.attempt(code, body, **values)).code:
            raise Refused(f"{response.code}: {response.remark}")
        return response

    def send_fields(self, topic: str, queue: int = 0, system_flags: int = 0, **properties: object) -> dict[str, Any]:
        text = "".join(f"{name}\1{value}\2" for name, value in ({"UNIQ_KEY": uuid.uuid4().hex.upper()} | properties).items())
        born = int(time.time() * 1000)
        return {"a": "senders", "b": topic, "c": "TBW102", "d": 4, "e": queue, "f": system_flags, "g": born, "h": 0, "i": text}

    def publish(self, topic: str, body: bytes, queue: int = 0, **properties: Any) -> dict[str, str]:
        return self.call(SEND, body, **self.send_fields(topic, queue, **properties)).fields

    def join(self, group: str, *topics: str) -> None:
        """Sends the heartbeat of a push consumer."""
        subscriptions = [
            {"topic": it, "subString": "*", "expressionType": "TAG", "subVersion": 1} for it in (*topics, f"%RETRY%{group}")
        ]
        modes = {"consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET"}
        consumer = {"groupName": group, "subscriptionDataSet": subscriptions} | modes
        self.call(HEARTBEAT, {"clientID": self.client_id, "consumerDataSet": [consumer], "producerDataSet": []})

    def members(self, group: str) -> set[str]:
        response = self.attempt(MEMBERS, consumerGroup=group)
        return set() if response.code else set(json.loads(response.body)["consumerIdList"])

    def lock(self, group: str, topic: str, *queues: int, code: int = LOCK) -> set[int]:
        named = [{"topic": topic, "brokerName": "broker", "queueId": it} for it in queues]
        body = self.call(code, {"consumerGroup": group, "clientId": self.client_id, "mqSet": named}).body
        return {it["queueId"] for it in json.loads(body)["lockOKMQSet"]} if code == LOCK else set()

    def pull(self, group: str, topic: str, offset: int, queue: int = 0, wait_ms: int = 200, tags: str = "*") -> Command:
        place = {"consumerGroup": group, "topic": topic, "queueId": queue, "queueOffset": offset}
        limits = {"maxMsgNums": 32, "sysFlag": 6, "commitOffset": 0, "suspendTimeoutMillis": wait_ms}
        return self.attempt(PULL, **place, **limits, subscription=tags, subVersion=0, expressionType="TAG")

    def read_queue(self, group: str, topic: str, count: int, offset: int = 0, queue: int = 0) -> list[Record]:
        found: list[Record] = []
        deadline = time.monotonic() + TIMEOUT_S
        while len(found) < count:
            assert time.monotonic() < deadline, f"expected {count} messages, but received {found}"
            if (response := self.pull(group, topic, offset, queue)).code not in (0, NO_NEW_MESSAGE, NO_MATCH):
                raise Refused(f"{response.code}: {response.remark}")
            found, offset = found + records(response.body), int(response.fields["nextBeginOffset"])
        return found
