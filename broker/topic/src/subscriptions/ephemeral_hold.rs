//! Keeps the backlog of work queues on non-durable subscriptions. They have no cursor, so after a move only their
//! clients know the position. The topic therefore stores that it has such queues, and its next owner waits for them.

use super::tracked_map::TrackedMap;
use crate::state::TopicState;
use bytes::Bytes;
use geminga_broker_storage::cursor::{AttachmentKey, Attachments, CursorLog, Log as _};
use geminga_common::clock::Mono;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use std::collections::BTreeSet;
use std::time::Duration;

const RECONNECT_GRACE: Duration = Duration::from_secs(30);
/// Backlog quotas do not cover these queues, so one that lags by more entries or bytes holds nothing.
const BACKLOG_MAX: (u64, u64) = (100_000, 1 << 30);

#[derive(Default)]
pub(crate) struct EphemeralHold {
    pub(crate) queues: BTreeSet<SubscriptionName>,
    /// All entries are kept until this time.
    pub(super) until: Option<Mono>,
    is_stored: bool,
}

impl EphemeralHold {
    pub(super) fn load(topic: &TopicState, attachments: &Attachments) -> Option<Box<Self>> {
        attachments.contains_key(&AttachmentKey::EphemeralHold).then(|| {
            Box::new(Self {
                queues: BTreeSet::new(),
                until: Some(topic.mono() + RECONNECT_GRACE),
                is_stored: true,
            })
        })
    }

    /// The first entry to keep.
    pub(super) fn floor(&self, subs: &TrackedMap, topic: &TopicState) -> Option<Position> {
        let log = &topic.log;
        let end = topic.log.end();
        let is_near = |at: &Position| {
            log.entries_between(*at, end) <= BACKLOG_MAX.0 && log.size_between(*at, end) <= BACKLOG_MAX.1
        };
        let floors = self.queues.iter().filter_map(|name| Some(subs.get(name)?.floor(topic)));
        self.until.map(|_| log.first_position()).or_else(|| floors.filter(is_near).min())
    }

    /// Forgets the queues that have ended. Returns whether the hold is still needed, and stores that.
    pub(super) fn update(&mut self, subs: &TrackedMap, topic: &TopicState, cursors: &CursorLog) -> bool {
        self.until.take_if(|until| *until <= topic.mono());
        if topic.closing {
            return true;
        }
        self.queues.retain(|name| subs.get(name).is_some_and(|sub| sub.work.is_some()));
        let is_needed = self.until.is_some() || !self.queues.is_empty();
        if is_needed != self.is_stored {
            self.is_stored = is_needed;
            let value = Bytes::from_static(if is_needed { &[1] } else { &[] });
            cursors.attach_all(topic.log.topic_id(), [(AttachmentKey::EphemeralHold, value)], Box::new(drop));
        }
        is_needed
    }
}
