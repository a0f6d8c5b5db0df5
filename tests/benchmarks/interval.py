"""A distribution-free confidence interval for the median of independent rounds.

Each round falls below the true median with probability 1/2. The k-th smallest and the k-th largest of n rounds therefore
enclose the median unless fewer than k rounds fall on one side of it, which is a tail of the binomial distribution.
"""

from collections.abc import Sequence
from math import comb

CONFIDENCE = 0.95


def coverage(rounds: int, rank: int) -> float:
    """The probability that the true median lies between the values of this rank from both ends. The extremes have rank 1."""
    return 1 - 2 * sum(comb(rounds, below) for below in range(rank)) / (1 << rounds)


def bounding_rank(rounds: int) -> int:
    """The rank of the narrowest interval that reaches `CONFIDENCE`. Fewer than six rounds reach it with none, and get 1."""
    rank = 1
    while coverage(rounds, rank + 1) >= CONFIDENCE:
        rank += 1
    return rank


def confidence(rounds: int) -> float:
    return coverage(rounds, bounding_rank(rounds))


def median_interval(values: Sequence[float]) -> tuple[float, float]:
    ordered, rank = sorted(values), bounding_rank(len(values))
    return ordered[rank - 1], ordered[-rank]
