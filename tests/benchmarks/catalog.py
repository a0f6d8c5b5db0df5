"""The list of workloads, with the figures that each one reports and their targets."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from . import disk_writes, isolation, tiered, workloads
from .plan import Plan
from .results import Sample
from .service import Service


class Stage(Enum):
    """The servers that a workload needs. The value is the heading of its table."""

    STANDALONE = "Standalone server"
    CLUSTER = "Three bookies"
    ISOLATION = "Beside a busy tenant"
    TLS = "Cost of TLS"
    DISK = "Disk writes"
    TIERED = "Tiered read-back"
    SCALING = "Scaling"


AGAINST_PULSAR = (Stage.STANDALONE, Stage.CLUSTER)
# The subject and the reference of the stages that compare two cases of one build.
CASES = {
    Stage.ISOLATION: ("Beside the flood", "Alone"),
    Stage.TLS: ("TLS and tokens", "Plain"),
    Stage.SCALING: ("Ten times the size", "This size"),
}
Measure = Callable[[Service, Plan], Sample]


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
FLOOD = Metric("flood_mb_per_second", "flood, MB/s", higher_is_better=True, absolute_target=True)
WRITTEN = Metric("written_per_byte", "bytes per message byte and bookie", absolute_target=True)


@dataclass(frozen=True)
class Workload:
    name: str
    title: str  # May refer to fields of the plan.
    measure: Measure
    targets: dict[Metric, float | None]
    stage: Stage = Stage.STANDALONE
    bookies: int = 1
    before_warm_up: bool = False
    single_round: bool = False
    keeps_topics: bool = False  # Otherwise they are deleted after each round.
    preceded_by: tuple[Measure, ...] = ()  # In each round, the servers take turns at these first.

    @property
    def is_latency(self) -> bool:
        return P99 in self.targets

    def rounds(self, plan: Plan) -> int:
        return 1 if self.single_round else plan.latency_rounds if self.is_latency else plan.rounds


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
    Workload("latency", "1 000 msg/s", workloads.latency, {P50: 0.5, P99: 0.5, P999: 0.5}, keeps_topics=True),
    Workload("topics", "1 000 msg/s over {topics} topics", workloads.latency_over_many_topics, {P99: 0.5}, keeps_topics=True),
    Workload("after-heavy", "1 000 msg/s after a heavy run", workloads.latency_after_heavy_run, {P99: 0.5}),
    Workload(
        "after-mixed",
        "1 000 msg/s after heavy runs on both servers",
        workloads.latency_on_new_topic,
        {P99: 0.5},
        preceded_by=(workloads.batched, workloads.unbatched),
    ),
    Workload("batched", "Publish 1 KiB, batched", workloads.batched, {RATE: 2, PER_CPU: 6}),
    Workload("unbatched", "Publish 100 B, unbatched", workloads.unbatched, {RATE: 2, PER_CPU: 6}),
    Workload("drain", "Drain {backlog_messages} messages", workloads.drain, {RATE: 2, PER_CPU: None}),
    Workload("fan-out", "Fan-out to {subscriptions} subscriptions", workloads.fan_out, {RATE: None, PER_CPU: 4}),
    Workload("key-shared", "Key_Shared", workloads.key_shared, {RATE: None, PER_CPU: None}),
    Workload("memory", "After the workloads above", workloads.memory, {MEMORY: 300}, single_round=True),
    Workload(
        "cluster-latency", "1 000 msg/s", workloads.latency, {P50: None, P99: 0.7}, Stage.CLUSTER, bookies=3, keeps_topics=True
    ),
    Workload(
        "cluster-unbatched", "Publish 100 B, unbatched", workloads.unbatched, {RATE: None, PER_CPU: 5}, Stage.CLUSTER, bookies=3
    ),
    Workload("cluster-batched", "Publish 1 KiB, batched", workloads.batched, {RATE: None, PER_CPU: 4}, Stage.CLUSTER, bookies=3),
    Workload("quiet-tenant", "Standalone", isolation.quiet_latency, {P50: None, P99: 2, FLOOD: 45}, Stage.ISOLATION),
    Workload(
        "cluster-quiet-tenant",
        "Three bookies",
        isolation.quiet_latency,
        {P50: None, P99: 2, FLOOD: 45},
        Stage.ISOLATION,
        bookies=3,
    ),
    Workload("tls-batched", "Publish 1 KiB, batched", workloads.batched, {PER_CPU: 0.8}, Stage.TLS),
    Workload("tls-unbatched", "Publish 100 B, unbatched", workloads.unbatched, {PER_CPU: 0.75}, Stage.TLS),
    Workload("tls-unbatched-kib", "Publish 1 KiB, unbatched", workloads.unbatched_kib, {PER_CPU: 0.75}, Stage.TLS),
    Workload(
        "cluster-disk-writes",
        "{large_messages} messages of 128 KiB",
        disk_writes.per_message_byte,
        {WRITTEN: 1.2},
        Stage.DISK,
        bookies=3,
    ),
    Workload("tiered", "{tiered_messages} messages of 16 KiB", tiered.read_back, {BANDWIDTH: None, PER_CPU: None}, Stage.TIERED),
    Workload("scale-topics", "{scaling_topics} topics", workloads.create_topics, {TIME: 10, GROWTH: 10}, Stage.SCALING),
    Workload(
        "scale-subscriptions", "{scaling_subscriptions} subscriptions", workloads.fan_out, {TIME: 10, GROWTH: 10}, Stage.SCALING
    ),
    Workload("scale-backlog", "Backlog of {scaling_backlog} messages", workloads.drain, {TIME: 10, GROWTH: 10}, Stage.SCALING),
]
