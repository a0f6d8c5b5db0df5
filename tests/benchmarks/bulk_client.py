"""Runs tests/clients/go/bulk, which publishes one message to each of very many topics."""

import json
import select
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from harness import tools


@dataclass(frozen=True)
class Run:
    seconds: float
    cpu_seconds: float
    retries: Counter[str]


@dataclass(frozen=True)
class Client:
    process: subprocess.Popen[str]
    concurrency: int
    timeout: float

    def read_line(self) -> str:
        assert self.process.stdout
        assert select.select([self.process.stdout], [], [], self.timeout)[0], f"a topic did not serve within {self.timeout} s"
        line = self.process.stdout.readline()
        assert line, "the bulk client has exited"
        return line

    def run(self, topics: list[str]) -> Run:
        """Returns when each topic has a receipt. A client with an HTTP URL creates the topics instead."""
        print(" ".join(topics), file=self.process.stdin, flush=True)
        result = json.loads(self.read_line())
        return Run(result["seconds"], result["cpu_seconds"], Counter(result["retries"]))

    def notes(self, run: Run) -> str:
        retries = ", ".join(f"{count} {error}" for error, count in run.retries.most_common()) or "none"
        return f"{self.concurrency} at a time; client CPU {run.cpu_seconds:.1f} s; retries: {retries}"


@contextmanager
def started(url: str, concurrency: int, timeout: float, *flags: str) -> Iterator[Client]:
    """The client connects at its first run. Without the flag `-close`, its producers stay until the block ends."""
    command = [str(tools.go_program("bulk")), f"-url={url}", f"-concurrency={concurrency}", *flags]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            client = Client(process, concurrency, timeout)
            client.read_line()
            yield client
        finally:
            process.kill()
