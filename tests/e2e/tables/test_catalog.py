"""The built-in catalog, with authentication."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from harness.presets import variables, write_config
from harness.rest import Admin
from harness.security import token, write_files
from harness.server import Server

from . import engines
from .table import Table, create_namespace

CONFIG = """
[standalone]
auth = {{ token_secret_key_file = "{root}/secret.key", super_users = ["admin"] }}
"""


@pytest.fixture(scope="module")
def server(binary: str, tables_program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    root: Path = tmp_path_factory.mktemp("catalog")
    write_files(root)
    (root / "bucket").mkdir()
    config, store = write_config(root, CONFIG.format(root=root)), variables("standalone_offload", url=f"file://{root}/bucket")
    with Server(binary, root / "data", config, environment=store, token=token("admin")) as started:
        for tenant in ("shop", "other"):
            create_namespace(started, tenant)
        for name in ("orders", "salaries"):
            started.rest("PUT", f"persistent/shop/events/{name}")
            Table.of(started, f"shop/events/{name}").enable()
        started.rest("POST", "persistent/shop/events/orders/permissions/analyst", ["consume"])
        started.rest("POST", "namespaces/shop/events/permissions/writer", ["produce"])
        yield started


def ask(server: Server, role: str, path: str, method: str = "GET") -> tuple[int, object]:
    """Returns the status, and the body or the type of the error."""
    headers = {"Authorization": f"Bearer {token(role)}"} if role else {}
    try:
        with urlopen(Request(f"{server.http}/iceberg/v1/{path}", headers=headers, method=method)) as response:
            return response.status, json.loads(response.read() or "null")
    except HTTPError as error:
        return error.code, json.loads(error.read())["error"]["type"]


def test_a_consumer_sees_only_its_tables(server: Server, long: bool) -> None:
    table = Table.of(server, "shop/events/orders")
    table = replace(table, address=table.address._replace(token=token("analyst")), readers=engines.selected(long))
    assert table.rows() == []
    catalog = engines.pyiceberg_catalog(table.address)
    assert catalog.list_namespaces() == [("events",)] and catalog.list_tables("events") == [("events", "orders")]
    assert catalog.table_exists("events.orders")
    assert ask(server, "analyst", "shop/namespaces/events/tables/salaries") == (403, "ForbiddenException")
    assert ask(server, "writer", "shop/namespaces/events/tables") == (200, {"identifiers": []})
    assert ask(server, "writer", "shop/namespaces/events/tables/orders") == (403, "ForbiddenException")
    assert ask(server, "shop-admin", "shop/namespaces/events/tables/missing") == (404, "NoSuchTableException")


def test_another_tenant_can_neither_list_nor_load(server: Server) -> None:
    for tenant in ("shop", "missing"):
        assert ask(server, "other-admin", f"{tenant}/namespaces") == (200, {"namespaces": []})
        for path in ("events", "events/tables", "events/tables/orders", "events/tables/missing", "missing/tables"):
            assert ask(server, "other-admin", f"{tenant}/namespaces/{path}") == (403, "ForbiddenException"), path
    assert ask(server, "", "shop/namespaces/events/tables/orders") == (401, "NotAuthorizedException")
    for role, method in (("other-admin", "GET"), ("analyst", "DELETE"), ("analyst", "PUT")):
        with pytest.raises(HTTPError, match="40[13]"):
            Admin(server.http, token(role))(method, "persistent/shop/events/orders/icebergTable")


@pytest.mark.parametrize(
    ("method", "path"), [("DELETE", "/events/tables/orders"), ("POST", "/events/tables/orders"), ("POST", "")]
)
def test_an_engine_cannot_write(server: Server, method: str, path: str) -> None:
    assert ask(server, "admin", f"shop/namespaces{path}", method) == (406, "UnsupportedOperationException")
