"""The workloads. Each function takes one sample from a running server."""

import time
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

from clients import wire

from . import load
from .machine import allow_connections, settle
from .plan import Plan
from .results import Sample
from .service import TOPIC_PREFIX, Service

FIXED_RATE = 1000


def batched(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, batch=True, seconds=plan.seconds, messages=plan.batched_messages // service.bookies)


def unbatched(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, size=100, seconds=plan.seconds)


def unbatched_kib(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, seconds=plan.seconds)


def latency(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, rate=FIXED_RATE, seconds=plan.latency_seconds, topic=f"{TOPIC_PREFIX}latency")


def latency_floor(directory: Path, plan: Plan) -> Sample:
    """The messages of `latency`, as synced writes to a file in `directory`."""
    return load.run(Service(f"file://{directory}", "", []), plan, rate=FIXED_RATE, seconds=plan.latency_seconds)


def latency_on_new_topic(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, rate=FIXED_RATE, seconds=plan.latency_seconds)


def latency_after_heavy_run(service: Service, plan: Plan) -> Sample:
    with load.prepared(service, plan, rate=FIXED_RATE, seconds=plan.latency_seconds) as measure:
        heavy = batched(service, plan)
        return measure() | {"heavy_messages": heavy["published"]}


def latency_over_many_topics(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, rate=FIXED_RATE, seconds=plan.latency_seconds, topic=f"{TOPIC_PREFIX}many", topics=plan.topics)


def drain(service: Service, plan: Plan) -> Sample:
    topic = f"{TOPIC_PREFIX}{time.time_ns()}"
    fill = load.run(service, plan, mode="fill", topic=topic, batch=True, messages=plan.backlog_messages)
    settle(plan.quiet_seconds)
    return load.run(service, plan, mode="drain", topic=topic, messages=plan.backlog_messages) | {"fill_seconds": fill["seconds"]}


def fan_out(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, batch=True, subscriptions=plan.subscriptions, messages=plan.fan_out_messages)


def key_shared(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, size=100, subscriptions=1, consumers=4, keys=1000, messages=plan.keyed_messages)


def memory(service: Service, _: Plan) -> Sample:
    return {"resident_mb": service.resident_mb()}


def idle_connections(service: Service, plan: Plan) -> Sample:
    allow_connections(plan.connections)
    address = urlsplit(service.url)
    before = service.resident_mb()
    with ExitStack() as stack:
        connections = [stack.enter_context(wire.Raw(address.hostname, address.port)) for _ in range(plan.connections)]
        sample = memory(service, plan) | {"resident_before_mb": before}
        for number, connection in enumerate(connections):
            if connection.connected.name != "CONNECTED" or connection.ask(wire.command("PING")).name != "PONG":
                raise RuntimeError(f"connection {number} was refused or closed")
    return sample


def create_topics(service: Service, plan: Plan) -> Sample:
    return load.run(service, plan, topics=plan.topics, messages=10 * plan.topics)
