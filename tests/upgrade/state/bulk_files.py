"""Large entries in bulk files. A flush turns such a file into a segment. In the cluster, the kill leaves one open."""

from .. import traffic
from ..deployment import Deployment

# The first eleven fill a quarter of the write cache, which starts a bulk file.
LARGE = [f"{number:04} " * 20_000 for number in range(16)]
UNFLUSHED = "open " * 20_000


def write(server: Deployment, name: str) -> dict[str, bool]:
    traffic.create_topic(server, name, "keep")
    for payload in LARGE:
        traffic.send(server, f"public/default/{name}", payload)
    return {"has_unflushed": False}


def before_kill(server: Deployment, name: str, saved: dict[str, bool]) -> None:
    traffic.send(server, f"public/default/{name}", UNFLUSHED)
    saved["has_unflushed"] = True
    journals = server.directory.glob("*/bookie/journal/*.jnl")
    assert not any(UNFLUSHED[:1000].encode() in path.read_bytes() for path in journals), "the entry is not in a bulk file"


def after_upgrade(server: Deployment, name: str, saved: dict[str, bool]) -> None:
    traffic.send(server, f"public/default/{name}", "new")
    after_restart(server, name, saved)


def after_restart(server: Deployment, name: str, saved: dict[str, bool]) -> None:
    # A failed comparison in the assertion itself would print megabytes.
    is_intact = traffic.pending(server, name, "keep", "new") == [*LARGE, *[UNFLUSHED] * saved["has_unflushed"], "new"]
    assert is_intact, "the large messages differ"
