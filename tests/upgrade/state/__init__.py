"""The state that each feature stores in a fixture. Every module has three functions, which run in this order:

- `write(server, name)` runs on the release. It creates resources whose names start with `name`, and may return JSON.
- `after_upgrade(server, name, saved)` gets that JSON, reads the state back and adds to it. No delayed message is due yet.
- `after_restart(server, name, saved)` checks the old state and the additions. All delayed messages are due.
"""

from . import amqp, catalog, compaction, deduplication, delays, filters, kafka, mqtt, nsq, rocketmq, transactions

FEATURES = {
    module.__name__.rpartition(".")[2]: module
    for module in (catalog, compaction, deduplication, delays, filters, transactions, kafka, mqtt, amqp, nsq, rocketmq)
}
