"""A filter and a JMS selector, each stored with a subscription. The selector of a single consumer is not stored."""

from .. import traffic

# The properties of each subscription. `traffic.publish` numbers the messages of one call.
SUBSCRIPTIONS = {"filter": {"geminga.filter": "number > 0"}, "selector": {"jms.selector": "number = '1'"}}


def publish(server, topic, match):
    with traffic.connect(server.url) as client:
        traffic.publish(client, f"public/default/{topic}", ["rejected", match])


def check(server, topic, matches):
    publish(server, topic, matches[-1])
    for subscription in SUBSCRIPTIONS:
        assert traffic.pending(server, topic, subscription, matches[-1]) == matches


def write(server, name):
    traffic.create_topic(server, name, *SUBSCRIPTIONS)
    for subscription, properties in SUBSCRIPTIONS.items():
        server.rest("PUT", f"{traffic.TOPICS}/{name}/subscription/{subscription}/properties", properties)
    publish(server, name, "old")


def after_upgrade(server, name, saved):
    check(server, name, ["old", "new"])


def after_restart(server, name, saved):
    check(server, name, ["old", "new", "last"])
