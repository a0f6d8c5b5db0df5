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

/// The offsets to which an administrator has moved the group, until the client has learned of them.
#[derive(Default)]
pub(super) struct Resets(Mutex<HashMap<String, HashMap<u32, u64>>>);

impl Resets {
    pub(super) fn add(&self, topic: String, offsets: Vec<(u32, u64)>) {
        self.0.lock().entry(topic).or_default().extend(offsets);
    }

    pub(super) fn has(&self, topic: &str, queue: u32) -> bool {
        self.0.lock().get(topic).is_some_and(|offsets| offsets.contains_key(&queue))
    }

    pub(super) fn take(&self, topic: &str, queue: u32) -> Option<u64> {
        self.0.lock().get_mut(topic)?.remove(&queue)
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
