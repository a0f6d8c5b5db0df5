"""The earlier releases. Each has a directory of fixtures and lists, named after its version."""

import json
import os
import tarfile
from pathlib import Path
from typing import Any, NamedTuple

from harness import tools

HERE = Path(__file__).resolve().parent


class Release(NamedTuple):
    version: str
    commit: str
    level: int  # The highest cluster level.
    fixtures: tuple[str, ...]
    ports: tuple[str, ...]  # The NAME of each flag `--NAME-port` that opens a plain port.

    def __str__(self) -> str:
        return self.version

    @property
    def directory(self) -> Path:
        return HERE / self.version

    def lines(self, name: str) -> list[str]:
        return [line for line in (self.directory / f"{name}.txt").read_text().splitlines() if line and not line.startswith("#")]

    def unpack(self, fixture: str, directory: Path) -> dict[str, Any]:
        """Returns the description of the fixture's contents."""
        with tarfile.open(self.directory / f"{fixture}.tar.xz") as tar:
            tar.extraction_filter = getattr(tarfile, "data_filter", None)
            tar.extractall(directory)
        return dict(json.loads((directory / "expected.json").read_text()))

    def binary(self) -> str:
        """Builds the release from the git history, unless a variable such as `GEMINGA_BIN_0_2` names its binary."""
        if given := os.environ.get(f"GEMINGA_BIN_{self.version.replace('.', '_')}"):
            return os.path.abspath(given)
        if not tools.succeeds("git", "-C", HERE, "cat-file", "-e", self.commit):
            raise tools.MissingTool(f"release {self} needs the git history")
        with tools.locked(f"release-{self}"):
            return tools.output(HERE / "build", self.commit)


ALL_PORTS = ("pulsar", "http", "kafka", "mqtt", "amqp", "nsq", "nsq-http", "rocketmq")
RELEASES = [
    Release("0.1", "9792ed5", 0, ("standalone", "offload", "cluster"), ("pulsar", "http")),
    Release("0.2", "d59176e2", 6, ("standalone", "cluster"), ALL_PORTS),
    Release("0.3", "65606b3d", 7, ("standalone", "cluster"), ALL_PORTS),
    Release("0.4", "e4981c27", 8, ("standalone", "cluster"), ALL_PORTS),
]
