//! Collects the state of one topic that the rules read.

use super::kafka_window;
use crate::api::ApiError;
use crate::backend::{Backend, make_exact};
use crate::concurrent::join_all;
use crate::human;
use geminga_api::{Finding, Severity};
use geminga_bookie_client::ledgers::StorageClass;
use geminga_broker_catalog::{TableRecord, TableRecords};
use geminga_broker_topic::AdminRequest;
use geminga_broker_topic::snapshot::{RulesSnapshot, Snapshot, SubscriptionSnapshot};
use geminga_broker_wal::Stats as WalStats;
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Storage counts as stalled if it confirms none of the waiting writes within this time.
pub(super) const STALL_TIME: Duration = Duration::from_secs(1);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, the age of a backlog is left out.
const AGE_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The most subscriptions whose oldest entry is read.
const AGE_READS_MAX: usize = 100;

pub(super) struct Facts {
    pub(super) name: TopicName,
    pub(super) topic: Snapshot,
    pub(super) rules: RulesSnapshot,
    pub(super) now_ms: u64,
    pub(super) is_storage_stalled: bool,
    /// The state of the broker's write-ahead log, if the topic has the storage class `object`.
    pub(super) wal: Option<WalStats>,
    /// The size of a batch, if Kafka producers are limited by their requests in flight.
    pub(super) limited_batch_bytes: Option<u64>,
    pub(super) table: Option<Arc<TableRecord>>,
    /// The time of each subscription's oldest unacknowledged entry, if it could be read.
    oldest_ms: HashMap<SubscriptionName, u64>,
}

pub(super) fn finding(cause: &str, severity: Severity, text: String, command: Option<String>) -> Finding {
    Finding { cause: cause.to_owned(), severity, topic: None, subscription: None, text, command }
}

impl Facts {
    pub(super) async fn collect(
        backend: &Backend,
        name: &TopicName,
        only: Option<&SubscriptionName>,
    ) -> Result<Self, ApiError> {
        let mut topic = backend.snapshot_of(name).await?;
        make_exact(backend, name, &mut topic).await;
        let rules: RulesSnapshot = backend.request(name, None, AdminRequest::Rules).await?;
        let limited_batch_bytes = match rules.storage_class {
            StorageClass::Object => Box::pin(kafka_window::limited_batch_bytes(backend, name, &topic)).await,
            StorageClass::Bookkeeper => None,
        };
        let mut facts = Self {
            limited_batch_bytes,
            table: TableRecords(backend.0.namespaces()).get(name),
            name: name.clone(),
            now_ms: backend.0.clock().wall_ms(),
            is_storage_stalled: is_stalled(backend, name, &topic).await?,
            wal: backend.0.cluster().wal_stats().filter(|_| rules.storage_class == StorageClass::Object),
            rules,
            topic,
            oldest_ms: HashMap::new(),
        };
        if let Some(subscription) = only.filter(|_| facts.selected(only).next().is_none()) {
            return Err(ApiError::SubscriptionNotFound {
                topic: name.clone(),
                subscription: subscription.clone(),
            });
        }
        let behind = facts.selected(only).filter(|sub| sub.backlog > 0).take(AGE_READS_MAX);
        let reads: Vec<_> = behind
            .map(async |sub| {
                let read = timeout(AGE_READ_TIMEOUT, backend.entry(name, sub.floor)).await.ok()?.ok()??;
                Some((sub.name.clone(), read.entry.header.timestamp_ms))
            })
            .collect();
        let oldest_ms = join_all(reads).await.into_iter().flatten().collect();
        facts.oldest_ms = oldest_ms;
        Ok(facts)
    }

    pub(super) fn selected(
        &self,
        only: Option<&SubscriptionName>,
    ) -> impl Iterator<Item = &SubscriptionSnapshot> {
        self.topic.subscriptions.iter().filter(move |sub| only.is_none_or(|name| sub.name == *name))
    }

    /// The age of a subscription's oldest unacknowledged entry, in milliseconds.
    pub(super) fn backlog_age(&self, sub: &SubscriptionSnapshot) -> Option<u64> {
        self.oldest_ms.get(&sub.name).map(|ms| self.now_ms.saturating_sub(*ms))
    }

    /// The time since an event, for people.
    pub(super) fn since(&self, ms: u64) -> String {
        human::duration(self.now_ms.saturating_sub(ms))
    }

    /// A command with the topic's name and further arguments. Policies and subscriptions belong to the whole
    /// partitioned topic, so it names that.
    pub(super) fn command(&self, verb: &str, arguments: &str) -> Option<String> {
        let topic = human::shell_word(self.name.base().as_str());
        Some(format!("geminga {verb} {topic} {arguments}").trim_end().to_owned())
    }

    pub(super) fn set_policy(&self, name_and_value: &str) -> Option<String> {
        self.command("admin topics policies set", name_and_value)
    }

    pub(super) fn tenant_command(&self, verb: &str) -> Option<String> {
        Some(format!("geminga admin tenants {verb} {}", human::shell_word(self.name.tenant().as_str())))
    }
}

async fn is_stalled(backend: &Backend, name: &TopicName, first: &Snapshot) -> Result<bool, ApiError> {
    let deadline = Instant::now() + STALL_TIME;
    let mut is_waiting = first.ledger.pending_appends > 0;
    while is_waiting && Instant::now() < deadline {
        sleep(STALL_CHECK_INTERVAL).await;
        let now = backend.snapshot_of(name).await?.ledger;
        is_waiting = now.pending_appends > 0 && now.entries_added == first.ledger.entries_added;
    }
    Ok(is_waiting)
}
