"""An operator with a new tenant, the command line, and the console's forms without a browser."""

import re
import subprocess
from contextlib import ExitStack, closing
from html import unescape
from http.client import HTTPConnection
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pulsar

from e2e.kafka.clients import Kafka, pulsar_client, sasl_plain
from harness.names import unique
from harness.rest import call, request
from harness.waiting import TIMEOUT_S


class Answer(NamedTuple):
    status: int
    text: str
    location: str


class Operator(ExitStack):
    """`urls` has the HTTP address of each broker."""

    def __init__(self, binary: str, urls: list[str], pulsar_url: str, kafka_address: str) -> None:
        super().__init__()
        self.binary = binary
        self.urls = urls
        self.kafka_address = kafka_address
        self.tenant = unique("operator")
        self.namespace = f"{self.tenant}/main"
        self.client = self.enter_context(pulsar_client(pulsar_url))
        self.rest("PUT", f"tenants/{self.tenant}", {"allowedClusters": self.rest("GET", "clusters")})
        self.rest("PUT", f"namespaces/{self.namespace}", {"bundles": {"numBundles": 8}})

    def rest(self, method: str, path: str, body: object = None) -> Any:
        return call(self.urls[0], method, f"/admin/v2/{path}", body)

    def status(self, method: str, path: str) -> int:
        """Follows no redirect."""
        return request(self.urls[0], method, f"/admin/v2/{path}")[0]

    def run(self, *arguments: str) -> tuple[int, str]:
        """Runs `geminga admin` without a terminal."""
        command = [self.binary, "admin", *arguments, "--http", self.urls[0]]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_S)
        return done.returncode, done.stdout + done.stderr

    def kafka(self) -> Kafka:
        return self.enter_context(Kafka(self.kafka_address, **sasl_plain(self.namespace)))

    def topic(self, partitions: int = 0, messages: int = 3, size: int = 1, namespace: str = "") -> str:
        """Creates a topic with the subscription `s`, and publishes `messages` to each partition."""
        name = f"{namespace or self.namespace}/{unique('topic')}"
        self.rest("PUT", f"persistent/{name}{'/partitions' if partitions else ''}", partitions or None)
        self.rest("PUT", f"persistent/{name}/subscription/s")
        for partition in self.partitions(name):
            with closing(self.client.create_producer(partition)) as producer:
                for _ in range(messages):
                    producer.send(bytes(size))
        return name

    def partitions(self, topic: str) -> list[str]:
        count = self.rest("GET", f"persistent/{topic}/partitions")["partitions"]
        return [f"{topic}-partition-{index}" for index in range(count)] or [topic]

    def backlog(self, topic: str) -> int:
        return sum(
            self.rest("GET", f"persistent/{part}/subscription/s/messageCount")["messages"] for part in self.partitions(topic)
        )

    def readable(self, topic: str) -> int:
        """The number of messages that a new reader of a topic without partitions gets."""
        count = 0
        with closing(self.client.create_reader(topic, pulsar.MessageId.earliest)) as reader:
            while reader.has_message_available():
                reader.read_next(TIMEOUT_S * 1000)
                count += 1
        return count

    def console(self, target: str, fields: dict[str, str] | None = None, broker: int = 0) -> Answer:
        """Gets a page, or sends a form."""
        url = self.urls[broker]
        headers = {"Origin": url, "Content-Type": "application/x-www-form-urlencoded"}
        with closing(HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_S)) as connection:
            path = target if target.startswith("/") else f"/console/{target}"
            connection.request("GET" if fields is None else "POST", path, fields and urlencode(fields), headers)
            response = connection.getresponse()
            return Answer(response.status, response.read().decode(), response.headers.get("Location", ""))


def hidden_fields(page: Answer, action: str) -> dict[str, str]:
    """The hidden fields of the first form of a page that is sent to `action`."""
    form = re.search(rf'<form [^\n]*action="/console/{action}[#"].*?</form>', page.text, re.DOTALL)
    assert form, f"no form for {action}: {page.text}"
    return {name: unescape(value) for name, value in re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form[0])}
