"""Changes the number of partitions that take a namespace's MQTT messages."""

import json
from collections.abc import Callable
from typing import Any

from harness.waiting import wait_until

# Takes a method, and a path below /admin/v2.
Rest = Callable[[str, str], Any]


def request(rest: Rest, namespace: str, active: int) -> None:
    rest("PUT", f"namespaces/{namespace}/property/mqtt.active-partitions/{active}")


def change(rest: Rest, namespace: str, active: int) -> None:
    """The topic must exist."""

    def is_done() -> bool:
        stored = json.loads(rest("GET", f"persistent/{namespace}/mqtt/properties").get("mqtt.routing", "{}"))
        return bool(stored.get("active") == active and not stored["is_changing"])

    request(rest, namespace, active)
    wait_until(is_done, f"{active} partitions are active")
