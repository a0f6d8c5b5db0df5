"""The list of workloads, with the figures that each one reports and their targets."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from . import tiered, workloads
from .plan import Plan
from .results import Sample
from .service import Service


class Stage(Enum):
    """The servers that a workload needs. The value is the heading of its table."""

    STANDALONE = "Standalone server"
    CLUSTER = "Three bookies"
    TIERED = "Tiered read-back"
    SCALING = "Scaling"


@dataclass(frozen=True)
class Metric:
    key: str
    label: str
    higher_is_better: bool = False
    absolute_target: bool = False  # Otherwise the target applies to the ratio.


RATE = Metric("per_second", "msg/s", higher_is_better=True)
BANDWIDTH = Metric("mb_per_second", "MB/s", higher_is_better=True)
PER_CPU = Metric("per_cpu_second", "msg per CPU-second", higher_is_better=True)
P50 = Metric("p50_ms", "p50, ms")
P99 = Metric("p99_ms", "p99, ms")
P999 = Metric("p999_ms", "p99.9, ms")
MEMORY = Metric("resident_mb", "memory, MB", absolute_target=True)
TIME = Metric("total_seconds", "time, s")
GROWTH = Metric("growth_mb", "added memory, MB")


@dataclass(frozen=True)
class Workload:
    name: str
    title: str  # May refer to fields of the plan.
    measure: Callable[[Service, Plan], Sample]
    targets: dict[Metric, float | None]
    stage: Stage = Stage.STANDALONE
    before_warm_up: bool = False
    single_round: bool = False


# In running order. Latency precedes the heavy workloads, whose cleanup on one server would disturb the other.
WORKLOADS = [
    Workload(
        "connections",
        "{connections} idle connections",
        workloads.idle_connections,
        {MEMORY: 200},
        before_warm_up=True,
        single_round=True,
    ),
    Workload("latency", "1 000 msg/s", workloads.latency, {P50: 0.5, P99: 0.5, P999: 0.5}),
    Workload("topics", "1 000 msg/s over {topics} topics", workloads.latency_over_many_topics, {P99: 0.5}),
    Workload("after-heavy", "1 000 msg/s after a heavy run", workloads.latency_after_heavy_run, {P99: 0.5}),
    Workload("batched", "Publish 1 KiB, batched", workloads.batched, {RATE: 2, PER_CPU: 5}),
    Workload("unbatched", "Publish 100 B, unbatched", workloads.unbatched, {RATE: 2, PER_CPU: 6}),
    Workload("drain", "Drain {backlog_messages} messages", workloads.drain, {RATE: 2, PER_CPU: None}),
    Workload("fan-out", "Fan-out to {subscriptions} subscriptions", workloads.fan_out, {RATE: None, PER_CPU: 4}),
    Workload("key-shared", "Key_Shared", workloads.key_shared, {RATE: None, PER_CPU: None}),
    Workload("memory", "After the workloads above", workloads.memory, {MEMORY: 300}, single_round=True),
    Workload("cluster-latency", "1 000 msg/s", workloads.latency, {P50: None, P99: 0.7}, Stage.CLUSTER),
    Workload("cluster-unbatched", "Publish 100 B, unbatched", workloads.unbatched, {RATE: None, PER_CPU: 5}, Stage.CLUSTER),
    Workload("cluster-batched", "Publish 1 KiB, batched", workloads.batched, {RATE: None, PER_CPU: 5}, Stage.CLUSTER),
    Workload("tiered", "{tiered_messages} messages of 16 KiB", tiered.read_back, {BANDWIDTH: None, PER_CPU: None}, Stage.TIERED),
    Workload("scale-topics", "{scaling_topics} topics", workloads.create_topics, {TIME: 10, GROWTH: 10}, Stage.SCALING),
    Workload(
        "scale-subscriptions", "{scaling_subscriptions} subscriptions", workloads.fan_out, {TIME: 10, GROWTH: 10}, Stage.SCALING
    ),
    Workload("scale-backlog", "Backlog of {scaling_backlog} messages", workloads.drain, {TIME: 10, GROWTH: 10}, Stage.SCALING),
]
