"""Mosquitto's command-line clients."""

import subprocess

import pytest

from harness import tools
from harness.names import payloads
from harness.waiting import TIMEOUT_S

pytestmark = pytest.mark.long


@pytest.mark.parametrize("qos", [0, 1, 2])
def test_mosquitto_pub_and_sub(addresses: list[str], topic: str, version: int, qos: int) -> None:
    def command(tool: str, address: str, flags: str) -> list[str]:
        flags += f" -L mqtt://{address}/{topic} -q {qos} -V {'5' if version == 5 else '311'}"
        return [str(tools.mosquitto() / f"bin/mosquitto_{tool}"), *flags.split()]

    subprocess.run(command("pub", addresses[0], "-r -m retained"), check=True, timeout=TIMEOUT_S)
    with subprocess.Popen(command("sub", addresses[-1], f"-C 101 -W {TIMEOUT_S}"), stdout=subprocess.PIPE) as subscriber:
        assert subscriber.stdout and subscriber.stdout.readline() == b"retained\n"
        subprocess.run(command("pub", addresses[0], "-l"), input=b"\n".join([*payloads(100), b""]), check=True, timeout=TIMEOUT_S)
        assert (subscriber.stdout.read().split(), subscriber.wait()) == (payloads(100), 0)
