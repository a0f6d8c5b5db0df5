//! The cursors and attachments of one topic, apart from their cursor log. No I/O.

use super::log::Subscriptions;
use super::log_state::{Attachments, Cursors, Replay, ReplayError};
use super::record::{AttachmentKey, Cursor, Packer, Record};
use bytes::Bytes;
use geminga_common::ids::TopicId;
use std::collections::HashMap;

/// The topic id in the encoded form.
const ANY: TopicId = TopicId(0);

/// A topic's part of a cursor log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TopicCursors {
    /// Its cursors.
    pub subscriptions: Subscriptions,
    /// Its attachments.
    pub attachments: Attachments,
}

impl TopicCursors {
    /// Copies a topic's part.
    #[must_use]
    pub fn of(cursors: &Cursors, topic: TopicId) -> Self {
        Self { subscriptions: cursors.of_topic(topic), attachments: cursors.attachments(topic) }
    }

    /// Encodes it as entries of a cursor log.
    #[must_use]
    pub fn encode(self) -> Vec<Bytes> {
        let mut packer = Packer::default();
        for (subscription, id, image) in self.subscriptions {
            packer.push(&Record::Create(Box::new(Cursor { id, topic: ANY, subscription, image })));
        }
        self.attachments.into_iter().for_each(|(key, value)| packer.push(&Record::Attach(ANY, key, value)));
        packer.finish()
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(entries: &[Bytes]) -> Result<Self, ReplayError> {
        let mut replay = Replay::default();
        entries.iter().try_for_each(|entry| replay.entry(entry))?;
        Ok(Self::of(&replay.finish(), ANY))
    }

    /// Adds it to the cursors of another log, under new cursor ids. Acknowledgements of open transactions, and the
    /// attachments of cursors that have been removed, are left out.
    pub fn add_to(self, cursors: &mut Cursors, topic: TopicId) -> Result<(), ReplayError> {
        let mut ids = HashMap::new();
        for (subscription, old, image) in self.subscriptions {
            let id = cursors.free_id();
            ids.insert(old, id);
            cursors.apply(&Record::Create(Box::new(Cursor { id, topic, subscription, image })))?;
        }
        for (key, value) in self.attachments {
            let key = match (key, key.cursor().map(|old| ids.get(&old))) {
                (key, None) => key,
                (AttachmentKey::RedeliveryCounts(_), Some(Some(id))) => AttachmentKey::RedeliveryCounts(*id),
                (AttachmentKey::Attempts(_, page), Some(Some(id))) => AttachmentKey::Attempts(*id, page),
                _ => continue,
            };
            cursors.apply(&Record::Attach(topic, key, value))?;
        }
        Ok(())
    }
}
