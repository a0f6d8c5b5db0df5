"""Samples the call stacks of running processes with Linux's `perf`."""

import re
import signal
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Callable

# The text of each sampled stack, by process id.
Stacks = dict[int, list[str]]


def parse(script: str) -> Stacks:
    """`script` has a paragraph for each sample: the process id, and a line for each frame."""
    stacks = defaultdict(list)
    for paragraph in filter(str.strip, script.split("\n\n")):
        pid, _, frames = paragraph.strip().partition("\n")
        stacks[int(pid)].append(frames)
    return stacks


def sample(pids: list[int], work: Callable[[], object]) -> Stacks:
    """Raises OSError if `perf` is missing or may not observe the processes."""
    with tempfile.NamedTemporaryFile() as data:
        flags = ["--quiet", "--freq=1000", "--call-graph=dwarf,16384", "--no-buildid", f"--pid={','.join(map(str, pids))}"]
        with subprocess.Popen(["perf", "record", *flags, "--output=-"], stdout=data) as recorder:
            try:
                work()
            finally:
                recorder.send_signal(signal.SIGINT)
        data.seek(0)
        command = ["perf", "script", "--no-inline", "--fields=pid,ip,sym", "--input=-"]
        script = subprocess.run(command, stdin=data, capture_output=True, text=True)
    stacks = parse(script.stdout)
    if set(stacks) != set(pids):
        raise OSError(f"perf has not sampled every process: {script.stderr[-300:].strip()}")
    return stacks


def share(stacks: list[str], function: str) -> float:
    """The part of the samples that are in a function that matches this pattern, or in its callees."""
    return sum(bool(re.search(function, stack)) for stack in stacks) / len(stacks)
