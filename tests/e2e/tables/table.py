"""A topic with its table."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.server import Server
from harness.waiting import wait_until

from . import engines
from .engines import Address, Row

INTERVAL_S = 5
LIVE = ("_tombstone", False)


def create_namespace(server: Server, tenant: str) -> str:
    """Creates a tenant too. DuckDB cannot address the usual namespace, `main`."""
    server.create_tenant(tenant)
    server.rest("PUT", f"namespaces/{tenant}/events")
    return f"{tenant}/events"


@dataclass
class Table:
    """`rest` calls the REST API below `/admin/v2/`. Each of `readers` must return the same rows."""

    rest: Callable[..., Any]
    address: Address
    name: str
    readers: Sequence[Callable[[Address], list[Row]]] = (engines.pyiceberg,)

    @classmethod
    def of(cls, server: Any, name: str) -> "Table":
        """`name` is TENANT/NAMESPACE/TOPIC."""
        tenant, namespace, topic = name.split("/")
        return cls(server.rest, Address(f"{server.http}/iceberg", tenant, namespace, topic), name)

    @property
    def topic(self) -> str:
        return self.name.split("/")[2]

    def call(self, method: str, suffix: str, body: object = None) -> Any:
        return self.rest(method, f"persistent/{self.name}/{suffix}".rstrip("/"), body)

    def enable(self, **policy: object) -> None:
        self.call("POST", "table", {"commitIntervalSeconds": INTERVAL_S} | policy)
        self.call("PUT", "icebergTable")

    def status(self) -> Any:
        return self.call("GET", "icebergTable")

    def files(self, pattern: str = "*/*") -> set[Path]:
        return set(Path(self.status()["location"].removeprefix("file://")).glob(pattern))

    def wait_for(self, condition: Callable[[Any], object], what: str) -> Any:
        """Returns the status."""
        status = None

        def holds() -> object:
            nonlocal status
            return condition(status := self.status())

        try:
            wait_until(holds, what)
        except AssertionError as error:
            raise AssertionError(f"{error}: {status}") from None
        return status

    def rows(self) -> list[Row]:
        """Reads the table with each engine. The rows are in the order of partitions and offsets."""
        first, *others = (
            sorted(read(self.address), key=lambda row: (row["_topic_partition"], row["_offset"], row["_publish_time"]))
            for read in self.readers
        )
        for read, rows in zip(self.readers[1:], others, strict=True):
            for row, expected in zip(rows, first, strict=True):
                differing = {name: (value, row[name]) for name, value in expected.items() if row[name] != value}
                assert not differing and row.keys() == expected.keys(), f"{read.__name__} disagrees: {differing}"
        return first

    def copied(self, count: int) -> list[Row]:
        """Waits for this many rows, and returns them."""
        self.wait_for(lambda status: status["rows"] >= count, f"the table has {count} rows")
        rows = self.rows()
        assert len(rows) == count
        return rows

    def values(self, count: int) -> list[Row]:
        """Like `copied`, with only the columns that come from the value and are not null."""
        own = {"_topic_partition", "_offset", "_publish_time", "_event_time", "_key", "_headers"}
        return [
            {name: value for name, value in row.items() if name not in own and value is not None and (name, value) != LIVE}
            for row in self.copied(count)
        ]

    def types(self) -> dict[str, str]:
        """The types of the columns that come from schemas, as PyIceberg prints them."""
        fields = engines.pyiceberg_table(self.address).schema().fields[9:]
        return {field.name: str(field.field_type).split("<")[0] for field in fields}
