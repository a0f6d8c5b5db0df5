"""Writes the fixtures of a release: make_fixtures.py BINARY ETCD DIRECTORY"""

import base64
import json
import re
import socket
import sys
import tarfile
from pathlib import Path

import contents
import etcd_dump
import traffic
from processes import BOOKIES, Processes
from support import HERE, scratch

# Metadata records the URL at which a bucket was first used. This path is valid on every machine. The test later
# opens the bucket at another path, which is allowed because its `geminga.id` identifies it.
BUCKET = "/proc/self/cwd/bucket"
MEMBERS = {"standalone": ["data"], "offload": ["data", "bucket"], "cluster": [*BOOKIES, "etcd.json"]}


def write(kind, binary, etcd, directory):
    """Runs the server twice. A clean stop leaves closed ledgers in segments; SIGKILL leaves open ledgers in the journal."""
    with Processes(binary, directory, BUCKET) as processes:
        if kind == "cluster":
            processes.start_etcd(etcd)
        processes.start(kind)
        contents.create(processes.http)
        contents.fill(processes, 0)
        processes.stop()
        processes.start(kind)
        expected = contents.fill(processes, 1)
        expected["offloaded"] = [contents.PLAIN, contents.BATCHED] if kind == "offload" else []
        for topic in expected["offloaded"]:
            traffic.offload(processes.http, topic)
        processes.kill(*processes.servers())
        if kind == "cluster":
            (directory / "etcd.json").write_text(json.dumps(etcd_dump.dump(processes.etcd), indent=1))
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


def main(binary, etcd, target):
    Path(target).mkdir(exist_ok=True)
    for kind, members in MEMBERS.items():
        archive = Path(target) / f"{kind}.tar.xz"
        with scratch() as directory:
            write(kind, binary, etcd, directory)
            with tarfile.open(archive, "w:xz") as tar:
                for name in [*members, "expected.json"]:
                    tar.add(directory / name, name, filter=anonymous)
            assert_portable(archive, [directory, Path.home(), HERE.parents[1]])
        print(f"{archive}: {archive.stat().st_size} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 4 else sys.exit(__doc__)
