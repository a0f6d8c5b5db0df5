"""Compares Geminga's NSQ port with nsqd on this machine, and prints a Markdown table.

Geminga syncs before every answer. nsqd has its defaults: it answers without a sync, and keeps up to 10 000 messages of a queue
in memory only. The client is go-nsq, with 1 000 unanswered messages (10 000 with MPUB) and a consumer with RDY 2 500 that
finishes each message. The servers alternate, after a warm-up. Needs Linux, Go, and 8 GB free in TMPDIR.
"""

from dataclasses import replace
from pathlib import Path

from harness import tools

from . import geminga, nsqd
from .comparison import Contender, Flags, alternate, main, rates_and_latencies
from .plan import SHORT, Plan

PLAN = replace(SHORT, rounds=3, seconds=2, latency_seconds=2, disk_gb=8)
WORKLOADS: dict[str, Flags] = {
    "1 KiB": {},
    "1 KiB, with a consumer": {"subscriptions": 1},
    # Publishing is much faster than consuming here, so a count limits the backlog.
    "100 B in MPUBs of 100, with a consumer": {"size": 100, "batch": True, "subscriptions": 1, "messages": 500_000},
    "1 KiB, 1 000 a second": {"rate": 1000},
}


def compare(binary: Path, plan: Plan, root: Path) -> str:
    tools.go_program("load")
    with geminga.standalone(binary, root, protocol="nsq") as server, nsqd.standalone(root) as reference:
        pair = [Contender("Geminga", server, plan), Contender("nsqd", reference, plan)]
        for contender in pair:
            contender.run({"subscriptions": 1})
        alternate(pair, WORKLOADS, plan.rounds)
        method = f"nsqd {nsqd.VERSION}. Medians of {plan.rounds} rounds; CPU time is the server's."
        return f"{method}\n\n{rates_and_latencies(pair, WORKLOADS)}"


if __name__ == "__main__":
    main("nsq", __doc__, PLAN, compare)
