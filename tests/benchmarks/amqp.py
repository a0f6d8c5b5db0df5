"""Compares Geminga's AMQP port with a RabbitMQ quorum queue on this machine, and prints Markdown tables.

Both are single nodes that sync before every confirm. The client is amqp091-go or go-amqp: persistent messages, 1 000
unconfirmed, and a consumer with a prefetch of 1 000 that acknowledges each message. The servers alternate, after a warm-up.
Then two Geminga servers alternate: one publishes to a queue that holds 5 million messages, and the other to a new queue.
A missed target does not fail the command. Needs Linux, Go, micromamba, and 10 GB free in TMPDIR.
"""

from dataclasses import replace
from pathlib import Path

from harness import tools

from . import geminga, rabbitmq
from .comparison import Contender, Flags, alternate, main, table
from .plan import SHORT, Plan

PLAN = replace(SHORT, rounds=3, seconds=3, backlog_messages=5_000_000, disk_gb=10)
CPU_TARGET_RATIO, BACKLOG_TARGET_RATIO = 3, 0.9
WORKLOADS: dict[str, Flags] = {
    "1 KiB": {},
    "1 KiB, with a consumer": {"subscriptions": 1},
    "100 B, with a consumer": {"size": 100, "subscriptions": 1},
    "AMQP 1.0, 1 KiB": {"amqp1": True},
    "AMQP 1.0, 1 KiB, with a consumer": {"amqp1": True, "subscriptions": 1},
}


def beside_rabbitmq(binary: Path, plan: Plan, root: Path) -> str:
    with geminga.standalone(binary, root, protocol="amqp") as ours, rabbitmq.standalone(root) as theirs:
        pair = [Contender("Geminga", ours, plan), Contender("RabbitMQ", theirs, plan)]
        for contender in pair:
            contender.run({"subscriptions": 1})
        alternate(pair, WORKLOADS, plan.rounds)
        return table(pair, "per_cpu_second", CPU_TARGET_RATIO)


def with_backlog(binary: Path, plan: Plan, root: Path) -> str:
    for name in ("full", "empty"):
        (root / name).mkdir()
    with (
        geminga.standalone(binary, root / "full", protocol="amqp") as full,
        geminga.standalone(binary, root / "empty", protocol="amqp") as empty,
    ):
        title = f"Backlog of {plan.backlog_messages:,}".replace(",", " ")
        pair = [Contender(title, full, plan, {"mode": "fill", "topic": "backlog"}), Contender("New queue", empty, plan)]
        pair[0].run({"size": 100, "messages": plan.backlog_messages, "seconds": 0})
        pair[1].run({"size": 100})
        # The expected difference is small, so there are more and shorter rounds.
        alternate(pair, {"100 B": {"size": 100, "seconds": plan.seconds / 2}}, 2 * plan.rounds)
        return table(pair, "per_second", BACKLOG_TARGET_RATIO)


def compare(binary: Path, plan: Plan, root: Path) -> str:
    tools.go_program("load")
    method = (
        f"RabbitMQ {tools.RABBITMQ_VERSION}. Medians of {plan.rounds} and {2 * plan.rounds} rounds; CPU time is the server's."
    )
    return "\n\n".join([method, beside_rabbitmq(binary, plan, root), with_backlog(binary, plan, root)])


if __name__ == "__main__":
    main("amqp", __doc__, PLAN, compare)
