"""Servers whose metadata a test can copy and roll back, as the manual says."""

import base64
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from harness.cluster import Cluster
from harness.presets import SMALL_FILES, standalone, variables, write_config
from harness.rest import Admin
from harness.waiting import TIMEOUT_S, wait_until
from upgrade import etcd_dump

BROKER = "broker-0"
# Deleted data disappears within seconds.
QUICK_DELETION = {"removal_grace_s": "0", "settle_s": "1", "sweep_interval_s": "1", "attempt_timeout_s": "10"}
# The start of the stored offload state of a ledger that is both on bookies and in the bucket.
NOT_RELEASED = b"\x08\x02\x11"
CONFIG = """
[broker]
cluster = "local"
metadata = {{ url = "etcd:{etcd}" }}
offload = {{ url = "file://{bucket}", deletion_lag_s = 0 }}
"""


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * TIMEOUT_S)
    return done.returncode, done.stdout + done.stderr


def ledger_objects(bucket):
    """The objects with entries. The others have reserved ledger ids near 2⁶⁴."""
    return {path for path in bucket.glob("*/*/*/*/*") if "wal" not in path.parts and not path.name.startswith("184467")}


class ClusterDeployment(Cluster):
    """One broker with ledgers of ten entries, and a bucket. Without bookies, it uses the storage class `object`.

    `Case` can use it in place of a standalone server.
    """

    def __init__(self, binary, directory, bookies=3, bucket=None):
        settings = SMALL_FILES | variables("broker_service", ledger_entries="10") | variables("broker_offload", **QUICK_DELETION)
        if not bookies:
            settings |= variables("broker_service", storage_class="object", object_write_interval_ms="10")
        super().__init__(binary, directory, bookies=bookies, settings=settings, broker_ports=["pulsar", "http", "kafka"])
        self.bucket = bucket or self.directory / "bucket"
        self.bucket.mkdir(exist_ok=True)
        config = write_config(self.directory, CONFIG.format(etcd=self.http_url("etcd-0"), bucket=self.bucket))
        self.config_flags = ["--config", str(config)]
        self.rest = Admin(self.http_url(BROKER))
        self.bookie_names = [f"bookie-{number}" for number in range(bookies)]

    def __enter__(self):
        self.start(1)
        return self

    def address_of(self, port_name):
        return self.address(BROKER, port_name)

    def create_tenant(self, tenant):
        self.rest("PUT", f"tenants/{tenant}", {"allowedClusters": [self.name]})
        return f"{tenant}/main"

    def admin(self, *arguments):
        return run(self.binary, "admin", *arguments, *self.config_flags)

    def restart(self):
        """The broker then starts a new ledger in each cursor log, and deletes the old one."""
        self.terminate(BROKER)
        self.start_broker(BROKER)

    def snapshot(self):
        return etcd_dump.dump(self.etcd_url)

    def settle(self):
        """Waits until the first copies of offloaded ledgers, and all removed ledgers, have been deleted."""

        def is_pending(record):
            key, value = (base64.b64decode(record[field]) for field in ("key", "value"))
            return b"/v1/del/" in key or (b"/v1/t/" in key and NOT_RELEASED in value)

        wait_until(lambda: not any(map(is_pending, self.snapshot()["keys"])), "no deletion is pending")

    @contextmanager
    def restored(self, snapshot):
        """Runs etcd with the snapshot, and the bookies. They become ready when the block has accepted the rollback."""
        self.kill(*self.running)
        shutil.rmtree(self.directory / "etcd-0")
        self.start_etcd()
        etcd_dump.restore(self.etcd_url, snapshot)
        with ThreadPoolExecutor(len(self.bookie_names) + 1) as pool:
            waits = {name: self.log(name).count("GM-5026") for name in self.bookie_names}
            starts = {name: pool.submit(self.start_bookie, name) for name in self.bookie_names}
            for name, start in starts.items():
                wait_until(lambda n=name, s=start: s.done() or self.log(n).count("GM-5026") > waits[n], f"{name} has started")
            yield
            for start in starts.values():
                start.result()

    def roll_back(self, snapshot):
        """Returns the output of `accept-metadata`."""
        with self.restored(snapshot):
            status, output = self.admin("accept-metadata", "--yes")
            assert status == 0, output
        self.start_broker(BROKER)
        return output


class StandaloneDeployment:
    """A standalone server whose bucket is outside its data directory."""

    def __init__(self, binary, directory):
        directory.mkdir(exist_ok=True)
        self.server = standalone(binary, directory, "kafka")
        self.server.environment |= variables("standalone_offload", **QUICK_DELETION)
        self.snapshots = 0

    def __getattr__(self, name):
        return getattr(self.server, name)

    def __enter__(self):
        self.server.start()
        return self

    def __exit__(self, *_):
        self.server.__exit__()

    def settle(self):
        pass

    def snapshot(self):
        self.snapshots += 1
        self.server.stop()
        copy = shutil.copytree(self.data_dir, self.root / f"snapshot-{self.snapshots}")
        self.server.start()
        return copy

    def roll_back(self, snapshot):
        self.server.kill()
        shutil.rmtree(self.data_dir)
        shutil.copytree(snapshot, self.data_dir)
        flags = ["--role=standalone", f"--config={self.config}", f"--data-dir={self.data_dir}", "--yes"]
        status, output = run(self.binary, "admin", "accept-metadata", *flags)
        assert status == 0, output
        self.server.start()
        return output


def deployment(kind, binary, directory):
    """`kind` is `standalone`, `bookkeeper` or `object`."""
    if kind == "standalone":
        return StandaloneDeployment(binary, directory)
    return ClusterDeployment(binary, directory, bookies=3 if kind == "bookkeeper" else 0)
