"""The configurations of servers and clusters that several features use."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .cluster import BROKERS, Cluster
from .object_class import OBJECT_STORE, object_class
from .ports import port_names, tls_port_names
from .security import token, write_files
from .server import PLAIN_PORTS, TLS_PORTS, Server

# Small enough that most cases cross ledger boundaries.
CONFIG = """
[standalone]
broker = {{ ledger_entries = {entries}, max_message_size = "1MiB" }}
offload = {{ url = "file://{root}/bucket", deletion_lag_s = 0 }}
"""
SECURE_CONFIG = """
[standalone]
advertised_host = "localhost"
tls = {{ cert_file = "{root}/server.pem", key_file = "{root}/server.key", ca_file = "{root}/ca.pem" }}
auth = {{ token_secret_key_file = "{root}/secret.key", super_users = ["admin"] }}
"""
# The cases place the bundles themselves.
NO_BALANCING = {f"GEMINGA_BROKER_SERVICE_BALANCER_AUTO_{action}": "false" for action in ("MOVE", "SPLIT")}
# So small that a short run crosses journal files, flushes, ledger rolls and cursor snapshots many times.
SMALL_FILES = {
    "GEMINGA_BROKER_SERVICE_MAX_MESSAGE_SIZE": "192 KiB",
    "GEMINGA_BROKER_SERVICE_LEDGER_ENTRIES": "200",
    "GEMINGA_BROKER_SERVICE_CURSOR_LEDGER_SIZE": "128 KiB",
    "GEMINGA_BROKER_SERVICE_CACHE": "1 MiB",
    "GEMINGA_BOOKIE_MAX_MESSAGE_SIZE": "192 KiB",
    "GEMINGA_BOOKIE_STORE_JOURNAL_FILE_SIZE": "1 MiB",
    "GEMINGA_BOOKIE_STORE_WRITE_CACHE": "1 MiB",
    "GEMINGA_BOOKIE_STORE_BLOCK_CACHE": "64 KiB",
    "GEMINGA_BOOKIE_STORE_FLUSH_MS": "500",
    "GEMINGA_BOOKIE_STORE_DISK_RESERVE": "4 MiB",
}
# The same with short timeouts, for tests that kill nodes.
SMALL = SMALL_FILES | {
    "GEMINGA_BROKER_LEASE_MS": "6000",
    "GEMINGA_BROKER_BOOKIE_GRACE_MS": "1000",
    "GEMINGA_BROKER_REPAIR_AFTER_MS": "5000",
    "GEMINGA_BOOKIE_LEASE_MS": "2000",
}


def variables(table: str, **keys: str) -> dict[str, str]:
    """Returns the environment variables that set some keys of a configuration table."""
    return {f"GEMINGA_{table}_{key}".upper(): value for key, value in keys.items()}


def write_config(root: Path, text: str) -> Path:
    (root / "geminga.toml").write_text(text)
    return root / "geminga.toml"


def standalone(binary: str, root: Path, protocols: str = "", *flags: str, secure: bool = False) -> Server:
    """A server with small ledgers and a bucket. With `secure` it has authentication and TLS ports instead."""
    ports = [*port_names(protocols), *PLAIN_PORTS]
    if secure:
        write_files(root)
        ports += [*tls_port_names(protocols), *TLS_PORTS]
    (root / "bucket").mkdir()
    entries = 100 if OBJECT_STORE else 10  # There, each ledger waits for its own PUTs.
    config = write_config(root, (SECURE_CONFIG if secure else CONFIG).format(root=root, entries=entries))
    return Server(binary, root / "data", config, flags=flags, ports=ports, token=token("admin") if secure else "")


def tls_only(binary: str, root: Path, more_config: str = "") -> Server:
    """A server with authentication and without plain ports."""
    write_files(root)
    config = write_config(root, f"{SECURE_CONFIG.format(root=root)}plain_ports = false\n{more_config}")
    return Server(binary, root / "data", config, ports=TLS_PORTS, token=token("admin"))


@contextmanager
def two_brokers(binary: str, root: Path, protocols: str, lease_ms: int = 6000, store: str = OBJECT_STORE) -> Iterator[Cluster]:
    """The brokers always have a Kafka port too."""
    settings = SMALL_FILES | NO_BALANCING | variables("broker", lease_ms=str(lease_ms)) | object_class("broker", root, store)
    ports = [*port_names(protocols), *PLAIN_PORTS, "kafka"]
    with Cluster(binary, root, bookies=0 if store else 3, settings=settings, broker_ports=ports) as cluster:
        cluster.start(len(BROKERS))
        yield cluster


@contextmanager
def cluster_up(binary: str, root: Path, protocol: str) -> Iterator[str]:
    """Runs `geminga cluster up`, and yields the protocol's address from its ready line."""
    with Cluster(binary, root, broker_ports=[*PLAIN_PORTS, *port_names(protocol)]) as cluster:
        cluster.up()
        yield cluster.ready_line.split(f"{protocol}://")[1].split()[0]
