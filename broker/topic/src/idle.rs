//! Decides when an unused topic leaves memory.
//!
//! A topic is unloaded only while nobody holds a handle on it, so no request fails because of that. A request that
//! arrives during the unload waits, and loads the topic again.

use super::indexed::bounds;
use super::retention::Retention;
use super::state::TopicState;
use crate::unloaded_stats::Settled;
use geminga_broker_rules::Bounds;
use geminga_common::clock::Mono;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// How long a topic stays loaded if only maintenance has asked for it.
const VISIT: Duration = Duration::from_secs(30);

/// Shared by a topic's task and all its handles.
#[derive(Default)]
pub(crate) struct Usage {
    keep_until_ms: AtomicU64,
    is_released: AtomicBool,
}

impl Usage {
    pub(crate) fn keep_until(&self, until: Mono) {
        self.keep_until_ms.store(until.as_millis() as u64, SeqCst);
    }

    fn kept_until(&self) -> Mono {
        Duration::from_millis(self.keep_until_ms.load(SeqCst))
    }

    /// Whether the topic is being unloaded because it is idle.
    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(SeqCst)
    }

    pub(crate) fn release(&self) {
        self.is_released.store(true, SeqCst);
    }
}

pub(crate) struct IdleTimer {
    pub(crate) usage: Arc<Usage>,
    /// `None` while the topic has clients.
    check_at: Option<Mono>,
}

impl IdleTimer {
    pub(crate) fn new(topic: &TopicState) -> Self {
        Self {
            usage: Arc::default(),
            check_at: Some(topic.mono() + topic.context.config.idle_timeout().min(VISIT)),
        }
    }

    /// An open ledger has its own idle time, which may be longer.
    pub(crate) fn deadline(&self, topic: &TopicState) -> Option<Mono> {
        let may_unload = !topic.closing && !topic.log.has_open_ledger() && topic.name.is_persistent();
        self.check_at.filter(|_| may_unload).map(|at| at.max(self.usage.kept_until()))
    }

    /// Whether the topic should try to unload now. Call this in each turn.
    pub(crate) fn is_due(&mut self, topic: &TopicState, has_clients: bool, now: Mono) -> bool {
        let is_due = !has_clients && self.deadline(topic).is_some_and(|at| at <= now);
        if has_clients {
            self.check_at = None;
        } else if is_due || self.check_at.is_none() {
            self.check_at = Some(now + topic.context.config.idle_timeout());
        }
        is_due
    }
}

/// What the broker must remember of a topic that it unloads.
pub(crate) fn settled(topic: &mut TopicState, due_ms: Option<u64>) -> Settled {
    let Bounds { first, end, .. } = bounds::known(topic);
    let retention = Retention::hiding(topic).filter(|_| first < end);
    let oldest_ms =
        topic.log.ledger_start_ms(topic.log.first_position()).filter(|_| topic.compacted.is_none());
    let hides_from_ms = match retention {
        Some((rule, _)) if rule.size_bytes.is_none_or(|max| topic.log.stored_bytes() <= max) => {
            oldest_ms.unwrap_or(0).saturating_add(rule.time_ms.unwrap_or(u64::MAX))
        }
        _ => 0,
    };
    Settled {
        rules: topic.policies.timing_hash(),
        due_ms,
        indexes: (first, end),
        retention,
        hides_from_ms,
        replaced_ms: None,
    }
}
