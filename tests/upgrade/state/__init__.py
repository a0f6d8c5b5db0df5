"""The state that each feature stores in a fixture. Every module has three functions, which run in this order:

- `write(server, name)` runs on the release. It creates resources whose names start with `name`, and may return JSON.
- `after_upgrade(server, name, saved)` gets that JSON, reads the state back and adds to it. No delayed message is due yet.
- `after_restart(server, name, saved)` checks the old state and the additions. All delayed messages are due.

These are optional, and have the same arguments as `after_upgrade`:

- `before_kill` runs on the release, after all other writes. It leaves state that would not last until the kill otherwise.
- `with_authentication` runs last, on a server that requires it.
- `after_restore` replaces `after_upgrade` for state that a backup changes.
- `after_rebuild` runs on a server that has only the buckets of the fixture.
"""

from collections.abc import Iterable
from types import ModuleType
from typing import Any

from ..deployment import Deployment
from . import (
    access,
    amqp,
    amqp_extensions,
    amqp_sections,
    attempts,
    backups,
    bulk_files,
    catalog,
    client_quotas,
    compaction,
    deduplication,
    delays,
    deletions,
    filters,
    functions,
    history,
    kafka,
    kafka_groups,
    kafka_replicas,
    log_start,
    mirror,
    moved_entries,
    mqtt,
    mqtt_extensions,
    mqtt_parking,
    mqtt_routing,
    nsq,
    object_class,
    placement,
    pulsar_groups,
    registry,
    remoting,
    replication,
    resumed,
    rocketmq,
    secrets,
    selectors,
    set_aside,
    share_groups,
    stores,
    transactions,
)

# The feature, its `name`, and the result of `write`.
State = tuple[str, str, Any]


def by_name(*modules: ModuleType) -> dict[str, ModuleType]:
    return {module.__name__.rpartition(".")[2]: module for module in modules}


# Written before the clean stop, and again before the kill.
IN_BOTH_RUNS = by_name(catalog, compaction, deduplication, delays, filters, transactions, kafka, mqtt, amqp, nsq, rocketmq)
IN_BOTH_RUNS |= by_name(bulk_files, object_class)
# Written only before the kill, which halves their test time. `moved_entries` comes first because it flushes the journal,
# `resumed` next because it kills the broker, and the next two because their state needs a minute.
IN_LAST_RUN = by_name(moved_entries)
IN_LAST_RUN |= by_name(resumed, mqtt_parking, log_start, access, amqp_extensions, attempts, backups, client_quotas, history)
IN_LAST_RUN |= by_name(kafka_groups, mirror, mqtt_extensions, placement, registry, remoting, replication, selectors, set_aside)
IN_LAST_RUN |= by_name(share_groups, stores, amqp_sections, functions, kafka_replicas, mqtt_routing, pulsar_groups, secrets)
IN_LAST_RUN |= by_name(deletions)
FEATURES = IN_BOTH_RUNS | IN_LAST_RUN
# The features that are checked after a restore. A backup leaves out the others, or has only their messages.
RESTORED = by_name(catalog, compaction, deduplication, delays, filters, transactions, kafka, mqtt, amqp, nsq, rocketmq)
RESTORED |= by_name(access, amqp_extensions, attempts, client_quotas, registry, remoting, selectors, share_groups)
RESTORED |= by_name(amqp_sections, functions, moved_entries, mqtt_routing, secrets)


def having(function: str, states: Iterable[State]) -> list[State]:
    return [state for state in states if hasattr(FEATURES[state[0]], function)]


def call_each(function: str, server: Deployment, states: Iterable[State]) -> None:
    for feature, name, saved in states:
        getattr(FEATURES[feature], function)(server, name, saved)
