"""Publishes the readings of three devices over MQTT, and reads them with a Kafka consumer group."""

import argparse
import json
import sys
import urllib.request
import uuid
from contextlib import closing

from confluent_kafka import Consumer
from paho.mqtt import client as mqtt
from paho.mqtt.enums import CallbackAPIVersion

DEVICES = ["pump", "boiler", "fan"]
READINGS = list(range(20, 70))
TIMEOUT_S = 60


def post(url: str, body: object) -> None:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    urllib.request.urlopen(request, timeout=TIMEOUT_S).close()


def report(host: str, port: int, site: str, device: str) -> None:
    client = mqtt.Client(CallbackAPIVersion.VERSION2, f"{site}-{device}")
    client.connect(host, port)
    client.loop_start()
    for celsius in READINGS:
        receipt = client.publish(f"{site}/{device}/temperature", json.dumps({"celsius": celsius}), qos=1)
        receipt.wait_for_publish(TIMEOUT_S)
        if not receipt.is_published():
            sys.exit(f"wrong: a reading of {device} was not acknowledged")
    client.disconnect()


def collect(kafka: str, site: str) -> dict[str, list[int]]:
    readings: dict[str, list[int]] = {f"{site}/{device}/temperature": [] for device in DEVICES}
    consumer = Consumer({"bootstrap.servers": kafka, "group.id": f"{site}-analytics", "auto.offset.reset": "earliest"})
    consumer.subscribe(["mqtt"])
    with closing(consumer):
        while any(len(values) < len(READINGS) for values in readings.values()):
            record = consumer.poll(TIMEOUT_S)
            if record is None or record.error():
                sys.exit("wrong: a reading did not arrive")
            name = (record.key() or b"").decode()
            if name in readings:
                readings[name].append(json.loads(record.value())["celsius"])
    return readings


def main(address: str, kafka: str, http: str) -> None:
    site, (host, port) = f"site-{uuid.uuid4().hex[:8]}", address.rsplit(":", 1)
    post(f"{http}/admin/v2/namespaces/public/default/retention", {"retentionTimeInMinutes": 24 * 60, "retentionSizeInMB": 1024})
    for device in DEVICES:
        report(host, int(port), site, device)
    for name, values in collect(kafka, site).items():
        if values != READINGS:
            sys.exit(f"wrong: {name} has other readings than the device sent")
        print(f"{name}: {len(values)} readings, in order")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mqtt", nargs="?", default="127.0.0.1:1883")
    parser.add_argument("kafka", nargs="?", default="127.0.0.1:9092")
    parser.add_argument("http", nargs="?", default="http://127.0.0.1:8080")
    arguments = parser.parse_args()
    main(arguments.mqtt, arguments.kafka, arguments.http)
