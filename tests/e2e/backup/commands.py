"""Runs `geminga backup` and `geminga restore`."""

import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.waiting import TIMEOUT_S, wait_until


@dataclass
class Backups:
    """The backups in one place, and the broker that the commands talk to."""

    binary: str
    place: Path | str
    http: str
    flags: tuple[str, ...] = ()

    def command(self, verb: str, *flags: str) -> list[str]:
        words = ["restore"] if verb == "restore" else ["backup", verb]
        return [self.binary, *words, str(self.place), f"--http={self.http}", "--output=json", *self.flags, *flags]

    def run(self, verb: str, *flags: str) -> Any:
        done = subprocess.run(self.command(verb, *flags), capture_output=True, text=True, timeout=5 * TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def refusal(self, verb: str, *flags: str) -> str:
        done = subprocess.run(self.command(verb, *flags), capture_output=True, text=True, timeout=5 * TIMEOUT_S)
        assert done.returncode == 1, done.stdout + done.stderr
        return done.stderr

    def kill_when(self, condition: Callable[[], object], verb: str, *flags: str) -> None:
        with subprocess.Popen(self.command(verb, *flags), stdout=subprocess.DEVNULL) as process:
            try:
                wait_until(condition, f"{verb} has begun")
            finally:
                process.kill()
        assert process.returncode == -9, f"{verb} ended before its kill"

    def chunks(self) -> list[Path]:
        return sorted(path for path in Path(self.place).glob("topics/*/*/*") if path.name.isdigit())
