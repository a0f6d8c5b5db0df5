"""Starts and stops Mosquitto, on loopback."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools
from harness.ports import free_port

from .service import Service, await_log_line

SETTINGS = "listener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\n"


@contextmanager
def standalone(directory: Path, port: int = 0, more_settings: str = "") -> Iterator[Service]:
    port, config, log = port or free_port(), directory / "mosquitto.conf", directory / "mosquitto.log"
    config.write_text(SETTINGS.format(port=port) + more_settings)
    command = [str(tools.mosquitto() / "sbin/mosquitto"), "-c", str(config)]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            await_log_line(process, log, " running\n")
            yield Service(f"mqtt://127.0.0.1:{port}", "", [process.pid])
        finally:
            process.kill()
