"""Starts and stops one RabbitMQ node with default settings and an Erlang port mapper of its own, on loopback."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness import tools
from harness.ports import free_port

from .service import Service, await_log_line

# By default idle Erlang schedulers spin, which would count as CPU time.
ERLANG_FLAGS = "+sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}"
# By default, stats are 5 s old.
SHORT_INTERVALS = "collect_statistics_interval = 500\n"


def environment(home: Path) -> dict[str, str]:
    return os.environ | {
        "PATH": f"{tools.rabbitmq()}/bin:{os.environ['PATH']}",
        "HOME": str(home),
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(free_port()),
        "RABBITMQ_NODENAME": "rabbit@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": ERLANG_FLAGS,
        "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/plugins",
        "RABBITMQ_MNESIA_BASE": f"{home}/data",
        "RABBITMQ_PID_FILE": f"{home}/pid",
        "RABBITMQ_LOG_BASE": str(home),
        "RABBITMQ_LOGS": "-",
    }


def kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@contextmanager
def standalone(
    directory: Path, with_plugins: bool = False, mqtt_port: int = 0, port: int = 0, http_port: int = 0
) -> Iterator[Service]:
    """The plugins are the management API, the consistent hash exchange and MQTT."""
    port, home, log = port or free_port(), directory / "rabbitmq", directory / "rabbitmq.log"
    home.mkdir()
    settings, http_port = f"listeners.tcp.1 = 127.0.0.1:{port}\n", http_port or free_port()
    if with_plugins:
        settings += f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http_port}\n{SHORT_INTERVALS}"
        settings += f"mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt_port or free_port()}\n"
        (home / "plugins").write_text("[rabbitmq_management,rabbitmq_consistent_hash_exchange,rabbitmq_mqtt].")
    (home / "rabbitmq.conf").write_text(settings)
    variables = environment(home)
    with log.open("wb") as output, ExitStack() as stack:
        for program in ("epmd", "rabbitmq-server"):
            process = subprocess.Popen([program], cwd=home, env=variables, stdout=output, stderr=output, start_new_session=True)
            stack.callback(kill_group, process)
        await_log_line(process, log, "Server startup complete")
        yield Service(f"amqp://127.0.0.1:{port}", f"http://127.0.0.1:{http_port}", [int((home / "pid").read_text())])
