"""Renders results as Markdown tables, and writes them with the charts into the documentation."""

import itertools
from pathlib import Path
from statistics import median

from . import chart
from .catalog import AGAINST_PULSAR, BANDWIDTH, CASES, P50, P99, P999, PER_CPU, RATE, WORKLOADS
from .figures import Figure, number, summarize
from .interval import confidence, median_interval
from .plan import SHORT
from .results import Results, Sample

BEGIN, END = "<!-- begin: written by tests/bench -->", "<!-- end: written by tests/bench -->"
CHARTS = {
    "performance-throughput.svg": ("Throughput relative to Pulsar (higher is better)", (RATE, PER_CPU)),
    "performance-latency.svg": ("Publish latency relative to Pulsar (lower is better)", (P50, P99, P999)),
}


def with_interval(values: list[float], unit: str = "") -> str:
    if not values:
        return ""
    low, high = median_interval(values)
    spread = f" ({number(low)} to {number(high)})" if len(values) > 1 else ""
    return f"{number(median(values))}{unit}{spread}"


def verdict(figure: Figure) -> str:
    if figure.target is None:
        return ""
    bound = f"{'≥' if figure.metric.higher_is_better else '≤'} {figure.target:g}{'' if figure.metric.absolute_target else '×'}"
    return f"{bound}: {'**missed**' if figure.missed else 'met'}{', uncertain' if figure.uncertain else ''}"


def worst_round(figure: Figure) -> str:
    """Shows stalls that are too rare to move the median, for each side and the floor."""
    sides = (figure.values, figure.reference_values, figure.floor_values)
    return " / ".join(number(max(side)) for side in sides if side) if figure.metric == P99 else ""


def client_share(figure: Figure) -> str:
    """Shows how far the load program limits the figure, for each side."""

    def medians(key: str, per_second: bool) -> str:
        def value(sample: Sample) -> float:
            return sample[key] / (sample["seconds"] if per_second else 1)

        return " / ".join(number(median(map(value, side))) for side in (figure.outcome.subject, figure.outcome.reference) if side)

    if figure.metric in (RATE, BANDWIDTH):
        return f"{medians('client_cpu_seconds', per_second=True)} cores"
    return f"{medians('lateness_p99_ms', per_second=False)} ms late" if figure.metric == P99 else ""


def table(figures: list[Figure], subject: str, reference: str) -> str:
    rows = [
        {
            "Workload": figure.title,
            "Figure": figure.metric.label,
            subject: number(median(figure.values)) if figure.ratios else with_interval(figure.values),
            reference: number(median(figure.reference_values)) if figure.ratios else "",
            "Ratio (interval)": with_interval(figure.ratios, "×"),
            "Target": verdict(figure),
            "Client": client_share(figure),
            "Floor (interval)": with_interval(figure.floor_values),
            "Worst round": worst_round(figure),
        }
        for figure in figures
    ]
    columns = [column for column in rows[0] if any(row[column] for row in rows)]
    lines = [columns, ["---"] * len(columns), *([row[column] for column in columns] for row in rows)]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def method(results: Results) -> str:
    plan = results.plan
    lines = [
        f"Measured with the {plan.form} form on {results.hardware}.",
        f"Versions: {results.versions}.",
        f"Rounds: {plan.latency_rounds} of {plan.latency_seconds:g} s for latency, "
        f"and otherwise {plan.rounds} of up to {plan.seconds:g} s at full speed.",
        f"An interval holds the true median with a confidence of {100 * confidence(plan.latency_rounds):.0f} % for latency, "
        f"and otherwise {100 * confidence(plan.rounds):.0f} %.",
    ]
    if results.reference == "Pulsar" and any(figure.stage in AGAINST_PULSAR for figure in summarize(results)):
        lines.append(f"Pulsar was warmed up for {plan.pulsar_warm_up_seconds:g} s.")
    samples = [sample for outcome in results.outcomes.values() for sample in outcome.subject + outcome.reference]
    if busy := sum(not sample.get("disk_settled", True) for sample in samples):
        lines.append(f"The disk was still busy before {busy} of {len(samples)} runs.")
    return "\n".join(lines)


def tables(results: Results) -> str:
    parts = []
    for stage, figures in itertools.groupby(summarize(results), lambda figure: figure.stage):
        sides = CASES.get(stage, ("Geminga", results.reference))
        parts += [f"### {stage.value}", table(list(figures), *sides)]
    return "\n\n".join(parts + [f"FAILED {name}: {error}" for name, error in results.failures().items()])


def is_publishable(results: Results) -> bool:
    complete = all(workload.name in results.outcomes for workload in WORKLOADS) and not results.failures()
    durations = ("rounds", "seconds", "latency_rounds", "latency_seconds")
    is_long_enough = all(getattr(results.plan, name) >= getattr(SHORT, name) for name in durations)
    return complete and results.reference == "Pulsar" and is_long_enough


def publish(results: Results, docs: Path) -> None:
    page = docs / "performance.md"
    before, _, rest = page.read_text().partition(BEGIN)
    _, found, after = rest.partition(END)
    if not found:
        raise RuntimeError(f"{page} lacks the lines {BEGIN} and {END}")
    images = []
    for name, (title, metrics) in CHARTS.items():
        figures = [figure for figure in summarize(results) if figure.metric in metrics and figure.stage in AGAINST_PULSAR]
        (docs / name).write_text(chart.draw(title, figures))
        images.append(f"![{title}]({name})")
    page.write_text(before + "\n\n".join([BEGIN, method(results), *images, tables(results), END]) + after)
