"""Offloads a topic to a local S3 server and reads it back."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.tiering.s3 import KEYS, S3, tiering
from harness.waiting import wait_until

from . import bulk_client, geminga, load
from .plan import Plan
from .results import Sample
from .service import TOPICS, Service

TOPIC = "offloaded"
PATH = f"{TOPICS}/{TOPIC}"
MESSAGE_SIZE = 16 << 10

Consumer = Callable[[Service, Plan], Sample]


def metric(service: Service, name: str) -> float:
    lines = service.request("GET", "/metrics/").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def is_offloaded(service: Service) -> bool:
    state = service.get(f"{PATH}/offload")
    if state["status"] == "ERROR":
        raise RuntimeError(f"offload failed: {state['lastError']}")
    return bool(state["status"] == "SUCCESS")


def go_client(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, mode="drain", topic=TOPIC, size=MESSAGE_SIZE, messages=plan.tiered_messages)


def bare_client(service: Service, plan: Plan) -> Sample:
    """Keeps no message, and so leaves the CPU to the server and the store."""
    flags = ["-subscription=s0", f"-drain={plan.tiered_messages}"]
    with bulk_client.started(service.url, 1, load.TIMEOUT_SECONDS, *flags) as client:
        seconds = client.run([f"public/default/{TOPIC}"]).seconds
    return {"mb_per_second": plan.tiered_messages * MESSAGE_SIZE / 1e6 / seconds}


def read(service: Service, plan: Plan, consumer: Consumer = go_client) -> Sample:
    sample = consumer(service, plan)
    service.request("DELETE", f"{PATH}/subscription/s0?force=true")
    fetched = metric(service, "geminga_offload_received_bytes_total")
    return sample | {"share_from_store": fetched / (plan.tiered_messages * MESSAGE_SIZE)}


def read_back(service: Service, plan: Plan, consumer: Consumer = go_client) -> Sample:
    sample = read(service, plan, consumer)
    if sample["share_from_store"] < 1:
        raise RuntimeError(f"only {sample['share_from_store']:.0%} of the bytes came from the object store")
    return sample


@contextmanager
def offloaded_topic(binary: Path, directory: Path, plan: Plan) -> Iterator[tuple[Path, S3]]:
    """Yields the configuration of a stopped server in `directory`, and the object store that alone has its topic."""
    os.environ.update(KEYS)
    store = S3(directory / "s3")
    config = directory / "server.toml"
    config.write_text(tiering(store.port))

    def bookie_copies_are_released() -> bool:
        with geminga.standalone(binary, directory, config) as service:
            if read(service, plan)["share_from_store"] >= 1:
                return True
            time.sleep(2)  # The release needs a running server.
            return False

    try:
        store.start()
        with geminga.standalone(binary, directory, config) as service:
            # The second subscription retains the messages.
            load.run(service, plan, mode="fill", topic=TOPIC, size=MESSAGE_SIZE, messages=plan.tiered_messages, subscriptions=2)
        # The restart closes the last ledger.
        with geminga.standalone(binary, directory, config) as service:
            last = service.get(f"{PATH}/internalStats")["ledgers"][-1]["ledgerId"]
            service.request("PUT", f"{PATH}/offload", {"ledgerId": last + 1, "entryId": 0})
            wait_until(lambda: is_offloaded(service), "the offload", 120)
        wait_until(bookie_copies_are_released, "the release of the bookie's copies", 60)
        yield config, store
    finally:
        store.stop()
