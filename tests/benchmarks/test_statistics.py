"""Checks the confidence intervals of tests/bench, and the verdicts that follow from them."""

import itertools
import math

import pytest

from .catalog import P99, PER_CPU, Metric, Stage
from .figures import Figure
from .interval import confidence, median_interval
from .report import verdict
from .results import Outcome


@pytest.mark.parametrize(
    ("rounds", "ranks", "percent"),
    [(1, (1, 1), 0), (3, (1, 3), 75), (6, (1, 6), 96.9), (9, (2, 8), 96.1), (15, (4, 12), 96.5), (100, (40, 61), 96.5)],
)
def test_the_interval_has_the_ranks_of_the_sign_test(rounds: int, ranks: tuple[int, int], percent: float) -> None:
    assert median_interval(range(rounds, 0, -1)) == ranks
    assert round(100 * confidence(rounds), 1) == percent


@pytest.mark.parametrize("rounds", [2, 5, 9, 12])
def test_the_confidence_is_the_share_of_outcomes_whose_interval_holds_the_median(rounds: int) -> None:
    intervals = [median_interval(signs) for signs in itertools.product((-1, 1), repeat=rounds)]
    assert sum(low < 0 < high for low, high in intervals) / len(intervals) == confidence(rounds)


def test_a_few_disturbed_rounds_do_not_widen_the_interval() -> None:
    assert median_interval([math.inf, 300, 80, *[2] * 6, *[1] * 6]) == (1, 2)


@pytest.mark.parametrize(
    ("metric", "ratios", "expected"),
    [
        (P99, [1] * 8 + [9], "≤ 2×: met"),
        (P99, [1] * 7 + [9] * 2, "≤ 2×: met, uncertain"),
        (P99, [1] * 2 + [9] * 7, "≤ 2×: **missed**, uncertain"),
        (P99, [1] + [9] * 8, "≤ 2×: **missed**"),
        (PER_CPU, [2, 3, 9], "≥ 2×: met"),
        (PER_CPU, [1, 1, 2], "≥ 2×: **missed**, uncertain"),
    ],
)
def test_a_verdict_is_uncertain_if_the_ends_of_the_interval_disagree(metric: Metric, ratios: list[int], expected: str) -> None:
    scales = [2.0**number for number in range(len(ratios))]  # A disturbance that both sides of a round share.
    subject = [{metric.key: ratio * scale} for ratio, scale in zip(ratios, scales, strict=True)]
    outcome = Outcome(subject, [{metric.key: scale} for scale in scales])
    assert verdict(Figure(Stage.STANDALONE, "", metric, 2, outcome)) == expected
