"""A real S3 server whose PUTs take 100 ms longer."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from e2e.tiering.s3 import BUCKET, KEYS, S3, Link, Proxy

PUT_DELAY_S = 0.1


def slow_puts(kind, _number):
    return ("late", PUT_DELAY_S) if kind == "put" else None


class Store(NamedTuple):
    server: S3
    proxy: Proxy

    @property
    def url(self) -> str:
        """For `harness.object_class`."""
        return f"http://127.0.0.1:{self.proxy.port}/{BUCKET}"

    @contextmanager
    def slowed(self, delay_s: float, megabytes_per_s: float = 1000) -> Iterator[Link]:
        """Delays every request, and limits the bandwidth of uploads."""
        self.proxy.link = Link(megabytes_per_s * 1e6)
        self.proxy.set(lambda *_: ("late", delay_s))
        try:
            yield self.proxy.link
        finally:
            self.proxy.link = None
            self.proxy.set(slow_puts)


@contextmanager
def slow_store(root: Path, checks_signatures: bool = True) -> Iterator[Store]:
    """Child processes inherit its keys."""
    server = S3(root).start({} if checks_signatures else {"GEMINGA_TEST_S3_OPEN": "1"})
    proxy = Proxy(server.port)
    proxy.set(slow_puts)
    try:
        with mock.patch.dict(os.environ, KEYS):
            yield Store(server, proxy)
    finally:
        proxy.stop()
        server.stop()
