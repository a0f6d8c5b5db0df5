//! Counts the messages that have reached their retention time or TTL since their backup was taken.

use super::CONCURRENCY;
use super::entries::{Batch, Entries};
use super::repository::log_chunks;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::AgeLimits;
use geminga_broker_backup::image::{NamespaceImage, TopicImage};
use std::collections::HashMap;
use std::ops::{ControlFlow, Range};

/// The messages of one namespace, or of several.
#[derive(Clone, Copy, Default)]
pub(super) struct Expiry {
    pub(super) messages: u64,
    pub(super) expired: u64,
}

impl Expiry {
    /// `since_backup` is the time from the start of the backup until now.
    pub(super) async fn of(
        entries: &Entries<'_>,
        image: &NamespaceImage,
        limits: &[AgeLimits],
        since_backup: Range<u64>,
    ) -> Result<Self> {
        let limits: HashMap<_, _> = limits.iter().map(|limits| (limits.topic, limits)).collect();
        let count = async |topic: &TopicImage| match limits.get(&topic.id) {
            Some(limits) => Self::of_topic(entries, topic, limits, &since_backup).await,
            None => Ok(Self { messages: messages_in_log(topic), expired: 0 }),
        };
        let counts = stream::iter(&image.topics).map(count).buffer_unordered(CONCURRENCY);
        counts.try_fold(Self::default(), async |sum, count| Ok(sum.plus(count))).await
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, expired: self.expired + other.expired }
    }

    async fn of_topic(
        entries: &Entries<'_>,
        topic: &TopicImage,
        limits: &AgeLimits,
        since_backup: &Range<u64>,
    ) -> Result<Self> {
        // The publish times that have expired. Consumed messages that were too old at the backup only awaited their deletion.
        let consumed = limits
            .retention_ms
            .map_or(0..0, |ms| since_backup.start.saturating_sub(ms)..since_backup.end.saturating_sub(ms));
        let unconsumed = 0..limits.ttl_ms.map_or(0, |ms| since_backup.end.saturating_sub(ms));
        let backlog_start = limits.backlog_start.get();
        let last_ms = topic.last_timestamp_ms;
        let in_view = if consumed.contains(&last_ms) { limits.view_entries } else { 0 };
        let messages = messages_in_log(topic) + in_view;
        let is_all_expired = (backlog_start <= topic.log.start.get() || consumed.contains(&last_ms))
            && (backlog_start >= topic.log.end.get() || unconsumed.contains(&last_ms));
        if is_all_expired {
            return Ok(Self { messages, expired: messages });
        }
        let mut expired = in_view;
        let count = async |Batch { entries, .. }| {
            for entry in &entries {
                let time_ms = entry.timestamp_ms();
                let is_consumed = entry.position < backlog_start;
                if time_ms >= unconsumed.end && (!is_consumed || time_ms >= consumed.end) {
                    return Ok(ControlFlow::Break(()));
                }
                if (if is_consumed { &consumed } else { &unconsumed }).contains(&time_ms) {
                    expired += entry.indexes().end - entry.indexes().start;
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        entries.read(&log_chunks(topic), &topic.log, None, count).await?;
        Ok(Self { messages, expired })
    }
}

fn messages_in_log(topic: &TopicImage) -> u64 {
    topic.next_index.saturating_sub(topic.first_index)
}
