"""Offloading to what speaks Azure's or Google's language, in short: publish, offload, drop bookie copies, read back, delete.

tests/py e2e.clouds.offload_clouds BINARY az|gs [--mb 40]
"""

import argparse
import os
import pathlib
import sys
import tempfile

import pulsar

from .clouds import KINDS
from e2e.tiering.offload import SIZE, costs, ledgers, payload, publish, read_all, wait_offloaded
from benchmarks.offload_small import quiet
from e2e.pulsar.probe_context import Context
from e2e.tiering.s3 import check
from harness.waiting import wait_until
from harness.server import Server

CONFIG = """
[standalone.offload]
url = "%s://tier/history"
endpoint = "%s"
deletion_lag_s = 0
removal_grace_s = 0
settle_s = 2
sweep_interval_s = 1

[standalone.broker]
ledger_size = "12 MiB"
cache = "1 MiB"
"""


def offload(context, client, store, topic, count):
    check(context.status("PUT", "/admin/v2/namespaces/public/default/offloadDeletionLagMs", 0) == 204, "deletion lag set")
    client.subscribe(topic, "keeps").close()
    publish(client, topic, 0, count)
    last = ledgers(context, topic)[-1]["ledgerId"]
    check(context.status("PUT", context.path(topic) + "/offload", {"ledgerId": last, "entryId": 0}) == 204, "offload asked for")
    wait_offloaded(context, topic)
    offloaded = [ledger for ledger in ledgers(context, topic) if ledger["offloaded"]]
    objects = store.objects()
    check(len(objects) == len(offloaded) >= 2, f"{len(offloaded)} ledgers are {len(objects)} objects, and nothing else is there")
    quiet(context)
    told = {kind: int(told) for (tenant, kind), told in costs(context).items() if tenant == "public" and told}
    # Each of these goes in two parts: it is begun, sent and completed.
    check(told["multipart"] + told.get("put", 0) >= 4 * len(objects) and told["get"] > 0, f"requests are counted: {told}")


def read_back(server, store, topic, count):
    """A fresh process has nothing in memory; while the store says nothing it must wait, not fail and not skip."""
    server.kill()
    store.silence()
    context = Context(server.start().url, server.http)
    with context.client() as client:
        reader = client.create_reader(topic, pulsar.MessageId.earliest)
        try:
            reader.read_next(4_000)
            sys.exit("FAILED: a message came although neither bookies nor the store should have it")
        except pulsar.Timeout:
            check(True, "bookies have no copy: without the store nothing is read")
        store.speak()
        check(reader.read_next(60_000).data() == payload(0), "the same reader goes on when the store is back")
        reader.close()
        read_all(client, topic, count)
    return context


def main():
    arguments = argparse.ArgumentParser()
    arguments.add_argument("binary")
    arguments.add_argument("kind", choices=KINDS)
    arguments.add_argument("--mb", type=int, default=40)
    arguments = arguments.parse_args()
    with tempfile.TemporaryDirectory(prefix="geminga-offload-") as root:
        store = KINDS[arguments.kind](f"{root}/store", "tier").start()
        os.environ.update(store.environment)
        config = pathlib.Path(root) / "server.toml"
        config.write_text(CONFIG % (arguments.kind, store.endpoint))
        server = Server(arguments.binary, f"{root}/data", str(config)).start()
        try:
            context = Context(server.url, server.http)
            topic, count = context.topic(), arguments.mb * (1 << 20) // SIZE
            with context.client() as client:
                offload(context, client, store, topic, count)
            context = read_back(server, store, topic, count)
            check(context.status("DELETE", context.path(topic) + "?force=true") == 204, "topic deleted")
            wait_until(lambda: not store.objects(), "the store is empty", 30)
            check(True, "deleting the topic has emptied the store")
        except BaseException:
            print(open(server.log).read()[-4000:], file=sys.stderr)
            raise
        finally:
            if server.is_running:
                server.kill()
            store.stop()


if __name__ == "__main__":
    main()
