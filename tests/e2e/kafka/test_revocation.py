"""A revocation ends a fetch that is waiting."""

import struct
from concurrent.futures import ThreadPoolExecutor

from harness.names import TOPICS
from harness.security import token
from harness.server import Server

from . import wire
from .clients import numbered, wait_until
from .test_security import login


def test_a_waiting_fetch_ends_without_its_records(secure: Server) -> None:
    with login(secure, "admin") as admin, wire.Connection(secure.address) as connection, ThreadPoolExecutor() as pool:
        topic = admin.topic()
        admin.write(topic, numbered(1))
        secure.rest("POST", f"{TOPICS}/{topic}/permissions/guest", ["consume"])
        connection.login("public/default", token("guest"))
        # It waits up to 30 s for a megabyte.
        partition = wire.int32(1) + wire.string(topic) + wire.int32(1) + wire.int32(0)
        body = struct.pack(">iiiib", -1, 30_000, 1 << 20, 1 << 20, 0) + partition + struct.pack(">qi", 0, 1 << 20)
        fetch = pool.submit(connection.call, wire.frame(wire.FETCH, 4, body))
        wait_until(lambda: secure.rest("GET", f"{TOPICS}/{topic}-partition-0/stats")["msgOutCounter"], "the fetch waits")
        secure.rest("DELETE", f"{TOPICS}/{topic}/permissions/guest")
        answer = struct.unpack(f">{4 + len(partition)}xhqqii", fetch.result(20))
        assert answer == (wire.TOPIC_AUTHORIZATION_FAILED, -1, -1, 0, 0)
