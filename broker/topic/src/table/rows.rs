//! The rows of a shard, and their stored form.
//!
//! A row is stored in a numbered slot as: byte 1 (version), the key's length (4 bytes, big endian), key, value.

use bytes::{Buf as _, Bytes};
use geminga_broker_rules::TopicError;
use geminga_broker_storage::cursor::{AttachmentKey, Attachments};
use geminga_common::error::Code;
use std::collections::{BTreeMap, HashMap};

const VERSION: u8 = 1;

/// The size to which a coordinator should bound a row that clients can grow.
pub const ROW_BYTES_MAX: usize = 760 << 10;

/// About the memory that a row takes beyond its stored bytes.
pub const ROW_OVERHEAD: usize = 100;

/// Values by key.
pub type Rows = BTreeMap<Bytes, Bytes>;

/// A key with its new value, or with `None` to delete the row.
pub type RowChange = (Bytes, Option<Bytes>);

/// Maps the keys of rows to attachments.
#[derive(Default)]
pub struct Slots {
    /// The slot and size of each row.
    by_key: HashMap<Bytes, (u64, usize)>,
    next: u64,
    /// The size of all rows.
    pub bytes: usize,
    /// The first bytes of the keys whose rows count against a quota, and the size of those rows.
    charged_kinds: &'static [u8],
    /// The size that counts against the quota.
    pub charged_bytes: usize,
}

impl Slots {
    /// Decodes the rows among the attachments of `owner`.
    pub fn load(attachments: Attachments, owner: &dyn std::fmt::Debug) -> Result<(Self, Rows), TopicError> {
        let corrupt =
            || TopicError::Persistence(Code::RECORD_UNREADABLE, format!("{owner:?} has a corrupt row"));
        let mut slots = Self::default();
        let mut rows = Rows::new();
        for (key, stored) in attachments {
            let AttachmentKey::Row(slot) = key else { continue };
            let (key, value) = decode(stored.clone()).ok_or_else(corrupt)?;
            slots.insert(key.clone(), slot, &stored);
            rows.insert(key, value);
        }
        Ok((slots, rows))
    }

    /// Selects the rows that count in [`Self::charged_bytes`], by the first byte of their keys.
    pub fn charge(&mut self, kinds: &'static [u8]) {
        self.charged_kinds = kinds;
        self.charged_bytes = self.by_key.iter().map(|(key, (_, size))| self.charge_of(key, *size)).sum();
    }

    fn charge_of(&self, key: &[u8], size: usize) -> usize {
        if key.first().is_some_and(|kind| self.charged_kinds.contains(kind)) { size } else { 0 }
    }

    fn insert(&mut self, key: Bytes, slot: u64, stored: &Bytes) {
        self.charged_bytes += self.charge_of(&key, stored.len() + ROW_OVERHEAD);
        self.by_key.insert(key, (slot, stored.len() + ROW_OVERHEAD));
        self.bytes += stored.len() + ROW_OVERHEAD;
        self.next = self.next.max(slot + 1);
    }

    /// Applies a change, and returns the attachment to write.
    pub fn apply(&mut self, (key, value): RowChange) -> (AttachmentKey, Bytes) {
        let (slot, size) = self.by_key.remove(&key).unwrap_or((self.next, 0));
        self.bytes -= size;
        self.charged_bytes -= self.charge_of(&key, size);
        let Some(value) = value else { return (AttachmentKey::Row(slot), Bytes::new()) };
        let stored = Bytes::from([&[VERSION][..], &(key.len() as u32).to_be_bytes(), &key, &value].concat());
        self.insert(stored.slice(5..5 + key.len()), slot, &stored);
        (AttachmentKey::Row(slot), stored)
    }
}

fn decode(mut stored: Bytes) -> Option<(Bytes, Bytes)> {
    let version = stored.try_get_u8().ok()?;
    let length = stored.try_get_u32().ok()? as usize;
    (version == VERSION && length <= stored.len()).then(|| (stored.split_to(length), stored))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_keeps_its_slot_and_matches_its_golden_bytes() {
        let mut slots = Slots::default();
        slots.apply(("a".into(), Some("1".into())));
        slots.apply(("bc".into(), Some("2".into())));
        let (slot, stored) = slots.apply(("bc".into(), Some("3".into())));
        assert_eq!((slot, &stored[..]), (AttachmentKey::Row(1), &b"\x01\0\0\0\x02bc3"[..]));
        assert_eq!(decode(stored.clone()), Some(("bc".into(), "3".into())));
        assert!((0..7).all(|length| decode(stored.slice(..length)).is_none()));
        assert_eq!(slots.apply(("a".into(), None)), (AttachmentKey::Row(0), Bytes::new()));
        assert_eq!(slots.bytes, stored.len() + ROW_OVERHEAD);
    }
}
