"""A blocking wrapper around Paho's Python client. Capitalized keyword arguments are version 5 properties."""

import itertools
import socket
from contextlib import ExitStack, suppress
from queue import Empty, Queue
from ssl import SSLContext
from typing import Any

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from harness.names import unique
from harness.ports import host_and_port
from harness.waiting import TIMEOUT_S

from . import wire

FIRST_ERROR, MALFORMED, PROTOCOL_ERROR, BAD_CREDENTIALS, NOT_AUTHORIZED = 0x80, 0x81, 0x82, 0x86, 0x87
TAKEN_OVER, FILTER_INVALID, NAME_INVALID = 0x8E, 0x8F, 0x90
ALIAS_INVALID, TOO_LARGE, QUOTA_EXCEEDED = 0x94, 0x95, 0x97


class Refused(Exception):
    """The argument is the reason code of a CONNACK. Paho maps those of MQTT 3.1.1 to version 5."""


def properties_of(packet_type: int, values: dict[str, Any]) -> Properties | None:
    properties = Properties(packet_type)
    for name, value in values.items():
        setattr(properties, name, value)
    return properties if values else None


def will(topic: str, retain: bool = False, **properties: Any) -> tuple[Any, ...]:
    return topic, b"will", 1, retain, properties_of(PacketTypes.WILLMESSAGE, properties)


class Client:
    def __init__(self, name: str, version: int, persistent: bool, websocket: bool) -> None:
        self.name = name
        self.paho: Any = paho.Client(
            CallbackAPIVersion.VERSION2,
            name,
            clean_session=None if version == 5 else not persistent,
            protocol=MQTTProtocolVersion(version),
            transport="websockets" if websocket else "tcp",
            reconnect_on_failure=False,
        )
        self.paho.connect_timeout = TIMEOUT_S
        self.events: dict[str, Queue[Any]] = {}
        for event in ("connect", "disconnect", "message", "publish", "subscribe", "unsubscribe"):
            self.events[event] = Queue()
            setattr(self.paho, f"on_{event}", lambda _client, _data, *arguments, event=event: self.events[event].put(arguments))

    def next(self, event: str) -> Any:
        try:
            return self.events[event].get(timeout=TIMEOUT_S)
        except Empty:
            raise AssertionError(f"{self.name} got no {event}; disconnects: {list(self.events['disconnect'].queue)}") from None

    def connect(self, address: str, **options: Any) -> None:
        self.paho.connect(*host_and_port(address), **options)
        with self.duplicate_socket() as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.paho.loop_start()
        flags, reason, self.connack = self.next("connect")
        if reason.is_failure:
            raise Refused(reason.value)
        self.session_present: bool = flags.session_present

    def duplicate_socket(self) -> socket.socket:
        return socket.fromfd(self.paho.socket().fileno(), socket.AF_INET, socket.SOCK_STREAM)

    def try_subscribe(self, topic_filter: str, qos: int = 1, options: dict[str, Any] | None = None, **properties: Any) -> int:
        """Returns the granted QoS or the reason code."""
        wanted: dict[str, Any] = {"options": SubscribeOptions(qos, **options)} if options else {"qos": qos}
        self.paho.subscribe(topic_filter, **wanted, properties=properties_of(PacketTypes.SUBSCRIBE, properties))
        return int(self.next("subscribe")[1][0].value)

    def subscribe(self, topic_filter: str, qos: int = 1, options: dict[str, Any] | None = None, **properties: Any) -> "Client":
        assert self.try_subscribe(topic_filter, qos, options, **properties) == qos
        return self

    def unsubscribe(self, topic_filter: str) -> list[int]:
        self.paho.unsubscribe(topic_filter)
        return [reason.value for reason in self.next("unsubscribe")[1]]

    def try_publish(self, topic: str, *payloads: bytes, qos: int = 1, retain: bool = False, **properties: Any) -> int:
        """Waits for all acknowledgements, and returns the highest reason code."""
        for payload in payloads:
            self.paho.publish(topic, payload, qos, retain, properties_of(PacketTypes.PUBLISH, properties))
        return max(int(self.next("publish")[1].value) for _ in payloads)

    def publish(self, topic: str, *payloads: bytes, **options: Any) -> None:
        code = self.try_publish(topic, *payloads, **options)
        assert code < FIRST_ERROR, f"the message was refused with {code:#x}"

    def message(self) -> Any:
        return self.next("message")[0]

    def receive(self, count: int) -> list[bytes]:
        return [self.message().payload for _ in range(count)]

    def drain(self, *topics: str) -> list[Any]:
        """Returns every message that is on its way under these names. It subscribes to each and sends a mark through it."""
        mark, waiting, messages = unique("mark").encode(), set(topics), []
        for topic in topics:
            self.subscribe(topic, 1, {"retainHandling": 2} if self.paho.protocol == 5 else None).publish(topic, mark)
        while waiting:
            if (message := self.message()).payload == mark:
                waiting.discard(message.topic)
            elif not message.payload.startswith(b"mark"):
                messages.append(message)
        return messages

    def await_disconnect(self) -> None:
        self.next("disconnect")

    def crash(self) -> None:
        """Closes the connection without a DISCONNECT."""
        with self.duplicate_socket() as connection:
            connection.shutdown(socket.SHUT_RDWR)
        self.await_disconnect()

    def close(self, **properties: Any) -> None:
        self.paho.disconnect(properties=properties_of(PacketTypes.DISCONNECT, properties))
        # Paho's thread clears the attribute that this call joins.
        with suppress(AttributeError):
            self.paho.loop_stop()


class Mqtt(ExitStack):
    """Connects to each of the addresses in turn. Leaving the `with` block closes the clients."""

    def __init__(self, *addresses: str, tls: SSLContext | None = None) -> None:
        super().__init__()
        self.addresses, self.tls = itertools.cycle(addresses), tls

    def client(
        self,
        name: str | None = None,
        version: int = 5,
        *,
        persistent: bool = False,
        websocket: bool = False,
        will: tuple[Any, ...] | None = None,
        login: tuple[str, str] | None = None,
        **properties: Any,
    ) -> Client:
        client = Client(unique("client") if name is None else name, version, persistent, websocket)
        self.callback(client.close)
        if will:
            client.paho.will_set(*will)
        if login:
            client.paho.username_pw_set(*login)
        if self.tls:
            client.paho.tls_set_context(self.tls)
        if persistent:
            properties.setdefault("SessionExpiryInterval", 3600)
        options = {"clean_start": not persistent, "properties": properties_of(PacketTypes.CONNECT, properties)}
        client.connect(next(self.addresses), **options if version == 5 else {})
        return client

    def socket(self, version: int = 5) -> wire.Connection:
        return self.enter_context(wire.Connection(next(self.addresses), version))

    def raw(self, name: str = "", version: int = 5, **options: Any) -> wire.Connection:
        connection = self.socket(version)
        connection.login(name or unique("raw"), **options)
        return connection
