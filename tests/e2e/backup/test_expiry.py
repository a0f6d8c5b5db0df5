"""Restores of backups whose messages have expired since.

A short limit could act before the backup, so these tests shorten the limit in the backup's file instead.
"""

import struct
import time

import pytest

from clients import wire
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


def test_a_restore_that_loses_a_few_messages_counts_them(case):
    case.keep_messages()
    case.rest("POST", f"namespaces/{case.name}/messageTTL", LONG_TTL_S)
    case.rest("PUT", f"persistent/{case.name}/t/subscription/s")
    case.publish(range(15))
    case.rest("POST", f"persistent/{case.name}/t/subscription/s/skip/11")
    back_up_and_expire(case)
    assert "except for 4 expired messages" in case.restore_copy()["result"]
