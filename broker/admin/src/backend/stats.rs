//! Converts topic snapshots to Pulsar's stats. Rates are averages over the last 30 to 60 seconds.

use crate::maps::CollectMap as _;
use crate::stats::{TopicMetrics, TopicStats};
use geminga_api::stats::{CompactionStats, ConsumerStats, DrainingHash, PublisherStats, SubscriptionStats};
use geminga_api::{CompactedLedger, CursorStats, InternalStats, LedgerStats};
use geminga_broker_catalog::clusters::is_replicator;
use geminga_broker_dispatch::SubscriptionType;
use geminga_broker_gateway::session::Admin;
use geminga_broker_rules::iso_time::{iso_java, iso_utc};
use geminga_broker_topic::AccessMode;
use geminga_broker_topic::snapshot::{
    ConsumerSnapshot, PublisherSnapshot, ReadState, Snapshot, SubscriptionSnapshot,
};

fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

/// Converts a topic's snapshot to Pulsar's topic stats.
pub(super) fn topic_stats(broker: &Admin, topic: &Snapshot) -> TopicStats {
    let now = broker.clock().wall_ms();
    let subscriptions: Vec<_> = topic.user_subscriptions().collect();
    let publishers = topic.publishing.publishers.iter().filter(|it| !is_replicator(&it.name));
    let [msg_rate_in, msg_throughput_in] = topic.publishing.rates;
    let backlog_size =
        topic.subscriptions.iter().filter(|sub| sub.durable).map(|sub| sub.backlog_bytes).max().unwrap_or(0);
    let oldest = topic.oldest_backlog.as_ref();
    let age = |ms: u64| now.saturating_sub(ms) / 1000;
    let limit = |limit: Option<u64>| limit.map_or(-1, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
    TopicStats {
        msg_rate_in,
        msg_throughput_in,
        msg_rate_out: topic.rates_out[0],
        msg_throughput_out: topic.rates_out[1],
        msg_drop_rate: subscriptions.iter().filter_map(|sub| sub.drop_rate).reduce(|a, b| a + b),
        bytes_in_counter: topic.publishing.bytes_in,
        msg_in_counter: topic.publishing.messages_in,
        bytes_out_counter: topic.bytes_out,
        msg_out_counter: topic.messages_out,
        average_msg_size: ratio(msg_throughput_in, msg_rate_in),
        msg_chunk_published: topic.publishing.chunked,
        storage_size: topic.ledger.bytes,
        offloaded_storage_size: topic.ledger.offloaded_bytes,
        last_offload_ledger_id: topic.offload.last_ledger.map_or(0, |ledger| ledger.0),
        last_offload_success_time_stamp: topic.offload.last_success_ms,
        last_offload_failure_time_stamp: topic.offload.last_failure_ms,
        backlog_size,
        backlog_quota_limit_size: limit(topic.quota.size_limit),
        backlog_quota_limit_time: limit(topic.quota.age_limit_ms.map(|ms| ms / 1000)),
        oldest_backlog_message_age_seconds: limit(oldest.map(|oldest| age(oldest.time.ms))),
        oldest_backlog_message_subscription_name: oldest.map(|oldest| oldest.subscription.to_string()),
        delayed_message_index_size_in_bytes: subscriptions.iter().map(|sub| sub.delay_index_bytes).sum(),
        publish_wait_reason: topic.publish_wait().map(str::to_owned),
        offload_wait_reason: topic.offload.wait.clone(),
        table: topic.table.as_ref().map(|it| geminga_api::tables::TableLag {
            lag_messages: it.lag.messages,
            lag_seconds: it.lag_ms / 1000,
            error: it.error.clone(),
        }),
        publish_rate_limited_times: topic.publishing.throttled_times,
        publishers: publishers.map(publisher).collect(),
        replication: super::replication_stats::by_cluster(topic),
        waiting_publishers: topic.publishing.waiting_producers as u32,
        subscriptions: subscriptions.iter().map(|it| (it.name.to_string(), subscription(it))).collect_map(),
        deduplication_status: Some(
            if topic.publishing.deduplicates { "Enabled" } else { "Disabled" }.to_owned(),
        ),
        compaction: CompactionStats {
            last_compaction_removed_event_count: topic.compaction.removed,
            last_compaction_succeed_timestamp: topic.compaction.succeeded_ms,
            last_compaction_failed_timestamp: topic.compaction.failed_ms,
            last_compaction_duration_time_in_mills: topic.compaction.duration_ms,
        },
        topic_epoch: topic.publishing.topic_epoch,
        ongoing_txn_count: topic.transactions.open,
        committed_txn_count: topic.transactions.committed,
        aborted_txn_count: topic.transactions.aborted,
        non_contiguous_deleted_messages_ranges: topic.subscriptions.iter().map(|sub| sub.hole_ranges).sum(),
        non_contiguous_deleted_messages_ranges_serialized_size: topic
            .subscriptions
            .iter()
            .map(|sub| sub.hole_bytes)
            .sum(),
        owner_broker: Some(geminga_broker_cluster::authority(&broker.cluster().addresses().http).to_owned()),
        topic_creation_time_stamp: topic.created_ms,
        last_publish_time_stamp: topic.publishing.last_publish_ms,
        metrics: TopicMetrics {
            offload: topic.ledger.offload,
            offload_releases_waiting: topic.offload.releases_waiting,
            storage_rates: topic.storage_rates.clone(),
            coordinator: topic.coordinator,
        },
        ..TopicStats::unused()
    }
}

fn publisher(p: &PublisherSnapshot) -> PublisherStats {
    let [msg_rate_in, msg_throughput_in, chunked_message_rate] = p.rates;
    PublisherStats {
        access_mode: match p.mode {
            AccessMode::Shared => "Shared",
            AccessMode::Exclusive => "Exclusive",
            AccessMode::WaitForExclusive => "WaitForExclusive",
            AccessMode::ExclusiveWithFencing => "ExclusiveWithFencing",
        }
        .to_owned(),
        msg_rate_in,
        msg_throughput_in,
        average_msg_size: ratio(msg_throughput_in, msg_rate_in),
        chunked_message_rate,
        producer_id: p.id,
        supports_partial_producer: p.supports_partial_producer,
        producer_name: p.name.clone(),
        address: p.address.clone(),
        connected_since: iso_utc(p.connected_ms),
        client_version: Some(p.client_version.clone()),
        metadata: p.metadata.clone(),
    }
}

fn subscription(sub: &SubscriptionSnapshot) -> SubscriptionStats {
    let d = &sub.dispatcher;
    let events = sub.throttle_events;
    let [msg_rate_out, msg_throughput_out, msg_rate_redeliver, message_ack_rate, msg_rate_expired] =
        sub.rates;
    let key_shared = sub.mode.filter(|mode| mode.kind == SubscriptionType::KeyShared);
    SubscriptionStats {
        msg_rate_out,
        msg_throughput_out,
        bytes_out_counter: sub.bytes_out,
        msg_out_counter: sub.messages_out,
        msg_rate_redeliver,
        message_ack_rate,
        msg_rate_expired,
        msg_drop_rate: sub.drop_rate,
        msg_backlog: sub.backlog,
        backlog_size: sub.backlog_bytes as i64,
        chunked_message_rate: sub.chunk_rate,
        msg_backlog_no_delayed: sub.backlog.saturating_sub(sub.delayed),
        blocked_subscription_on_unacked_msgs: d.blocked_on_unacked,
        msg_delayed: sub.delayed,
        filter_processed_msg_count: sub.filtered.iter().sum(),
        filter_accepted_msg_count: sub.filtered[0],
        filter_rejected_msg_count: sub.filtered[1],
        delayed_message_index_size_in_bytes: sub.delay_index_bytes,
        // Without consumers, entries that await redelivery count only as backlog, as in Pulsar.
        msg_in_replay: if sub.consumers.is_empty() { 0 } else { d.replay_entries },
        unacked_messages: d.unacked_messages,
        subscription_type: sub.mode.map_or_else(|| "None".to_owned(), |mode| mode.kind.to_string()),
        key_shared_mode: key_shared.map(|mode| if mode.sticky { "STICKY" } else { "AUTO_SPLIT" }.to_owned()),
        allow_out_of_order_delivery: key_shared.is_some_and(|mode| mode.out_of_order),
        active_consumer_name: sub.active_consumer.clone(),
        msg_expired: sub.expired_recently,
        total_msg_expired: sub.expired,
        lost_entries: (sub.lost > 0).then_some(sub.lost),
        last_expire_timestamp: sub.last_expired_ms,
        last_consumed_flow_timestamp: sub.last_flow_ms,
        last_consumed_timestamp: sub.last_consumed_ms,
        last_acked_timestamp: sub.last_acked_ms,
        last_mark_delete_advanced_timestamp: sub.last_floor_ms,
        consumers: sub.consumers.iter().map(|c| consumer(c, sub)).collect(),
        is_durable: sub.durable,
        durable: sub.durable,
        is_replicated: sub.replicated,
        replicated: sub.replicated,
        draining_hashes_count: d.draining.len() as u64,
        draining_hashes_cleared_total: d.draining_cleared_total,
        draining_hashes_unacked_messages: d.draining.iter().map(|h| u64::from(h.unacked_entries)).sum(),
        non_contiguous_deleted_messages_ranges: sub.hole_ranges,
        non_contiguous_deleted_messages_ranges_serialized_size: sub.hole_bytes,
        subscription_properties: sub.properties.clone(),
        wait_reason: sub.wait.clone(),
        dispatch_throttled_by: sub.throttled_by.map(|scope| scope.dispatch_limit().to_owned()),
        dispatch_throttled_msg_events_by_subscription_limit: events.subscription[0],
        dispatch_throttled_bytes_events_by_subscription_limit: events.subscription[1],
        dispatch_throttled_msg_events_by_topic_limit: events.topic[0],
        dispatch_throttled_bytes_events_by_topic_limit: events.topic[1],
        dispatch_throttled_msg_events_by_broker_limit: events.shared[0],
        dispatch_throttled_bytes_events_by_broker_limit: events.shared[1],
        ..SubscriptionStats::default()
    }
}

fn consumer(c: &ConsumerSnapshot, sub: &SubscriptionSnapshot) -> ConsumerStats {
    let stats = ConsumerStats {
        consumer_name: c.name.clone(),
        address: c.address.clone(),
        connected_since: iso_utc(c.connected_ms),
        client_version: Some(c.client_version.clone()),
        last_acked_timestamp: c.last_acked_ms,
        last_consumed_timestamp: c.last_consumed_ms,
        last_consumed_flow_timestamp: c.last_flow_ms,
        last_acked_time: iso_java(c.last_acked_ms as i64),
        last_consumed_time: iso_java(c.last_consumed_ms as i64),
        first_messages_sent_timestamp: c.first_consumed_ms,
        first_consumed_flow_timestamp: c.first_flow_ms,
        chunked_message_rate: c.chunk_rate,
        metadata: c.metadata.clone(),
        ..ConsumerStats::default()
    };
    let [msg_rate_out, msg_throughput_out, msg_rate_redeliver, message_ack_rate, _] = c.rates;
    let Some(d) = sub.dispatcher.consumers.iter().find(|d| d.key == c.key) else { return stats };
    let draining: Vec<DrainingHash> = (sub.dispatcher.draining.iter().filter(|hash| hash.holder == c.key))
        .map(|h| DrainingHash {
            hash: h.hash,
            unack_msgs: h.unacked_entries,
            blocked_attempts: h.blocked_attempts,
        })
        .collect();
    let key_shared = sub.mode.is_some_and(|mode| mode.kind == SubscriptionType::KeyShared);
    ConsumerStats {
        draining_hashes_count: draining.len() as u64,
        draining_hashes_cleared_total: c.drained_hashes,
        draining_hashes_unacked_messages: draining.iter().map(|hash| u64::from(hash.unack_msgs)).sum(),
        draining_hashes: key_shared.then_some(draining),
        msg_rate_out,
        msg_throughput_out,
        bytes_out_counter: d.sent_bytes,
        msg_out_counter: d.sent_messages,
        msg_rate_redeliver,
        message_ack_rate,
        available_permits: d.permits,
        unacked_messages: d.unacked_messages,
        avg_messages_per_entry: ratio(d.sent_messages as f64, d.sent_entries as f64).round() as u64,
        blocked_consumer_on_unacked_msgs: d.blocked_on_unacked,
        key_hash_ranges: d.hash_ranges.iter().map(|r| format!("[{}, {}]", r.start, r.end)).collect(),
        key_hash_range_arrays: d.hash_ranges.iter().map(|r| [u32::from(r.start), u32::from(r.end)]).collect(),
        ..stats
    }
}

/// Converts a topic's snapshot to Pulsar's internal stats, which list its ledgers and cursors.
pub(super) fn internal_stats(topic: &Snapshot) -> InternalStats {
    let ledger = &topic.ledger;
    InternalStats {
        entries_added_counter: topic.publishing.entries_in,
        number_of_entries: ledger.entries,
        total_size: ledger.bytes,
        current_ledger_entries: ledger.current_ledger_entries,
        current_ledger_size: ledger.current_ledger_bytes,
        last_ledger_created_timestamp: (ledger.last_ledger_created_ms > 0)
            .then(|| iso_utc(ledger.last_ledger_created_ms)),
        last_ledger_creation_failure_timestamp: (ledger.last_ledger_creation_failure_ms > 0)
            .then(|| iso_utc(ledger.last_ledger_creation_failure_ms)),
        compacted_ledger: topic.compaction.view.map_or_else(
            CompactedLedger::default,
            |(ledger, entries, bytes)| CompactedLedger {
                ledger_id: ledger.0 as i64,
                entries: entries as i64,
                size: bytes as i64,
                ..Default::default()
            },
        ),
        waiting_cursors_count: topic.subscriptions.iter().filter(|sub| sub.read == ReadState::Waiting).count()
            as u64,
        pending_add_entries_count: ledger.pending_appends as u64,
        last_confirmed_entry: ledger.last_confirmed.map_or_else(|| "-1:-1".to_owned(), |p| p.to_string()),
        state: ledger.state.to_owned(),
        ledgers: ledger
            .ledgers
            .iter()
            .map(|l| LedgerStats {
                ledger_id: l.id.0,
                entries: l.entries,
                size: l.bytes,
                under_replicated: l.under_replicated,
                offloaded: l.offloaded,
                ..LedgerStats::default()
            })
            .collect(),
        cursors: topic
            .subscriptions
            .iter()
            .filter(|sub| sub.durable)
            .map(|sub| (sub.name.to_string(), cursor(sub, ledger.entries_added)))
            .collect_map(),
        properties: topic.properties.clone(),
        ..InternalStats::default()
    }
}

fn cursor(sub: &SubscriptionSnapshot, entries_added: u64) -> CursorStats {
    let (ledger, entry) = sub.mark_delete;
    CursorStats {
        mark_delete_position: format!("{ledger}:{entry}"),
        // A dispatcher that has not read yet may be positioned before the topic's first ledger.
        read_position: sub.dispatcher.read_position.max(sub.floor).to_string(),
        waiting_read_op: sub.read == ReadState::Waiting,
        pending_read_ops: u64::from(matches!(sub.read, ReadState::Forward | ReadState::Replay)),
        subscription_have_pending_read: matches!(sub.read, ReadState::Forward | ReadState::Waiting),
        subscription_have_pending_replay_read: sub.read == ReadState::Replay,
        messages_consumed_counter: entries_added as i64 - sub.backlog as i64,
        individually_deleted_messages: sub.holes.clone(),
        active: !sub.consumers.is_empty(),
        total_non_contiguous_deleted_messages_range: sub.hole_ranges,
        // Add 1, because Pulsar's count includes the entry at the read position.
        number_of_entries_since_first_not_acked_message: sub.read_ahead + 1,
        ..CursorStats::default()
    }
}
