"""Writes the fixtures of the newest release: tests/py upgrade.make_fixtures BINARY"""

import base64
import json
import os
import re
import socket
import sys
import tarfile
import time
from pathlib import Path

from harness.processes import scratch
from harness.tools import REPOSITORY

from . import clock, contents, deployment, etcd_dump, traffic
from .releases import RELEASES
from .state import FEATURES

# Metadata records the URL at which a bucket was first used. This path is valid on every machine. The test later
# opens the bucket at another path, which is allowed because its `geminga.id` identifies it.
BUCKET = "/proc/self/cwd/bucket"
MEMBERS = {"standalone": ["data"], "cluster": [*deployment.BOOKIES, "etcd.json"]}


def write_states(server, suffix):
    return [(feature, f"{feature}-{suffix}", module.write(server, f"{feature}-{suffix}")) for feature, module in FEATURES.items()]


def write(release, kind, binary, directory):
    """Runs the server twice. A clean stop leaves closed ledgers in segments; SIGKILL leaves open ledgers in the journal."""
    os.chdir(directory)
    with deployment.prepare(binary, directory, kind, release.ports, BUCKET) as nodes:
        begun = time.monotonic()
        server = deployment.start(nodes, clock.environment(directory, clock.FIRST_RUN))
        contents.create(server.http)
        contents.fill(server, 0)
        states = write_states(server, "stopped")
        deployment.stop(nodes)
        assert time.monotonic() - begun < clock.SECOND_RUN - clock.FIRST_RUN, "too slow: the clock would go backwards"

        begun = time.monotonic()
        server = deployment.start(nodes, clock.environment(directory, clock.SECOND_RUN))
        states += write_states(server, "killed")
        expected = contents.fill(server, 1) | {"states": states, "offloaded": [contents.PLAIN, contents.BATCHED]}
        for topic in expected["offloaded"]:
            traffic.offload(server.http, topic)
        # Several protocols do not confirm that an acknowledgement is stored.
        time.sleep(3)
        assert time.monotonic() - begun < clock.UPGRADE - clock.SECOND_RUN, "too slow: the clock would go backwards"
        if kind == "cluster":
            nodes.kill("broker", *deployment.BOOKIES)
            (directory / "etcd.json").write_text(json.dumps(etcd_dump.dump(nodes.etcd_url), indent=1))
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


def main(binary):
    binary, release = os.path.abspath(binary), RELEASES[-1]
    for kind in release.fixtures:
        archive = release.directory / f"{kind}.tar.xz"
        with scratch() as directory:
            write(release, kind, binary, directory)
            with tarfile.open(archive, "w:xz") as tar:
                for name in [*MEMBERS[kind], "bucket", "expected.json"]:
                    tar.add(directory / name, name, filter=anonymous)
            assert_portable(archive, [directory, Path.home(), REPOSITORY])
        print(f"{archive}: {archive.stat().st_size} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 2 else sys.exit(__doc__)
