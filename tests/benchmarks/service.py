"""A running server, as the workloads see it."""

import json
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness.waiting import wait_until

from .machine import proc_megabytes

TOPICS = "/admin/v2/persistent/public/default"
TOPIC_PREFIX = "load-"  # Also that of the names that the load program generates.


def await_log_line(process: subprocess.Popen[bytes], log: Path, text: str) -> None:
    """Waits until a starting server has logged `text`."""

    def is_ready() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"{log.stem} exited with {process.returncode} during startup: {log.read_text()[-2000:]}")
        return text in log.read_text()

    wait_until(is_ready, f"{log.stem} starts", 120)


@contextmanager
def running(command: list[str], log: Path, ready_text: str) -> Iterator[int]:
    """Yields the process id of a server that is ready, and kills it afterwards."""
    with log.open("wb") as output, subprocess.Popen(command, cwd=log.parent, stdout=output, stderr=output) as process:
        try:
            await_log_line(process, log, ready_text)
            yield process.pid
        finally:
            process.kill()
            process.wait()


@dataclass(frozen=True)
class Login:
    ca_file: Path
    token_file: Path


@dataclass(frozen=True)
class Service:
    url: str
    http: str
    pids: list[int]
    bookies: int = 1
    is_pulsar: bool = False
    bookie_pids: list[int] = field(default_factory=list)  # Only of bookies that are separate processes.
    login: Login | None = None

    @property
    def address(self) -> str:
        return self.url.partition("://")[2]

    def request(self, method: str, path: str, body: object = None) -> str:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.http + path, data, {"Content-Type": "application/json"}, method=method)
        context = None
        if self.login:
            request.add_header("Authorization", f"Bearer {self.login.token_file.read_text().strip()}")
            context = ssl.create_default_context(cafile=self.login.ca_file)
        try:
            with urllib.request.urlopen(request, timeout=60, context=context) as response:
                return str(response.read(), "utf-8")
        except urllib.error.HTTPError as error:
            raise OSError(f"{method} {path} returned {error.code}: {error.read(300)!r}") from error

    def get(self, path: str) -> Any:
        return json.loads(self.request("GET", path))

    def delete_topics(self) -> None:
        names = (topic.rsplit("/", 1)[1] for topic in self.get(TOPICS))
        paths = [f"{TOPICS}/{name}?force=true" for name in names if name.startswith(TOPIC_PREFIX)]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda path: self.request("DELETE", path), paths))

    def resident_mb(self) -> float:
        # ZGC maps the Java heap up to three times. RSS counts every mapping, and PSS counts each page once.
        return sum(proc_megabytes(f"{pid}/smaps_rollup", "Pss" if self.is_pulsar else "Rss") for pid in self.pids)

    def peak_resident_mb(self) -> float:
        return sum(proc_megabytes(f"{pid}/status", "VmHWM") for pid in self.pids)
