"""Creates topics and groups, for which RocketMQ's gRPC protocol has no calls, on Geminga and on Apache RocketMQ."""

import json
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol
from urllib.parse import quote

# The delay before a retry and before a check-back.
DELAY_MS = 1000
# Enough that a half message is not rolled back during a test.
MAX_CHECKS = 1000
CREATE_TOPIC, CREATE_GROUP = 17, 200


class Admin(Protocol):
    def topic(self, name: str, kind: str = "NORMAL", queues: int = 1) -> str:
        """Returns the name."""

    def group(self, name: str, topic: str, fifo: bool = False, attempts: int = 3) -> str:
        """Returns the name."""


@dataclass
class GemingaAdmin:
    # Takes a method, a path below /admin/v2/ and a body.
    rest: Callable[[str, str, object], object]

    def put(self, topic: str, path: str, body: object = None) -> None:
        self.rest("PUT", f"persistent/public/default/{quote(topic)}{path}", body)

    def configure(self, topic: str, group: str = "", **settings: object) -> None:
        properties = {f"rocketmq.{name.replace('_', '-')}": str(value) for name, value in settings.items()}
        self.put(topic, f"/subscription/{group}/properties" if group else "/properties", properties)

    def topic(self, name: str, kind: str = "NORMAL", queues: int = 1) -> str:
        if queues > 1:
            self.put(name, "/partitions", queues)
        else:
            self.put(name, "")
        self.configure(name, message_type=kind, check_delay_ms=DELAY_MS, check_interval_ms=DELAY_MS, max_checks=MAX_CHECKS)
        return name

    def group(self, name: str, topic: str, fifo: bool = False, attempts: int = 3) -> str:
        self.put(topic, f"/subscription/{name}")
        self.configure(topic, name, fifo=json.dumps(fifo), max_attempts=attempts, retry_delays_ms=DELAY_MS)
        return name


@dataclass
class RocketMqAdmin:
    """Uses the JSON form of the broker's remoting protocol, because `mqadmin` starts a JVM for each call."""

    port: int

    def request(self, code: int, fields: dict[str, str], body: bytes = b"") -> None:
        header = json.dumps({"code": code, "language": "JAVA", "extFields": fields}).encode()
        with socket.create_connection(("127.0.0.1", self.port), timeout=60) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body)
            _, header_size = struct.unpack(">II", stream.read(8))
            response = json.loads(stream.read(header_size))
        if response["code"]:
            raise RuntimeError(f"RocketMQ refused request {code}: {response}")

    def topic(self, name: str, kind: str = "NORMAL", queues: int = 1) -> str:
        fixed = {"defaultTopic": "TBW102", "perm": "6", "topicFilterType": "SINGLE_TAG", "order": "false"}
        counts = {"readQueueNums": str(queues), "writeQueueNums": str(queues)}
        self.request(CREATE_TOPIC, {"topic": name, "attributes": f"+message.type={kind}", **counts, **fixed})
        return name

    def group(self, name: str, topic: str, fifo: bool = False, attempts: int = 3) -> str:
        policy = {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [DELAY_MS] * 18}}
        config = {"groupName": name, "consumeMessageOrderly": fifo, "retryMaxTimes": attempts - 1, "groupRetryPolicy": policy}
        self.request(CREATE_GROUP, {}, json.dumps(config).encode())
        return name
