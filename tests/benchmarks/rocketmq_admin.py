"""Creates topics and groups, for which RocketMQ's gRPC protocol has no calls, on Geminga and on Apache RocketMQ."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol
from urllib.parse import quote

from .remoting import CREATE_GROUP, CREATE_TOPIC, Remoting

# The delay before a retry and before a check-back.
DELAY_MS = 1000
# Enough that a half message is not rolled back during a test.
MAX_CHECKS = 1000


class Admin(Protocol):
    def topic(self, name: str, kind: str = "NORMAL", queues: int = 1) -> str:
        """Returns the name."""

    def group(self, name: str, topic: str, fifo: bool = False, attempts: int = 3) -> str:
        """Returns the name."""

    def check_rarely(self, topic: str) -> None:
        """Leaves the producer so much time that one check-back is enough."""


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

    def check_rarely(self, topic: str) -> None:
        self.configure(topic, check_interval_ms=120_000)


@dataclass
class RocketMqAdmin:
    """Uses the broker's Remoting protocol, because `mqadmin` starts a JVM for each call."""

    port: int
    name_server: str

    def request(self, code: int, fields: dict[str, str], body: bytes = b"") -> None:
        with Remoting(f"127.0.0.1:{self.port}") as connection:
            connection.call(code, body, **fields)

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

    def check_rarely(self, topic: str) -> None:
        """RocketMQ has only one interval, for the whole broker."""
