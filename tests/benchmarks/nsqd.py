"""Builds NSQ's programs, and starts and stops nsqd on loopback."""

import json
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import tools
from harness.ports import free_port

from .service import Service, running

VERSION = "1.3.0"
PROGRAMS = ["nsqd", "nsq_stat", "nsq_tail", "to_nsq"]


def program(name: str) -> str:
    directory, module = tools.CACHE / f"nsq-{VERSION}", f"github.com/nsqio/nsq@v{VERSION}"
    if not (directory / name).exists():
        # `go install` refuses the module because of its `replace` directive.
        with tempfile.TemporaryDirectory() as root:
            shutil.unpack_archive(json.loads(tools.output("go", "mod", "download", "-json", module))["Zip"], root)
            packages = [f"./apps/{each}" for each in PROGRAMS]
            tools.output("env", "CGO_ENABLED=0", "go", "build", "-C", Path(root, module), "-o", f"{directory}/", *packages)
    return str(directory / name)


@contextmanager
def standalone(directory: Path, *flags: str, port: int = 0, http_port: int = 0) -> Iterator[Service]:
    tcp, http, log = f"127.0.0.1:{port or free_port()}", f"127.0.0.1:{http_port or free_port()}", directory / "nsqd.log"
    addresses = [f"--tcp-address={tcp}", f"--http-address={http}", "--https-address=127.0.0.1:0", "--broadcast-address=127.0.0.1"]
    command = [program("nsqd"), f"--data-path={directory}", *addresses, *flags]
    with running(command, log, "TCP: listening") as pid:
        yield Service(f"nsq://{tcp}", f"http://{http}", [pid])
