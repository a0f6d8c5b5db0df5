"""A standalone server with object stores, and the commands that work on them."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from harness.server import Server
from harness.waiting import TIMEOUT_S, wait_until

CONFIG = """
[standalone.broker]
ledger_entries = {entries}

[standalone.offload]
url = "file://{root}/default"
deletion_lag_s = 0
removal_grace_s = 0
settle_s = 1
sweep_interval_s = 1
"""


def objects(directory: Path) -> set[str]:
    """The names of the objects in a directory, without its identity."""
    # A server removes the directories that it has emptied. `os.walk` skips these, and `Path.rglob` fails.
    return {name for _, _, names in os.walk(directory) for name in names} - {"geminga.id"}


def has_archive(directory: Path) -> bool:
    """Whether a directory has a node of a topic's archive."""
    return any(name.startswith(f"{2**64 - 1}-") for name in objects(directory))


def starts(directory: Path) -> set[str]:
    """The objects that hold the start of a topic's log."""
    return {name for name in objects(directory) if name.startswith(f"{2**64 - 5}-")}


class Tiered:
    """The default store is the directory `default` in `root`."""

    def __init__(self, binary: str, root: Path, ledger_entries: int = 5) -> None:
        self.root, self.config, self.ledger_entries = root, root / "geminga.toml", ledger_entries
        self.server = Server(binary, root / "data", self.config, ports=("kafka", "pulsar", "http"))
        self.configure()

    def configure(self, *stores: dict[str, object]) -> None:
        text = CONFIG.format(root=self.root, entries=self.ledger_entries)
        for store in stores:
            text += "[[standalone.offload.stores]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in store.items())
        self.config.write_text(text)

    def start_offload(self, topic: str, close_ledger: bool = True) -> None:
        path = topic.replace("://", "/")
        if close_ledger:
            self.server.rest("PUT", f"{path}/unload")
        code, output = self.admin("offload", topic, f"--http={self.server.http}")
        assert code == 0, output

    def offload_error(self, topic: str) -> str:
        """Waits for the end of an offload. The result is empty if it has succeeded."""
        path = topic.replace("://", "/")
        wait_until(lambda: self.server.rest("GET", f"{path}/offload")["status"] in ("SUCCESS", "ERROR"), "the offload has ended")
        return str(self.server.rest("GET", f"{path}/offload")["lastError"])

    def offload(self, topic: str, close_ledger: bool = True) -> None:
        self.start_offload(topic, close_ledger)
        assert self.offload_error(topic) == ""

    def wait_for_copies(self, topic: str) -> None:
        """Leaves no upload to interrupt, whose object would be deleted only after its deadline."""
        self.offload(topic, close_ledger=False)

    def admin(self, *arguments: str | Path) -> tuple[int, str]:
        command = [self.server.binary, "admin", *arguments]
        done = subprocess.run(command, env=self.server.environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        return done.returncode, done.stdout + done.stderr

    def storage(self, *arguments: str, exit_code: int = 0) -> str:
        """Kills the server, and runs `geminga admin storage`."""
        self.server.kill()
        code, output = self.admin(
            "storage", *arguments, "--role=standalone", "--config", self.config, "--data-dir", self.server.data_dir
        )
        assert code == exit_code, output
        return output

    def lose_all_but_the_stores(self) -> str:
        """Deletes the data directory, rebuilds the topics and returns that report. The server is stopped afterwards."""
        self.storage("fsck", "--verify")
        shutil.rmtree(self.server.data_dir)
        with pytest.raises(RuntimeError):
            self.server.start()
        identities = re.findall(r"--adopt (\w+)", self.storage("rebuild", "--dry-run"))
        self.storage("rebuild", *(f"--adopt={identity}" for identity in identities))
        report = self.storage("rebuild")
        self.storage("fsck", "--verify")
        return report
