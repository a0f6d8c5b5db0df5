"""Measures the bytes that a bookie writes to disk for each byte of large messages."""

import time

from harness.presets import variables
from harness.waiting import wait_until

from . import load
from .machine import proc_field
from .plan import Plan
from .results import Sample
from .service import Service

MESSAGE_SIZE = 128 << 10


def settings(plan: Plan) -> dict[str, str]:
    """By default, the last entries of a run stay in the write cache for a minute."""
    return variables("bookie_store", flush_ms=str(plan.flush_ms))


def written_after_flush(service: Service, plan: Plan) -> list[int]:
    """Returns the bytes that each bookie has written, once none has written for two flush periods."""

    def written() -> list[int]:
        return [int(proc_field(f"{pid}/io", "write_bytes")) for pid in service.bookie_pids]

    def unchanged() -> list[int] | None:
        before = written()
        time.sleep(2 * plan.flush_ms / 1000)
        return before if written() == before else None

    return wait_until(unchanged, "the bookies stop writing")


def per_message_byte(service: Service, plan: Plan) -> Sample:
    """Reports the bookie that wrote most. A subscription retains the messages, so that none is deleted before its flush."""
    before = written_after_flush(service, plan)
    sample = load.run(service, plan, mode="fill", size=MESSAGE_SIZE, messages=plan.large_messages)
    written = max(new - old for old, new in zip(before, written_after_flush(service, plan), strict=True))
    ratio = written / (plan.large_messages * MESSAGE_SIZE)
    if ratio < 1 and plan.form != "smoke":
        raise RuntimeError(f"the kernel counted {ratio:.2f} written bytes per message byte. Set TMPDIR to a local disk.")
    return sample | {"written_per_byte": ratio}
