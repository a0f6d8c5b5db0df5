"""The registry at the root of its own port."""

from pathlib import Path

from harness.presets import standalone
from harness.rest import request as plain_request
from harness.security import token

from .test_api import record, request


def test_the_login_names_the_namespace(binary: str, tmp_path: Path) -> None:
    with standalone(binary, tmp_path, "registry", secure=True) as server:
        url = f"http://{server.address}"
        namespace = server.create_tenant("shop")
        server.rest("PUT", "tenants/shop/users/alice", {"password": "secret"})
        server.rest("POST", f"namespaces/{namespace}/permissions/alice", ["produce"])
        alice = f"{namespace}/alice:secret"
        assert request(url, "POST", "subjects/orders-value/versions", record("a"), alice)["id"] == 1
        assert request(f"{server.http}/registry/{namespace}", "GET", "subjects", login="alice:secret") == ["orders-value"]
        assert request(url, "GET", "subjects", login=f"{namespace}:{token('admin')}") == ["orders-value"]
        assert request(url, "GET", "subjects", login=f"token:{token('admin')}") == []
        for login in ("", "alice:secret", "public/default/alice:secret", f"{namespace}/alice:wrong"):
            assert request(url, "GET", "subjects", login=login).startswith("error 401"), login
        assert request(url, "GET", "subjects", login="a b/c:secret").startswith("error 400")
        for path in ("admin/v2/tenants", "../../../admin/v2/tenants", "metrics"):
            assert request(url, "GET", path, login=f"token:{token('admin')}").startswith("error 404"), path
        assert plain_request(url, "GET", "/console")[0] != 200
