"""Renders results as Markdown tables, and writes them with the charts into the documentation."""

import itertools
from pathlib import Path
from statistics import median

from . import chart
from .catalog import BANDWIDTH, P50, P99, P999, PER_CPU, RATE, WORKLOADS, Stage
from .figures import Figure, number, summarize
from .plan import SHORT
from .results import Results, Sample

BEGIN, END = "<!-- begin: written by tests/bench -->", "<!-- end: written by tests/bench -->"
CHARTS = {
    "performance-throughput.svg": ("Throughput relative to Pulsar (higher is better)", (RATE, PER_CPU)),
    "performance-latency.svg": ("Publish latency relative to Pulsar (lower is better)", (P50, P99, P999)),
}


def with_range(values: list[float], unit: str = "") -> str:
    spread = f" ({number(min(values))} to {number(max(values))})" if len(values) > 1 else ""
    return f"{number(median(values))}{unit}{spread}"


def verdict(figure: Figure) -> str:
    if figure.target is None:
        return ""
    bound = f"{'≥' if figure.metric.higher_is_better else '≤'} {figure.target:g}{'' if figure.metric.absolute_target else '×'}"
    return f"{bound}: {'**missed**' if figure.missed else 'met'}"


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
            subject: number(median(figure.values)) if figure.ratios else with_range(figure.values),
            reference: number(median(figure.reference_values)) if figure.ratios else "",
            "Ratio (range)": with_range(figure.ratios, "×") if figure.ratios else "",
            "Target": verdict(figure),
            "Client": client_share(figure),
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
        f"Rounds: {plan.rounds}, of {plan.latency_seconds:g} s at a fixed rate and up to {plan.seconds:g} s at full speed.",
    ]
    if results.reference == "Pulsar":
        lines.append(f"Pulsar was warmed up for {plan.pulsar_warm_up_seconds:g} s.")
    samples = [sample for outcome in results.outcomes.values() for sample in outcome.subject + outcome.reference]
    if busy := sum(not sample["disk_settled"] for sample in samples):
        lines.append(f"The disk was still busy before {busy} of {len(samples)} runs.")
    return "\n".join(lines)


def tables(results: Results) -> str:
    parts = []
    for stage, figures in itertools.groupby(summarize(results), lambda figure: figure.stage):
        sides = ("Ten times the size", "This size") if stage is Stage.SCALING else ("Geminga", results.reference)
        parts += [f"### {stage.value}", table(list(figures), *sides)]
    return "\n\n".join(parts + [f"FAILED {name}: {error}" for name, error in results.failures().items()])


def is_publishable(results: Results) -> bool:
    complete = all(workload.name in results.outcomes for workload in WORKLOADS) and not results.failures()
    durations = ("rounds", "seconds", "latency_seconds")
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
        figures = [figure for figure in summarize(results) if figure.metric in metrics and figure.ratios]
        (docs / name).write_text(chart.draw(title, figures))
        images.append(f"![{title}]({name})")
    page.write_text(before + "\n\n".join([BEGIN, method(results), *images, tables(results), END]) + after)
