"""Changes the number of partitions that take a namespace's MQTT messages."""

import json
from collections.abc import Callable
from typing import Any

from harness.waiting import wait_until

# Takes a method, and a path below /admin/v2.
Rest = Callable[[str, str], Any]


def request(rest: Rest, namespace: str, active: int) -> None:
    rest("PUT", f"namespaces/{namespace}/property/mqtt.active-partitions/{active}")


def stored(rest: Rest, namespace: str) -> Any:
    return json.loads(rest("GET", f"persistent/{namespace}/mqtt/properties").get("mqtt.routing", "{}"))


def change(rest: Rest, namespace: str, active: int) -> None:
    """The topic must exist."""

    def is_done() -> bool:
        routing = stored(rest, namespace)
        return bool(routing.get("active") == active and not routing["is_changing"])

    request(rest, namespace, active)
    wait_until(is_done, f"{active} partitions are active")
