"""Writes the fixtures of the newest release: tests/py upgrade.make_fixtures BINARY [standalone|cluster]"""

import base64
import json
import os
import re
import socket
import sys
import tarfile
import time
from pathlib import Path
from types import ModuleType

from harness.cluster import Cluster
from harness.presets import variables
from harness.processes import scratch
from harness.tools import REPOSITORY

from . import clock, contents, etcd_dump, state, traffic
from .deployment import BOOKIES, Deployment
from .releases import RELEASES, Release

# Metadata records the URL at which a bucket was first used. This path is valid on every machine. The test later
# opens the bucket at another path, which is allowed because its `geminga.id` identifies it.
BUCKET_ROOT = Path("/proc/self/cwd")
COMMON = ["bucket", "tenant-bucket", "peer/data", "peer/bucket", "places", "expected.json"]
MEMBERS = {
    "standalone": ["data", *COMMON],
    "cluster": [*BOOKIES, "etcd.json", *COMMON],
    "backup": ["backup", "expected.json"],
}


def write_states(server: Deployment, features: dict[str, ModuleType], suffix: str) -> list[state.State]:
    names = {feature: f"{feature.replace('_', '-')}-{suffix}" for feature in features}
    return [(feature, name, features[feature].write(server, name)) for feature, name in names.items()]


def write(release: Release, kind: str, binary: str, directory: Path) -> None:
    """Runs the server twice. A clean stop leaves closed ledgers in segments; SIGKILL leaves open ledgers in the journal.

    Each run of a standalone server ends with a backup.
    """
    os.chdir(directory)
    with Deployment(binary, directory, kind, release, BUCKET_ROOT) as server:

        def back_up() -> str | None:
            return str(server.geminga("backup", "create", "backup")["id"]) if kind == "standalone" else None

        server.add_peer()
        server.last_bookie_settings = variables("bookie_store", shards="1")
        begun = time.monotonic()
        server.start(clock.FIRST_RUN)
        contents.create(server.http)
        first_half = contents.fill(server, 0)
        states = write_states(server, state.IN_BOTH_RUNS, "stopped")
        full_backup = back_up()
        server.stop()
        assert time.monotonic() - begun < clock.SECOND_RUN - clock.FIRST_RUN, "too slow: the clock would go backwards"

        begun = time.monotonic()
        server.last_bookie_settings = variables("bookie_store", shards="2")
        server.start(clock.SECOND_RUN)
        last = write_states(server, state.IN_LAST_RUN | state.IN_BOTH_RUNS, "killed")
        expected = contents.fill(server, 1) | {"states": states + last, "offloaded": [contents.PLAIN, contents.BATCHED]}
        for topic in expected["offloaded"]:
            traffic.offload(server.http, topic)
        # Several protocols do not confirm that an acknowledgement is stored.
        time.sleep(3)
        if full_backup:
            expected["backups"] = {"full": full_backup, "increment": back_up(), "in_full": first_half}
        # `deletions` comes last, because it suspends the bookies.
        state.call_each("before_kill", server, sorted(state.having("before_kill", last), key=lambda it: it[0] == "deletions"))
        server.kill()
        assert time.monotonic() - begun < clock.UPGRADE - clock.SECOND_RUN, "too slow: the clock would go backwards"
        if isinstance(server.nodes, Cluster):
            (directory / "etcd.json").write_text(json.dumps(etcd_dump.dump(server.nodes.etcd_url), indent=1))
    (directory / "expected.json").write_text(json.dumps(expected, indent=1))


def assert_portable(archive, paths):
    """Fails if the archive contains one of the paths or the name of this host."""
    words = [re.escape(f"{path}/") for path in paths] + [rf"[ \"/@=]{re.escape(socket.gethostname())}[ \"/:.]"]
    pattern = re.compile("|".join(words).encode())
    with tarfile.open(archive) as tar:
        for member in filter(tarfile.TarInfo.isfile, tar):
            data = tar.extractfile(member).read()
            if member.name == "etcd.json":
                data = b"\n".join(base64.b64decode(item[part]) for item in json.loads(data)["keys"] for part in ("key", "value"))
            found = pattern.search(data)
            assert not found, f"{member.name} in {archive} contains {found.group()}"


def anonymous(member):
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def pack(directory: Path, members: list[str], archive: Path) -> None:
    with tarfile.open(archive, "w:xz") as tar:
        for name in members:
            tar.add(directory / name, name, filter=anonymous)
    print(f"{archive}: {archive.stat().st_size} bytes")


def main(binary: str, *kinds: str) -> None:
    binary, release = os.path.abspath(binary), RELEASES[-1]
    for kind in kinds or release.fixtures:
        with scratch() as directory:
            write(release, kind, binary, directory)
            for name in [kind, "backup"] if kind == "standalone" else [kind]:
                pack(directory, MEMBERS[name], archive := release.directory / f"{name}.tar.xz")
                assert_portable(archive, [directory, Path.home(), REPOSITORY, Path(binary).parent])


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) >= 2 else sys.exit(__doc__)
