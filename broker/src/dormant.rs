//! Applies policies to topics that are not loaded.
//!
//! Retention, TTL, backlog quotas and offloading are the work of a topic's task, which an unloaded topic does not have. This
//! scan reads topic records and stored cursors, and loads each topic that has such work due.

use crate::broker::Broker;
use crate::managed_ledger::record;
use crate::managed_ledger::state::Segment;
use crate::namespace::ownership::orphans;
use crate::topic::TopicError;
use crate::topic::lifecycle::Rules;
use futures::StreamExt as _;
use geminga_common::ids::{Position, TopicId};
use geminga_common::metadata::session::Standing;
use geminga_common::metadata::{MetaError, Record};
use geminga_common::names::TopicName;
use std::sync::Arc;
use std::time::Duration;

/// The time between two scans.
const EVERY: Duration = Duration::from_secs(300);
/// The shortest time between two scans when policies change, topics unload or a scan fails. A scan reads every topic record.
const SOONEST: Duration = Duration::from_secs(60);
/// The time before the first scan. Clients that reconnect load most topics by then.
const FIRST: Duration = Duration::from_secs(20);
/// Topics that are opened at a time.
const AT_ONCE: usize = 4;

/// Scans until the broker drains.
pub(crate) async fn look_after(broker: Arc<Broker>) {
    let (mut changes, stop) = (broker.namespaces.changes(), broker.draining.clone());
    let mut last = tokio::time::Instant::now();
    let mut next = last + FIRST;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
                next = next.min(last + SOONEST);
            }
            () = broker.unloaded_with_timer.notified() => next = next.min(last + SOONEST),
            () = tokio::time::sleep_until(next) => {
                let scanned = tokio::select! {
                    scanned = broker.wake_dormant() => scanned,
                    () = stop.cancelled() => return,
                };
                last = tokio::time::Instant::now();
                next = last + EVERY;
                if let Err(error) = scanned {
                    tracing::debug!(%error, "cannot scan unloaded topics");
                    next = last + SOONEST;
                }
            }
        }
    }
}

/// An unloaded topic that may have work due, depending on where its subscriptions are.
struct Candidate {
    name: TopicName,
    topic: TopicId,
    /// Offloading has work, whatever the subscriptions need.
    offloads: bool,
    /// Retention allows deleting the first ledger, which ends here, once all subscriptions are past it.
    trimmable: Option<Position>,
    /// TTL or a quota drops the backlog of a subscription that is not past this entry.
    expiring: Option<Position>,
}

impl Broker {
    /// Loads the topics that have work due.
    pub(crate) async fn wake_dormant(self: &Arc<Self>) -> Result<(), MetaError> {
        if self.ownership.standing() != Standing::Held {
            return Ok(());
        }
        for charge in orphans::in_charge_of(&*self.metadata, &self.keys, &self.member().id).await? {
            let pick = |record: &Record| self.candidate(record);
            let topics = orphans::topics_of(&*self.metadata, &self.keys, &charge.bundle, pick).await?;
            let open = |found: Candidate| async move {
                if let Err(error) = self.wake(&found).await {
                    tracing::debug!(topic = %found.name, %error, "cannot load a topic to apply its policies");
                }
            };
            futures::stream::iter(topics).for_each_concurrent(AT_ONCE, open).await;
        }
        Ok(())
    }

    async fn wake(self: &Arc<Self>, found: &Candidate) -> Result<(), TopicError> {
        if !found.offloads {
            let cursors = self.cursor_log_under(&self.grant(&found.name).await?).await?;
            let stored =
                cursors.subscriptions(found.topic).await.map_err(|error| TopicError::storage(&error))?;
            let is_needed = |entry: Position| stored.iter().any(|(_, _, image)| image.acked.floor <= entry);
            if found.trimmable.is_none_or(is_needed) && !found.expiring.is_some_and(is_needed) {
                return Ok(());
            }
        }
        self.open(&found.name, false).await.map(drop)
    }

    fn candidate(&self, stored: &Record) -> Option<Candidate> {
        let name = self.keys.topic_of_key(&stored.key).filter(|name| self.topic_if_loaded(name).is_none())?;
        let (state, _) = record::decode(&stored.value).ok()?;
        let (now_ms, first) = (self.clock.wall_ms(), state.segments().first()?);
        let rules = self.lifecycle_rules(&name);
        let offloads = self.tier.is_some() && self.offload_rules(&name).has_due(state.segments(), now_ms);
        let trimmable = (state.trim_choice(None, rules.retention, now_ms, 1) > 0).then(|| last_entry(first));
        // A topic that expires before the next scan is loaded now, so that its own timer acts on time.
        let expiring = last_expiring(&rules, state.segments(), now_ms + EVERY.as_millis() as u64);
        let candidate = Candidate { name, topic: state.topic_id, offloads, trimmable, expiring };
        (offloads || trimmable.is_some() || expiring.is_some()).then_some(candidate)
    }
}

fn last_entry(ledger: &Segment) -> Position {
    Position::new(ledger.id(), ledger.last())
}

/// The end of the last ledger that holds an entry which TTL or an evicting quota drops by `by_ms`.
fn last_expiring(rules: &Rules, ledgers: &[Segment], by_ms: u64) -> Option<Position> {
    let (max_age_ms, max_bytes) = (rules.expire_after_ms(), rules.evict_above_bytes());
    let mut bytes = 0;
    let expires = |ledger: &&Segment| {
        bytes += ledger.bytes();
        max_age_ms.is_some_and(|age| ledger.first_publish_ms.saturating_add(age) <= by_ms)
            || max_bytes.is_some_and(|limit| bytes > limit)
    };
    ledgers.iter().rev().find(expires).map(last_entry)
}
