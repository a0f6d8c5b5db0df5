"""Measures the time and memory of a workload at a multiple of its base size."""

from collections.abc import Callable
from dataclasses import replace

from .plan import Plan
from .results import Sample
from .service import Service

FACTORS = (10, 1)


def cost(measure: Callable[[Service, Plan], Sample], service: Service, plan: Plan, factor: int) -> Sample:
    """The server must be new, because its peak memory is measured."""
    scaled = replace(
        plan,
        topics=factor * plan.scaling_topics,
        subscriptions=factor * plan.scaling_subscriptions,
        backlog_messages=factor * plan.scaling_backlog,
        fan_out_messages=min(plan.fan_out_messages, 500),
    )
    before = service.resident_mb()
    sample = measure(service, scaled)
    return sample | {
        "total_seconds": sample.get("fill_seconds", 0) + sample["setup_seconds"] + sample["seconds"],
        "growth_mb": service.peak_resident_mb() - before,
    }
