"""Mosquitto's command-line clients, and its bridge."""

import subprocess
from pathlib import Path

import pytest

from benchmarks import mosquitto
from harness import tools
from harness.names import payloads
from harness.waiting import TIMEOUT_S, wait_until

from .clients import Mqtt

pytestmark = pytest.mark.full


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


def test_a_default_bridge_forwards_each_message_once(addresses: list[str], mqtt: Mqtt, topic: str, tmp_path: Path) -> None:
    remote, settings = mqtt.client(), f"connection {topic}\naddress {addresses[0]}\ntopic {topic} both 1\n"
    remote.publish(topic, b"ready", retain=True)
    with mosquitto.standalone(tmp_path, more_settings=settings) as service, Mqtt(service.address) as edge:
        local = edge.client().subscribe(topic)
        assert local.receive(1) == remote.subscribe(topic).receive(1) == [b"ready"]
        for sender, payload in zip((local, remote, local, remote), payloads(4), strict=True):
            sender.publish(topic, payload)
            assert local.receive(1) == remote.receive(1) == [payload]


@pytest.mark.parametrize("protocol", ["mqttv311", "mqttv50"])
def test_a_bridge_reports_its_state(addresses: list[str], mqtt: Mqtt, topic: str, tmp_path: Path, protocol: str) -> None:
    settings = f"connection {topic}\naddress {addresses[0]}\ntopic {topic} out\n"
    settings += f"remote_clientid {topic}\nbridge_protocol_version {protocol}\n"
    state = f"$SYS/broker/connection/{topic}/state"
    watcher = mqtt.client().subscribe(state)
    with mosquitto.standalone(tmp_path, more_settings=settings):
        assert watcher.receive(1) == [b"1"]
    # The bridge was killed, so this is its will.
    assert watcher.receive(1) == [b"0"]
    wait_until(lambda: mqtt.client().subscribe(state).receive(1) == [b"0"], "the will is retained")
