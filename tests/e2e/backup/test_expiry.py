"""Restores of backups whose messages have expired since.

A short limit could act before the backup, so these tests shorten the limit in the backup's file instead.
"""

import base64
import struct
import time

import pytest

from clients import wire
from e2e.amqp.clients import Amqp
from e2e.kafka.clients import Record, numbered

LONG_TTL_S = 987654


def edit_backup(case, old, new):
    (file,) = case.backups.place.glob("namespaces/*/*")
    contents = file.read_bytes()
    assert old in contents and len(old) == len(new)
    fixed, head = contents[:24], contents[28:].replace(old, new)
    name = str(file.relative_to(case.backups.place)).encode()
    file.write_bytes(fixed + struct.pack("<I", wire.crc32c(name + fixed + head)) + head)


def back_up_and_expire(case):
    case.back_up()
    edit_backup(case, b"%d" % LONG_TTL_S, b"     1")
    time.sleep(1)


def assert_is_refused(case, count):
    refusal = case.backups.refusal("restore", f"--as={case.copy}")
    assert f"{count} of {count} messages" in refusal and "--keep-expired" in refusal, refusal
    assert case.copy not in case.rest("GET", f"namespaces/{case.tenant}")


@pytest.mark.parametrize("level", ["namespace", "topic"])
def test_a_backlog_that_is_older_than_its_ttl(case, level):
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(15))
    if level == "namespace":
        case.rest("POST", f"namespaces/{case.name}/messageTTL", LONG_TTL_S)
    else:
        case.rest("POST", f"persistent/{case.name}/t/messageTTL?messageTTL={LONG_TTL_S}")
    back_up_and_expire(case)
    assert_is_refused(case, 15)
    assert "15 expired messages" in case.restore_copy("--drop-expired")["result"]
    case.restore_copy("--keep-expired", "--overwrite")
    assert not case.rest("GET", f"persistent/{case.copy}/t/messageTTL?applied=true")
    assert case.rest("GET", f"persistent/{case.copy}/t/stats")["subscriptions"]["s"]["msgBacklog"] == 15


def test_records_that_are_older_than_their_retention(case):
    kafka = case.kafka(case.name)
    kafka.topic(name="orders", retention_ms=59876)
    start = time.time()
    # The broker goes by a record's own time if that is recent.
    records = [Record(record.key, record.value, record.headers, int(start * 1000)) for record in numbered(3)]
    kafka.write("orders", records)
    case.back_up()
    retention_s = time.time() - start
    edit_backup(case, b"59876", b"%05d" % (retention_s * 1000))
    time.sleep(retention_s)
    assert_is_refused(case, 3)
    case.restore_copy("--keep-expired")
    assert case.kafka(case.copy).read("orders") == records


def stored_arguments(ttl_ms):
    return base64.b64encode(b"\x0dx-message-ttlI" + struct.pack(">i", ttl_ms))


def test_a_queue_whose_messages_are_older_than_its_ttl(case):
    amqp = case.enter_context(Amqp(case.server.address_of("amqp")))
    source = amqp.channel(virtual_host=case.name)
    source.queue("jobs")
    source.publish("jobs", b"a", b"b")
    source.queue("short", x_message_ttl=LONG_TTL_S)
    source.publish("short", b"c", b"d", b"e")
    case.back_up()
    edit_backup(case, stored_arguments(LONG_TTL_S), stored_arguments(1))
    refusal = case.backups.refusal("restore", f"--as={case.copy}")
    assert "3 of 5 messages" in refusal, refusal
    case.restore_copy("--keep-expired")
    copy = amqp.channel(virtual_host=case.copy)
    assert copy.drain("short") == [b"c", b"d", b"e"]
    copy.publish("short", b"new")
    copy.await_depth("short", 0)


def test_a_restore_that_loses_a_few_messages_counts_them(case):
    case.keep_messages()
    case.rest("POST", f"namespaces/{case.name}/messageTTL", LONG_TTL_S)
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(15))
    case.rest("POST", f"persistent/{case.name}/t/subscription/s/skip/11")
    back_up_and_expire(case)
    assert "except for 4 expired messages" in case.restore_copy()["result"]


@pytest.mark.long  # The shortest idle time is a minute.
def test_the_idle_time_of_a_subscription_starts_again(case):
    case.rest("POST", f"namespaces/{case.name}/subscriptionExpirationTime", 1)
    case.client.subscribe(f"{case.name}/t", "s").close()
    case.publish(range(25))
    time.sleep(5)
    case.back_up()
    time.sleep(60)
    case.restore_copy()
    for _ in range(45):
        assert "s" in case.rest("GET", f"persistent/{case.copy}/t/subscriptions")
        time.sleep(1)
