"""Keeps the disk of the servers' data from filling up."""

import os
import shutil
from pathlib import Path

# From this usage on, bookies take no new ledgers, and most tests would fail only after their timeouts.
FULL_PERCENT = 85


def require_space(directory: Path) -> None:
    _, used, free = shutil.disk_usage(directory)
    if (percent := 100 * used // (used + free)) >= FULL_PERCENT:
        raise RuntimeError(f"the disk of {directory} is {percent} % full. Free some space, or set TMPDIR.")


def delete_all_but_logs(directory: Path) -> None:
    """The logs stay, because the end of a server may still fail a test."""
    if directory.is_symlink():
        return
    for parent, _, names in os.walk(directory):
        for name in names:
            if not name.endswith(".log"):
                Path(parent, name).unlink(missing_ok=True)
