"""Reduces samples to medians and paired ratios, and compares them and their intervals with the targets."""

import math
from dataclasses import asdict, dataclass
from statistics import median

from .catalog import CASES, WORKLOADS, Metric, Stage
from .interval import median_interval
from .results import Outcome, Results


def number(value: float) -> str:
    if value >= 100 or isinstance(value, int):
        return f"{value:,.0f}".replace(",", " ")
    return f"{value:.1f}" if value >= 20 else f"{value:.2f}"


@dataclass(frozen=True)
class Figure:
    stage: Stage
    title: str
    metric: Metric
    target: float | None
    outcome: Outcome

    @property
    def values(self) -> list[float]:
        return [sample[self.metric.key] for sample in self.outcome.subject]

    @property
    def reference_values(self) -> list[float]:
        return [sample[self.metric.key] for sample in self.outcome.reference if self.metric.key in sample]

    @property
    def floor_values(self) -> list[float]:
        return [sample[self.metric.key] for sample in self.outcome.floor if self.metric.key in sample]

    @property
    def ratios(self) -> list[float]:
        pairs = zip(self.values, self.reference_values, strict=False)
        return [value / reference if reference > 0 else math.inf for value, reference in pairs]

    @property
    def judged(self) -> list[float]:
        """The figure of each round that the target applies to."""
        return self.values if self.metric.absolute_target else self.ratios

    def misses(self, value: float) -> bool:
        return self.target is not None and (value < self.target if self.metric.higher_is_better else value > self.target)

    @property
    def missed(self) -> bool:
        return self.target is not None and self.misses(median(self.judged))

    @property
    def uncertain(self) -> bool:
        """Whether one end of the median's interval meets the target and the other misses it."""
        low, high = median_interval(self.judged)
        return self.misses(low) != self.misses(high)


def summarize(results: Results) -> list[Figure]:
    sizes = {name: number(value) for name, value in asdict(results.plan).items() if isinstance(value, int)}
    figures = []
    for workload in WORKLOADS:
        outcome = results.outcomes.get(workload.name)
        if outcome is None or outcome.error:
            continue
        for metric, target in workload.targets.items():
            applies = results.reference == "Pulsar" or metric.absolute_target or workload.stage in CASES
            figures.append(Figure(workload.stage, workload.title.format(**sizes), metric, target if applies else None, outcome))
    return figures
