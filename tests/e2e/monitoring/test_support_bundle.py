"""`geminga admin support-bundle`."""

import json
import subprocess

from harness.cluster import BROKERS
from harness.presets import standalone
from harness.security import token
from harness.waiting import wait_until


def geminga(binary, *arguments, role="admin", text=""):
    return subprocess.run([binary, *arguments], env={"GEMINGA_TOKEN": token(role)}, input=text, capture_output=True, text=True)


def test_it_has_settings_and_warnings_but_no_secret_or_message(binary, tmp_path):
    server = standalone(binary, tmp_path, secure=True)
    server.environment["GEMINGA_STANDALONE_LOG"] = "info,geminga_borker=debug"
    with server:
        http = f"--http={server.http}"
        assert geminga(binary, "produce", "orders", http, text="private text\n").returncode == 0
        done = geminga(binary, "admin", "support-bundle", http)
        refused = geminga(binary, "admin", "support-bundle", http, role="app")
    assert done.returncode == 0, done.stderr
    bundle = json.loads(done.stdout)
    (broker,) = bundle["brokers"]
    assert broker["settings"]["auth"]["super_users"] == ["admin"] and "geminga_borker" in str(broker["warnings"])
    assert bundle["doctor"]["findings"] and bundle["overview"]["tenants"] and bundle["missing"] == []
    for secret in (b"private text", token("admin").encode(), (tmp_path / "secret.key").read_bytes(), b"PRIVATE KEY"):
        assert secret not in done.stdout.encode()
    assert (refused.returncode, refused.stdout) == (1, "")


def test_it_covers_all_brokers_and_names_what_is_missing(binary, stable_cluster):
    def collect():
        done = geminga(binary, "admin", "support-bundle", f"--http={stable_cluster.http}")
        return done.returncode, json.loads(done.stdout)

    status, bundle = collect()
    ports = {broker["settings"]["http_port"] for broker in bundle["brokers"]}
    assert (status, len(bundle["bookies"]), ports) == (0, 3, {stable_cluster.ports[name, "http"] for name in BROKERS})
    stable_cluster.kill("etcd-0")
    wait_until(lambda: "WARN" in stable_cluster.log(BROKERS[1]), "the broker warns")
    status, bundle = collect()
    assert status == 3 and bundle["missing"] and any(broker["warnings"] for broker in bundle["brokers"])
