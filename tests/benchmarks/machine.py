"""Reads the state of the machine: hardware, disk activity and disk space."""

import os
import platform
import resource
import shutil
import time
from contextlib import suppress
from pathlib import Path

POLL_SECONDS = 0.1
QUIET_SECTORS = 256  # Per poll. Idle servers write a little.
SETTLE_TIMEOUT_SECONDS = 15


def proc_field(file: str, name: str) -> str:
    """Returns the value of the first `name: value` line of a file in /proc, or an empty string."""
    fields = (line.partition(":") for line in Path("/proc", file).read_text().splitlines())
    return next((value.strip() for key, _, value in fields if key.strip() == name), "")


def proc_megabytes(file: str, name: str) -> float:
    return int(proc_field(file, name).removesuffix("kB")) * 1024 / 1e6


def cpu_seconds(pid: int) -> float:
    """Includes threads that have exited."""
    return time.clock_gettime(~pid << 3 | 2)  # The id that clock_getcpuclockid(3) returns.


def describe(directory: Path) -> str:
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    file_systems = {mount[1]: mount[2] for mount in mounts if directory.resolve().is_relative_to(mount[1])}
    cores = "virtual cores" if "hypervisor" in proc_field("cpuinfo", "flags") else "cores"
    return (
        f"{len(os.sched_getaffinity(0))} {cores} ({proc_field('cpuinfo', 'model name') or platform.machine()}), "
        f"{proc_megabytes('meminfo', 'MemTotal') / 1000:.0f} GB of memory, "
        f"{file_systems[max(file_systems, key=len)]}, Linux {platform.release().split('-')[0]}"
    )


def sectors_transferred() -> int:
    """Sectors read, written and discarded on all block devices."""
    devices = (line.split() for line in Path("/proc/diskstats").read_text().splitlines())
    return sum(int(count) for fields in devices for count in (fields[5], fields[9], *fields[16:17]))


def settle(quiet_seconds: float) -> bool:
    """Writes back the page cache and waits for the disks to be quiet. Returns false if they stay busy."""
    if not quiet_seconds:
        return True
    os.sync()
    began = quiet_since = time.monotonic()
    while time.monotonic() - quiet_since < quiet_seconds:
        if quiet_since - began > SETTLE_TIMEOUT_SECONDS:
            return False
        before = sectors_transferred()
        time.sleep(POLL_SECONDS)
        if sectors_transferred() - before > QUIET_SECTORS:
            quiet_since = time.monotonic()
    return True


def used_gb(directory: Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).stat().st_blocks
    return blocks * 512 / 1e9


def allow_connections(count: int) -> None:
    """Raises the open-file limit of this process and its future children."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = count * 3 // 2  # Geminga reserves over a quarter of the limit for storage and HTTP.
    if limit < needed:
        raise RuntimeError(f"the open-file limit is {limit}, but {needed} is needed. Raise `ulimit -Hn`.")
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))


def require_space(directory: Path, gigabytes: float) -> None:
    free = shutil.disk_usage(directory).free / 1e9
    if free < gigabytes:
        raise RuntimeError(f"{directory} has {free:.1f} GB free, but {gigabytes} GB are needed. Set TMPDIR to a larger disk.")
