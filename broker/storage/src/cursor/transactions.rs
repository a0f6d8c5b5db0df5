//! The state of transactions, stored as attachments in a cursor log. The notation is that of [`super::record`];
//! t is a transaction id (v coordinator, v number).
//!
//! | Owner | Key | Value, after the version byte 1 |
//! |---|---|---|
//! | coordinator | 1 | v number; all transaction numbers in use are lower |
//! | coordinator | 2, v number | s owner, v opened ms, v deadline ms, byte 0 (open), 1 (commit) or 2 (abort) |
//! | coordinator | 3, v number, v index | s topic, s subscription (empty for writes) |
//! | topic | 4, t | s owner, v enrolled ms, byte 0 or (byte 1, p at or before its first entry) |
//! | topic | 5, t, v index, v cursor | byte 1 if cumulative, else 0; batches (no words for a whole entry) |
//! | topic | 6, p | holes: the aborted entries among the [`ABORTED_BLOCK`] entries from p on |

use super::ack_codec;
use super::{Batch, CursorId, Holes};
use crate::codec::{self, DecodeError, Reader};
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position, TransactionId};
use roaring::RoaringBitmap;

const VERSION: u8 = 1;

/// The number of entries that one [`Key::Aborted`] covers. An abort rewrites only the blocks that it changes.
pub const ABORTED_BLOCK: u64 = 4096;

/// Names a [`Value`] of the same variant. Keys sort after the keys that they depend on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Key {
    /// The coordinator's reserved transaction numbers.
    Counter,
    /// A transaction, by number.
    Transaction(u64),
    /// A participant, by transaction number and index.
    Participant(u64, u64),
    /// A transaction that may use the topic.
    Enrolment(TransactionId),
    /// One acknowledgement request of a transaction, by index. It is deleted with its cursor.
    PendingAck(TransactionId, u64, CursorId),
    /// A block of the topic's entries, by its first position.
    Aborted(Position),
}

/// One part of the state of a coordinator or a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // the module's table describes the fields
pub enum Value {
    Counter(u64),
    Transaction { owner: String, opened_ms: u64, deadline_ms: u64, is_committed: Option<bool> },
    Participant { topic: String, subscription: String },
    Enrolment { owner: String, enrolled_ms: u64, writes_from: Option<Position> },
    PendingAck { is_cumulative: bool, entries: Vec<(Position, Batch)> },
    Aborted(Holes),
}

/// Replaces a value, or deletes it.
pub type Change = (Key, Option<Value>);

/// The first position of each block that has one of these entries.
pub fn aborted_blocks((ledger, entries): (LedgerId, &RoaringBitmap)) -> impl Iterator<Item = Position> {
    let block_from = move |id: u64| {
        let next = entries.range(u32::try_from(id).ok()?..).next()?;
        Some(u64::from(next) / ABORTED_BLOCK * ABORTED_BLOCK)
    };
    let firsts = std::iter::successors(block_from(0), move |first| block_from(first + ABORTED_BLOCK));
    firsts.map(move |first| Position::new(ledger, EntryId(first)))
}

pub(super) fn put_varints(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| codec::put_varint(out, *number));
}

impl Key {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Counter => out.push(1),
            Self::Transaction(number) => put_varints(out, &[2, number]),
            Self::Participant(number, index) => put_varints(out, &[3, number, index]),
            Self::Enrolment(id) => put_varints(out, &[4, id.coordinator, id.number]),
            Self::PendingAck(id, index, cursor) => {
                put_varints(out, &[5, id.coordinator, id.number, index, cursor.0])
            }
            Self::Aborted(first) => put_varints(out, &[6, first.ledger.0, first.entry.0]),
        }
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = |r: &mut Reader<'_>| Ok(TransactionId { coordinator: r.varint()?, number: r.varint()? });
        Ok(match r.byte()? {
            1 => Self::Counter,
            2 => Self::Transaction(r.varint()?),
            3 => Self::Participant(r.varint()?, r.varint()?),
            4 => Self::Enrolment(id(r)?),
            5 => Self::PendingAck(id(r)?, r.varint()?, CursorId(r.varint()?)),
            6 => Self::Aborted(r.position()?),
            _ => return Err(DecodeError::Damaged("unknown transaction record")),
        })
    }
}

impl Value {
    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64);
        out.push(VERSION);
        match self {
            Self::Counter(number) => codec::put_varint(&mut out, *number),
            Self::Transaction { owner, opened_ms, deadline_ms, is_committed } => {
                codec::put_bytes(&mut out, owner.as_bytes());
                put_varints(&mut out, &[*opened_ms, *deadline_ms]);
                out.push(is_committed.map_or(0, |is_committed| if is_committed { 1 } else { 2 }));
            }
            Self::Participant { topic, subscription } => {
                codec::put_bytes(&mut out, topic.as_bytes());
                codec::put_bytes(&mut out, subscription.as_bytes());
            }
            Self::Enrolment { owner, enrolled_ms, writes_from } => {
                codec::put_bytes(&mut out, owner.as_bytes());
                put_varints(&mut out, &[*enrolled_ms, writes_from.is_some().into()]);
                writes_from.iter().for_each(|position| codec::put_position(&mut out, *position));
            }
            Self::PendingAck { is_cumulative, entries } => {
                out.push((*is_cumulative).into());
                ack_codec::put_batches(
                    &mut out,
                    entries.iter().map(|(at, batch)| (*at, batch)),
                    entries.len(),
                );
            }
            Self::Aborted(entries) => ack_codec::put_holes(&mut out, entries),
        }
        out.into()
    }

    /// Decodes the value of `key`.
    ///
    /// # Errors
    /// The bytes are corrupt or have an unknown version.
    pub fn decode(key: Key, bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader(bytes);
        let version = r.byte()?;
        if version != VERSION {
            return Err(DecodeError::Version(version));
        }
        let value = match key {
            Key::Counter => Self::Counter(r.varint()?),
            Key::Transaction(_) => Self::Transaction {
                owner: r.text()?,
                opened_ms: r.varint()?,
                deadline_ms: r.varint()?,
                is_committed: one_of(r, &[None, Some(true), Some(false)])?,
            },
            Key::Participant(..) => Self::Participant { topic: r.text()?, subscription: r.text()? },
            Key::Enrolment(_) => Self::Enrolment {
                owner: r.text()?,
                enrolled_ms: r.varint()?,
                writes_from: one_of(r, &[false, true])?.then(|| r.position()).transpose()?,
            },
            Key::PendingAck(..) => {
                Self::PendingAck { is_cumulative: one_of(r, &[false, true])?, entries: r.batches()? }
            }
            Key::Aborted(_) => Self::Aborted(r.holes()?),
        };
        if r.is_empty() { Ok(value) } else { Err(DecodeError::Damaged("unexpected bytes after the record")) }
    }
}

/// Reads a byte as an index into `values`.
fn one_of<T: Copy>(r: &mut Reader<'_>, values: &[T]) -> Result<T, DecodeError> {
    values.get(usize::from(r.byte()?)).copied().ok_or(DecodeError::Damaged("flag"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn examples() -> Vec<(Key, Value, &'static [u8])> {
        let id = TransactionId { coordinator: 3, number: 9 };
        let at = Position::new(LedgerId(7), EntryId(0));
        let owner = || "a".to_owned();
        let mut aborted = Holes::default();
        aborted.insert_range(at.ledger, 2..5);
        let entries = vec![(at, Batch { size: 3, remaining: [6].into() })];
        vec![
            (Key::Counter, Value::Counter(300), &[1, 1, 172, 2]),
            (
                Key::Transaction(9),
                Value::Transaction {
                    owner: owner(),
                    opened_ms: 5,
                    deadline_ms: 6,
                    is_committed: Some(false),
                },
                &[2, 9, 1, 1, 97, 5, 6, 2],
            ),
            (
                Key::Participant(9, 0),
                Value::Participant { topic: "t".into(), subscription: "s".into() },
                &[3, 9, 0, 1, 1, 116, 1, 115],
            ),
            (
                Key::Enrolment(id),
                Value::Enrolment { owner: owner(), enrolled_ms: 5, writes_from: Some(at) },
                &[4, 3, 9, 1, 1, 97, 5, 1, 7, 0],
            ),
            (
                Key::PendingAck(id, 2, CursorId(4)),
                Value::PendingAck { is_cumulative: true, entries },
                &[5, 3, 9, 2, 4, 1, 1, 1, 7, 0, 3, 1, 6, 0, 0, 0, 0, 0, 0, 0],
            ),
            (Key::Aborted(at), Value::Aborted(aborted), &[6, 7, 0, 1, 1, 7, 0, 2, 2, 3]),
        ]
    }

    fn decode(bytes: &[u8]) -> Result<(Key, Value), DecodeError> {
        let mut r = Reader(bytes);
        let key = Key::read(&mut r)?;
        Ok((key, Value::decode(key, r.0)?))
    }

    #[test]
    fn the_format_matches_its_golden_bytes() {
        for (key, value, golden) in examples() {
            let mut bytes = Vec::new();
            key.put(&mut bytes);
            bytes.extend(value.encode());
            assert_eq!(bytes, golden);
            assert_eq!(decode(golden), Ok((key, value)));
            assert!((0..golden.len()).all(|length| decode(&golden[..length]).is_err()));
        }
    }

    #[test]
    fn changed_bytes_are_refused_or_decode_to_a_value_that_round_trips() {
        let mut rng = Rng::seeded(1);
        for (.., golden) in examples().iter().cycle().take(20_000) {
            let mut bytes = golden.to_vec();
            bytes[rng.below(golden.len() as u64) as usize] = rng.next_u64() as u8;
            if let Ok((key, value)) = decode(&bytes) {
                assert_eq!(Value::decode(key, &value.encode()), Ok(value));
            }
        }
    }
}
