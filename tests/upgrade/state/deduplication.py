"""The last sequence id of a named producer."""

from .. import traffic


def publish(server, topic, sequence_ids):
    """Returns the last sequence id that the server had stored before."""
    with traffic.raw(server.url) as raw:
        stored = raw.producer(traffic.full_name(topic), name="raw").get(3)
        for sequence_id in sequence_ids:
            assert raw.publish(b"%d" % sequence_id, sequence_id).name == "SEND_RECEIPT"
    return stored


def write(server, name):
    traffic.create_topic(server, name, "all")
    server.rest("POST", f"{traffic.TOPICS}/{name}/deduplicationEnabled", True)
    publish(server, name, [1, 2, 3])


def after_upgrade(server, name, saved):
    assert publish(server, name, [2, 3, 4]) == 3


def after_restart(server, name, saved):
    assert publish(server, name, [4, 5]) == 4
    assert traffic.pending(server, name, "all", "5") == ["1", "2", "3", "4", "5"]
