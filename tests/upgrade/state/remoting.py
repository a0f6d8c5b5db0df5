"""RocketMQ's Remoting clients: an offset, a queue lock, a timed message, a half message and a dead letter."""

from benchmarks import remoting as wire
from benchmarks.remoting import Remoting
from benchmarks.rocketmq_admin import GemingaAdmin

from .. import clock
from ..deployment import Deployment

PREPARED, COMMIT = 4, 8
PRODUCER_GROUP = "senders"  # `Remoting` names it in every send.


def connect(server: Deployment, client_id: str = "holder") -> Remoting:
    client = Remoting(server.addresses["rocketmq"])
    client.client_id = client_id
    return client


def bodies(client: Remoting, name: str, topic: str, count: int) -> list[bytes]:
    return [record.body for record in client.read_queue(name, topic, count)]


def committed(client: Remoting, name: str) -> int:
    return int(client.call(wire.QUERY_OFFSET, consumerGroup=name, topic=name, queueId=0).fields["offset"])


def write(server: Deployment, name: str) -> None:
    admin = GemingaAdmin(server.rest)
    # The first check of the half message is due between the upgrade and the restart.
    admin.configure(admin.topic(name), check_delay_ms=3_000_000)
    with connect(server) as client:
        client.publish(name, b"consumed")
        client.publish(name, b"dead", TAGS="paid", KEYS="a b")
        client.call(wire.COMMIT_OFFSET, consumerGroup=name, topic=name, queueId=0, commitOffset=1)
        dead = client.read_queue(name, name, 2)[1]
        client.call(wire.SEND_BACK, group=name, originTopic=name, offset=dead.log_offset, delayLevel=-1)
        client.publish(name, b"timed", TIMER_DELIVER_MS=clock.DUE * 1000)
        client.publish(name, b"half", system_flags=PREPARED, TRAN_MSG="true", PGROUP=PRODUCER_GROUP)


def before_kill(server: Deployment, name: str, saved: None) -> None:
    with connect(server) as client:
        assert client.lock(name, name, 0) == {0}


def after_upgrade(server: Deployment, name: str, saved: None) -> None:
    with connect(server, "other") as other, connect(server) as holder:
        assert (other.lock(name, name, 0), holder.lock(name, name, 0)) == (set(), {0})
    after_restore(server, name, saved)


def after_restore(server: Deployment, name: str, saved: None) -> None:
    with connect(server) as client:
        assert committed(client, name) == 1
        assert client.publish(name, b"new")["queueOffset"] == "2"
        client.call(wire.COMMIT_OFFSET, consumerGroup=name, topic=name, queueId=0, commitOffset=2)
        (dead,) = client.read_queue(name, f"%DLQ%{name}", 1)
        assert (dead.body, dead.properties["TAGS"], dead.properties["KEYS"]) == (b"dead", "paid", "a b")


def after_restart(server: Deployment, name: str, saved: None) -> None:
    with connect(server) as client:
        assert committed(client, name) == 2
        assert bodies(client, name, name, 4) == [b"consumed", b"dead", b"new", b"timed"]
        client.call(wire.HEARTBEAT, {"clientID": client.client_id, "producerDataSet": [{"groupName": PRODUCER_GROUP}]})
        offset = client.notice(wire.CHECK_TRANSACTION).fields["commitLogOffset"]
        client.call(wire.END_TRANSACTION, producerGroup=PRODUCER_GROUP, commitLogOffset=offset, commitOrRollback=COMMIT)
        assert bodies(client, name, name, 5)[4:] == [b"half"]
