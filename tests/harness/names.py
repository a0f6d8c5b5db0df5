"""Names and payloads for tests that share a server."""

import itertools

NAMESPACE = "public/default"
TOPICS = f"persistent/{NAMESPACE}"
_numbers = itertools.count()


def unique(prefix: str) -> str:
    return f"{prefix}-{next(_numbers):04}"


def payloads(count: int, first: int = 0) -> list[bytes]:
    return [b"%d" % number for number in range(first, first + count)]
