"""MQTT sessions with queued messages, a shared subscription, retained messages, an unfinished QoS 2 publish and a will."""

from e2e.mqtt import wire
from e2e.mqtt.clients import Mqtt, will

DAY_S = 86_400
PROPERTIES = {"ContentType": "text/plain", "UserProperty": [("unit", "celsius")]}
# The protocol level, filter prefix and QoS of each session.
SESSIONS = {"v3": (4, "", 1), "v5": (5, "", 2), "shared": (5, "$share/workers/", 1)}


def session(mqtt, client_id, version=5, **options):
    return mqtt.client(client_id, version, persistent=True, SessionExpiryInterval=DAY_S, **options)


def publish_unreleased(mqtt, name, flags):
    publisher = mqtt.raw(f"{name}-publisher", persistent=True)
    publisher.publish(f"{name}/queued/a", b"once", 2, flags=flags)
    publisher.expect(wire.PUBREC)


def assert_queued(mqtt, name, expected):
    """Resumes each session without subscribing again, and acknowledges its messages."""
    for suffix, (version, _, qos) in SESSIONS.items():
        connection = mqtt.socket(version)
        assert connection.login(f"{name}-{suffix}", persistent=True), f"the session {suffix} is lost"
        deliveries = [connection.delivery() for _ in expected]
        assert [(delivery.payload, delivery.qos) for delivery in deliveries] == [(payload, qos) for payload in expected]
        for delivery in deliveries:
            if qos == 2:
                connection.acknowledge(wire.PUBREC, delivery.packet_id)
                connection.expect(wire.PUBREL)
            connection.acknowledge(wire.PUBCOMP if qos == 2 else wire.PUBACK, delivery.packet_id)
        connection.ping()
        connection.sendall(wire.packet(wire.DISCONNECT))
        connection.until_closed()


def assert_retained(mqtt, name, expected):
    client = mqtt.client().subscribe(f"{name}/retained/+")
    messages = [client.message() for _ in expected] + client.drain(f"{name}/retained/deleted", f"{name}/retained/will")
    assert sorted(message.payload for message in messages) == expected
    (old,) = (message for message in messages if message.payload == b"old")
    assert old.retain and {key: getattr(old.properties, key) for key in PROPERTIES} == PROPERTIES


def write(server, name):
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        for suffix, (version, prefix, qos) in SESSIONS.items():
            session(mqtt, f"{name}-{suffix}", version).subscribe(f"{prefix}{name}/queued/+", qos).close()
        publisher = mqtt.client()
        publisher.publish(f"{name}/queued/a", b"consumed", qos=2)
        assert_queued(mqtt, name, [b"consumed"])
        publisher.publish(f"{name}/queued/a", b"first", b"second", qos=2)
        publish_unreleased(mqtt, name, 0)
        publisher.publish(f"{name}/retained/old", b"replaced", b"old", retain=True, **PROPERTIES)
        publisher.publish(f"{name}/retained/deleted", b"deleted", b"", retain=True)
        session(mqtt, f"{name}-crashed", will=will(f"{name}/retained/will", retain=True, WillDelayInterval=3000)).crash()


def after_upgrade(server, name, saved):
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        publish_unreleased(mqtt, name, wire.DUP)
        publisher = mqtt.client()
        publisher.publish(f"{name}/queued/a", b"new", qos=2)
        assert_queued(mqtt, name, [b"first", b"second", b"once", b"new"])
        assert_retained(mqtt, name, [b"old"])
        publisher.publish(f"{name}/queued/a", b"last", qos=2)
        publisher.publish(f"{name}/retained/new", b"new", retain=True)


def after_restart(server, name, saved):
    with Mqtt(server.addresses["mqtt"]) as mqtt:
        assert_queued(mqtt, name, [b"last"])
        assert mqtt.client().subscribe(f"{name}/retained/will").receive(1) == [b"will"]
        assert_retained(mqtt, name, [b"new", b"old", b"will"])
