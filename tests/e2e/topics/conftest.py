"""Each test has its own server and namespace. With `--pulsar`, the tests that apply run against Apache Pulsar."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness.names import unique
from harness.presets import write_config
from harness.server import Server

from .context import Context

# Small enough that the larger cases cross ledger boundaries and store a delay index.
CONFIG = '[standalone.broker]\nledger_entries = 500\ndelay_buffer_entries = 16\nmax_message_size = "1MiB"\n'


@pytest.fixture
def context(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Context]:
    with ExitStack() as stack:
        server = None
        if addresses := request.config.getoption("pulsar"):
            url, http = addresses
        else:
            server = Server(request.getfixturevalue("binary"), tmp_path / "data", write_config(tmp_path, CONFIG))
            stack.enter_context(server)
            url, http = server.url, server.http
        yield stack.enter_context(closing(Context(url, http, unique(f"public/topics-{os.getpid()}"), tmp_path, server)))
