"""The raw measurements of a benchmark run, and their JSON file."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from .plan import Plan

Sample = dict[str, float]


@dataclass
class Outcome:
    """One sample per round and side. The reference is Pulsar, the baseline build, another case of the same build, or empty."""

    subject: list[Sample] = field(default_factory=list)
    reference: list[Sample] = field(default_factory=list)
    floor: list[Sample] = field(default_factory=list)  # Of bare synced writes, in latency workloads.
    error: str = ""


@dataclass
class Results:
    plan: Plan
    hardware: str
    versions: str
    reference: str  # "Pulsar" or "Baseline".
    outcomes: dict[str, Outcome] = field(default_factory=dict)

    def failures(self) -> dict[str, str]:
        return {name: outcome.error for name, outcome in self.outcomes.items() if outcome.error}

    def save(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(asdict(self), indent=1) + "\n")
        partial.replace(path)

    @staticmethod
    def read(path: Path) -> "Results":
        try:
            saved = json.loads(path.read_text())
            outcomes = {name: Outcome(**outcome) for name, outcome in saved["outcomes"].items()}
            return Results(**saved | {"plan": Plan(**saved["plan"]), "outcomes": outcomes})
        except (ValueError, KeyError, TypeError) as error:
            raise RuntimeError(f"{path} is not a results file of tests/bench: {error!r}") from error
