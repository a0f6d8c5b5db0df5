"""Publishes one event for each order that a database has committed, although the relay is interrupted."""

import argparse
import sqlite3
import sys
import urllib.request
import uuid
from contextlib import closing, suppress

import pulsar

TABLES = """
CREATE TABLE orders (item, quantity CHECK (quantity > 0));
CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event);
"""


def place_order(database: sqlite3.Connection, item: str, quantity: int) -> None:
    with database:  # One transaction stores the event and the order.
        database.execute("INSERT INTO outbox (event) VALUES (?)", (f"{quantity} {item}",))
        database.execute("INSERT INTO orders VALUES (?, ?)", (item, quantity))


def relay(client: pulsar.Client, topic: str, database: sqlite3.Connection) -> None:
    with closing(client.create_producer(topic, producer_name="outbox", send_timeout_millis=0)) as producer:
        for row, event in database.execute("SELECT id, event FROM outbox ORDER BY id").fetchall():
            producer.send(event.encode(), sequence_id=row)
            with database:
                database.execute("DELETE FROM outbox WHERE id = ?", (row,))


def main(client: pulsar.Client, http: str) -> None:
    topic = f"order-events-{uuid.uuid4().hex[:8]}"
    consumer = client.subscribe(topic, "shipping")
    policy = f"{http}/admin/v2/persistent/public/default/{topic}/deduplicationEnabled"
    urllib.request.urlopen(urllib.request.Request(policy, b"true", {"Content-Type": "application/json"}), timeout=60).close()
    database = sqlite3.connect(":memory:")
    database.executescript(TABLES)
    for item, quantity in ("apples", 2), ("pears", 0), ("plums", 5):
        with suppress(sqlite3.IntegrityError):
            place_order(database, item, quantity)

    database.execute("PRAGMA query_only = on")  # The relay sends the first event, and then fails to delete it.
    with suppress(sqlite3.OperationalError):
        relay(client, topic, database)
    database.execute("PRAGMA query_only = off")
    relay(client, topic, database)

    events = [consumer.receive(timeout_millis=60_000).data().decode() for _ in range(2)]
    print(f"2 orders committed, 1 rolled back; received {events}")
    if events != ["2 apples", "5 plums"]:
        sys.exit("wrong: expected one event for each committed order")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", nargs="?", default="pulsar://127.0.0.1:6650")
    parser.add_argument("http", nargs="?", default="http://127.0.0.1:8080")
    arguments = parser.parse_args()
    with closing(pulsar.Client(arguments.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))) as client:
        main(client, arguments.http)
