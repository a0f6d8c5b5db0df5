//! The JSON bodies of the transaction routes, with Pulsar's field names.

use geminga_api::transactions::{TransactionInBufferStats, TransactionInPendingAckStats};
use geminga_api::{InternalStats, LedgerStats};
use geminga_broker_rules::transaction::{AckStatus, BufferStats, CoordinatorStats};
use geminga_common::ids::LedgerId;
use geminga_common::names::{SubscriptionName, TopicName};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The only state that is ever reported, because a request waits until its topic is loaded.
pub(super) const READY: &str = "Ready";

macro_rules! bodies {
    ($($name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        #[derive(Serialize, JsonSchema)]
        #[serde(rename_all = "camelCase")]
        pub(super) struct $name {
            $($(#[$doc])* pub(super) $field: $type,)*
        }
    )*};
}

bodies! {
    TransactionCoordinatorInfo { id: u32, broker_service_url: String, }
    TransactionCoordinatorStats {
        state: &'static str,
        least_sig_bits: u64,
        low_water_mark: u64,
        ongoing_txn_size: u64,
        recover_start_time: u64,
        recover_end_time: u64,
    }
    TransactionBufferStats {
        state: &'static str,
        max_read_position: String,
        /// For each coordinator with an open transaction here, the number before the lowest one.
        low_water_marks: Option<BTreeMap<u64, u64>>,
        ongoing_txn_size: u64,
        /// Since the topic was loaded.
        total_aborted_transactions: u64,
    }
    TransactionPendingAckStats {
        state: &'static str,
        low_water_marks: Option<BTreeMap<u64, u64>>,
        ongoing_txn_size: u64,
    }
    PositionInPendingAckStats { state: AckStatus, }
    TransactionLogStats { managed_ledger_name: String, managed_ledger_internal_stats: InternalStats, }
    TransactionCoordinatorInternalStats { transaction_log_stats: TransactionLogStats, }
    TransactionPendingAckInternalStats { pending_ack_log_stats: TransactionLogStats, }
    TransactionBufferInternalStats {
        snapshot_type: &'static str,
        single_snapshot_system_topic_internal_stats: TransactionLogStats,
    }
}

impl From<CoordinatorStats> for TransactionCoordinatorStats {
    fn from(stats: CoordinatorStats) -> Self {
        Self {
            state: READY,
            least_sig_bits: stats.last_number,
            low_water_mark: stats.low_water_mark,
            ongoing_txn_size: stats.active,
            recover_start_time: stats.loaded_ms,
            recover_end_time: stats.loaded_ms,
        }
    }
}

/// `stats` must describe just one transaction.
pub(super) fn in_buffer(stats: &BufferStats) -> TransactionInBufferStats {
    TransactionInBufferStats {
        aborted: stats.is_aborted,
        start_position: stats.open.first().and_then(|it| it.first).map(|at| at.to_string()),
    }
}

/// `stats` must describe just one transaction.
pub(super) fn in_pending_acks(stats: &BufferStats, name: &SubscriptionName) -> TransactionInPendingAckStats {
    let position = stats.acks.get(name).and_then(|acks| acks.first()?.1);
    TransactionInPendingAckStats { cumulative_ack_position: position.map(|at| at.to_string()) }
}

/// Describes the cursor log of a topic's bundle in the form of a managed ledger.
pub(super) fn log_stats(topic: &TopicName, ledgers: &[(LedgerId, u64, u64)]) -> TransactionLogStats {
    let describe = |&(id, entries, size): &(LedgerId, u64, u64)| LedgerStats {
        ledger_id: id.0,
        entries,
        size,
        ..Default::default()
    };
    let last = ledgers.last();
    let stats = InternalStats {
        number_of_entries: ledgers.iter().map(|(_, entries, _)| entries).sum(),
        total_size: ledgers.iter().map(|(.., size)| size).sum(),
        current_ledger_entries: last.map_or(0, |(_, entries, _)| *entries),
        current_ledger_size: last.map_or(0, |(.., size)| *size),
        last_confirmed_entry: last
            .map_or("-1:-1".to_owned(), |(id, entries, _)| format!("{id}:{}", *entries as i64 - 1)),
        ledgers: ledgers.iter().map(describe).collect(),
        ..Default::default()
    };
    TransactionLogStats {
        managed_ledger_name: format!("cursor log of {topic}"),
        managed_ledger_internal_stats: stats,
    }
}
