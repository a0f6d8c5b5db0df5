//! A consumer group as one client's heartbeats describe it.

use super::error::{ResponseCode, Result};
use crate::filter;
use crate::groups::GroupLink;
use crate::wire::{FilterExpression, FilterType};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The selector of an expression whose type is `TAG`, `SQL92` or empty.
pub(super) fn selector(kind: &str, expression: &str) -> Result<Option<String>> {
    ResponseCode::InvalidFilter
        .unless(matches!(kind, "" | "TAG" | "SQL92"), "a filter's type is TAG or SQL92")?;
    let kind = if kind == "SQL92" { FilterType::Sql } else { FilterType::Tag };
    Ok(filter::selector(&FilterExpression { r#type: kind.into(), expression: expression.to_owned() })?)
}

pub(super) struct Subscription {
    /// Rises when the client changes its filter.
    pub(super) version: i64,
    /// The error is the remark for pulls.
    pub(super) selector: std::result::Result<Option<String>, String>,
}

/// Outlasts the heartbeats.
pub(super) struct Membership {
    pub(super) link: GroupLink,
    pub(super) client_id: String,
    /// The client has asked for queue locks.
    pub(super) is_orderly: AtomicBool,
    pub(super) resets: Arc<Resets>,
}

struct Reset {
    offset: u64,
    /// A query has returned the offset. A client that takes the queue over starts there, but a running one does not.
    is_reported: bool,
}

/// The offsets to which an administrator has moved the group, until the client's next pull.
#[derive(Default)]
pub(super) struct Resets(Mutex<HashMap<String, HashMap<u32, Reset>>>);

impl Resets {
    pub(super) fn add(&self, topic: String, offsets: Vec<(u32, u64)>) {
        let resets = offsets.into_iter().map(|(queue, offset)| (queue, Reset { offset, is_reported: false }));
        self.0.lock().entry(topic).or_default().extend(resets);
    }

    /// The offset of a queue's pending reset.
    pub(super) fn get(&self, topic: &str, queue: u32) -> Option<u64> {
        Some(self.0.lock().get(topic)?.get(&queue)?.offset)
    }

    /// Replaces the reset to `target` with the offset that a query returns, because other members may have continued.
    pub(super) fn reported(&self, topic: &str, queue: u32, target: u64, offset: u64) {
        let mut all = self.0.lock();
        if let Some(reset) =
            all.get_mut(topic).and_then(|it| it.get_mut(&queue)).filter(|it| it.offset == target)
        {
            *reset = Reset { offset, is_reported: true };
        }
    }

    pub(super) fn forget(&self, topic: &str, queue: u32) {
        self.0.lock().get_mut(topic).and_then(|it| it.remove(&queue));
    }

    /// The offset to which a pull at `from` must move.
    pub(super) fn take(&self, topic: &str, queue: u32, from: u64) -> Option<u64> {
        let Reset { offset, is_reported } = self.0.lock().get_mut(topic)?.remove(&queue)?;
        (!is_reported || offset != from).then_some(offset)
    }
}

pub(super) struct Consumer {
    pub(super) membership: Arc<Membership>,
    /// A push consumer in clustering mode, which also reads its group's retry topic.
    pub(super) has_retries: bool,
    /// Why the settings of its group forbid its pulls.
    pub(super) refusal: Option<&'static str>,
    /// By topic.
    pub(super) subscriptions: HashMap<String, Subscription>,
}
