"""The images that the deployment files name, made from local binaries. Geminga's follows its Dockerfile."""

import json
import re
from dataclasses import dataclass, field
from pathlib import Path

from .sandbox import ROOT, Sandbox, run, tool

MANIFEST = (ROOT / "Cargo.toml").read_text()
DOCKERFILE = (ROOT / "deploy/docker/Dockerfile").read_text()


@dataclass
class Image:
    files: dict[str, Path]
    entrypoint: list[str] = field(default_factory=list)
    directory: str = "/"


def setting(name: str) -> str:
    """A value of the Cargo workspace's manifest."""
    return re.findall(rf'^{name} = "(.*)"', MANIFEST, re.MULTILINE)[0]


def instructions(name: str) -> list[str]:
    """The arguments of each such instruction in the Dockerfile's last stage."""
    return re.findall(rf"^{name} (.*)", DOCKERFILE.rsplit("\nFROM ", 1)[1], re.MULTILINE)


def check_dockerfile() -> None:
    assert f"FROM rust:{setting('rust-version')}-" in DOCKERFILE, "the Dockerfile builds with another Rust version"
    assert instructions("USER") == ["65532:65532"]
    context = re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    members = re.findall(r'"([^"/]+)[^"]*"', re.findall(r"^members = \[(.*?)\]", MANIFEST, re.MULTILINE | re.DOTALL)[0])
    missing = {*members, "Cargo.toml", "Cargo.lock", "LICENSE"} - set(context)
    assert not missing, f".dockerignore excludes {missing}"


def find(sandbox: Sandbox, name: str) -> Image:
    repository, tag = name.rsplit(":", 1)
    if repository.endswith("/etcd"):
        assert f"Version: {tag.removeprefix('v').rsplit('.', 1)[0]}." in run(sandbox.etcd, "--version"), name
        return Image({"/usr/local/bin/etcd": sandbox.etcd})
    if repository.endswith("/seaweedfs"):
        shell = dict.fromkeys(("/bin/sh", "/usr/bin/grep", "/usr/bin/sleep"), tool("busybox"))
        return Image({"/usr/bin/weed": tool("weed"), **shell})
    assert name == f"geminga:{setting('version')}", name
    sources = {"/out/geminga": sandbox.binary, "/bin/busybox": tool("busybox")}
    copies = [line.split()[-2:] for line in instructions("COPY")]
    files = {target: sources[source] for source, target in copies if source in sources}
    return Image(files, json.loads(instructions("ENTRYPOINT")[0]), instructions("WORKDIR")[0])
