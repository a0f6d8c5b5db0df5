//! Where the copy of a partition has got to. It is stored as JSON in a property of the table, in the commit of its rows.

use geminga_broker_topic::{CHUNK_SPAN_MS, TableEntries};
use serde::{Deserialize, Serialize};

/// The most chunked messages whose first chunks are kept at a time. Further ones share the last entry.
const OPEN_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    pub(crate) topic_id: u64,
    /// The table has every committed message below this index, unless that was missed.
    pub(crate) next: u64,
    /// The highest ledger id from before the last rollback of the metadata, as of that commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollback: Option<u64>,
    /// The messages of which some chunks are below `next`, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) open: Vec<OpenMessage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct OpenMessage {
    uuid_hash: u64,
    first_index: u64,
    /// Its producer has abandoned it if its last chunk is not stored by this time.
    until_ms: u64,
}

impl Progress {
    pub(crate) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Moves past entries that were read.
    pub(crate) fn advance(&mut self, read: &TableEntries) {
        self.next = read.next;
        for &(chunk, index, stored_ms) in &read.chunks {
            let known = self.open.iter().position(|it| it.uuid_hash == chunk.uuid_hash);
            let until_ms = stored_ms + CHUNK_SPAN_MS;
            match known {
                Some(nth) if chunk.chunk_id + 1 >= chunk.total => _ = self.open.remove(nth),
                None if chunk.chunk_id == 0 && self.open.len() < OPEN_MAX => {
                    self.open.push(OpenMessage { uuid_hash: chunk.uuid_hash, first_index: index, until_ms });
                }
                // No chunk closes this entry, so it keeps the overflow for as long as a message can take.
                None if chunk.chunk_id == 0 => {
                    self.open[OPEN_MAX - 1] =
                        OpenMessage { uuid_hash: 0, until_ms, ..self.open[OPEN_MAX - 1] }
                }
                _ => {}
            }
        }
    }

    /// Forgets the chunked messages that cannot be completed after `read_ms`, until which all messages were read.
    pub(crate) fn expire(&mut self, read_ms: u64) {
        self.open.retain(|it| it.until_ms > read_ms);
    }

    /// When [`Self::expire`] has an effect.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.open.iter().map(|it| it.until_ms).min()
    }

    /// The first index that the topic must keep.
    pub(crate) fn keep_from(&self) -> u64 {
        self.open.iter().map(|it| it.first_index).fold(self.next, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let stored =
            r#"{"next":9,"open":[{"first_index":7,"until_ms":8,"uuid_hash":6}],"rollback":5,"topic_id":4}"#;
        let progress: Progress = serde_json::from_str(stored).unwrap();
        assert_eq!((progress.encode().as_str(), progress.keep_from()), (stored, 7));
    }
}
