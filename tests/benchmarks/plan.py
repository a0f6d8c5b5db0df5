"""The durations and sizes of the full, short and smoke forms."""

from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Plan:
    form: str = "full"
    rounds: int = 5
    seconds: float = 8  # Of a run at full speed, unless it reaches `batched_messages` first.
    latency_rounds: int = 21
    latency_seconds: float = 6
    pause_seconds: float = 1  # After each run that precedes a measurement, and after the start of a flood.
    pulsar_warm_up_seconds: float = 120
    geminga_warm_up_seconds: float = 3
    quiet_seconds: float = 2  # How long the disk must be quiet before a run. 0 skips the wait.
    disk_gb: float = 25
    client_heap_mb: int = 128
    batched_messages: int = 3_000_000  # Divided by the number of bookies.
    backlog_messages: int = 3_000_000
    fan_out_messages: int = 30_000
    keyed_messages: int = 500_000
    tiered_messages: int = 65_536
    large_messages: int = 8192
    flush_ms: int = 1000  # Of the bookies whose disk writes are counted.
    flood_mb_per_second: int = 50
    topics: int = 1000
    subscriptions: int = 100
    connections: int = 10_000
    # The smaller case of each scaling workload.
    scaling_topics: int = 1000
    scaling_subscriptions: int = 100
    scaling_backlog: int = 300_000


FULL = Plan()
SHORT = Plan(
    form="short",
    rounds=3,
    seconds=3,
    latency_rounds=15,
    latency_seconds=2,
    pulsar_warm_up_seconds=60,
    quiet_seconds=0.5,
    batched_messages=2_000_000,
    backlog_messages=600_000,
    fan_out_messages=6000,
    keyed_messages=120_000,
    tiered_messages=24_576,
    large_messages=4096,
    scaling_topics=300,
    scaling_subscriptions=50,
    scaling_backlog=60_000,
)
SMOKE = Plan(
    form="smoke",
    rounds=1,
    seconds=0.1,
    latency_rounds=1,
    latency_seconds=0.1,
    pause_seconds=0,
    pulsar_warm_up_seconds=0,
    geminga_warm_up_seconds=0,
    quiet_seconds=0,
    disk_gb=5,
    client_heap_mb=0,
    batched_messages=3000,
    backlog_messages=2000,
    fan_out_messages=200,
    keyed_messages=1000,
    tiered_messages=200,
    large_messages=8,
    flush_ms=50,
    flood_mb_per_second=1,
    topics=10,
    subscriptions=5,
    connections=50,
    scaling_topics=2,
    scaling_subscriptions=2,
    scaling_backlog=200,
)
WARM_UP = replace(
    SMOKE,
    seconds=1.5,
    latency_seconds=1,
    client_heap_mb=32,
    batched_messages=300_000,
    backlog_messages=100_000,
    fan_out_messages=1000,
    keyed_messages=30_000,
    large_messages=2048,
    topics=100,
    subscriptions=100,
)
