"""Writes `table.tar.xz`: a standalone server with an Iceberg table. Usage: tests/py upgrade.table BINARY

The release's `geminga-tables` must be on the PATH.
"""

import json
import os
import sys
from pathlib import Path

from e2e.tables.table import Table, create_namespace
from harness.processes import scratch
from harness.server import Server
from harness.tools import REPOSITORY

from . import clock, contents, traffic
from .deployment import Deployment
from .make_fixtures import BUCKET_ROOT, assert_portable, pack
from .releases import RELEASES, Release

TOPIC = "lake/events/orders"


def deployment(binary: str, directory: Path, release: Release) -> Deployment:
    """A table contains the URL of its store, so `directory` must be the working directory."""
    return Deployment(binary, directory, "standalone", release, BUCKET_ROOT)


def publish(server: Deployment, texts: list[str], version: int) -> None:
    with traffic.connect(server.url) as client:
        traffic.publish(client, TOPIC, [json.dumps({"text": text}) for text in texts], contents.SCHEMAS[version])


def write(server: Deployment) -> list[str]:
    """The table has two schemas and two commits. The last message is only in the topic. Returns the texts of all messages."""
    texts = [f"old {number}" for number in range(9)]
    server.start(clock.SECOND_RUN)
    assert isinstance(server.nodes, Server)
    namespace = create_namespace(server.nodes, "lake")
    server.rest("PUT", f"namespaces/{namespace}/schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE")
    server.rest("PUT", f"persistent/{TOPIC}")
    table = Table.of(server, TOPIC)
    table.enable()
    for version in (0, 1):
        publish(server, texts[4 * version : 4 * version + 4], version)
        table.copied(4 * version + 4)
    publish(server, texts[8:], 1)
    server.kill()
    return texts


def main(binary: str) -> None:
    binary, release = os.path.abspath(binary), RELEASES[-1]
    with scratch() as directory:
        os.chdir(directory)
        with deployment(binary, directory, release) as server:
            (directory / "expected.json").write_text(json.dumps({"texts": write(server)}))
        pack(directory, ["data", "bucket", "expected.json"], archive := release.directory / "table.tar.xz")
        assert_portable(archive, [directory, Path.home(), REPOSITORY, Path(binary).parent])


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 2 else sys.exit(__doc__)
