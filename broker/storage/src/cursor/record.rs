//! Records of a cursor log: the payload of entries of kind `CursorLog`.
//!
//! An entry holds several records (group commit) and may be stored in several parts. A cursor with too many
//! individual acks for one record is split into a first record and further deltas. Every prefix of the log is
//! a valid state.
//!
//! # Entry
//! | size | field |
//! |---|---|
//! | 1 | version, 1 |
//! | … | records: kind (1 byte), length of the body (varint), body |
//!
//! # Bodies (v = unsigned LEB128 varint, s = v length + UTF-8, p = v ledger + v entry)
//! | kind | record | body |
//! |---|---|---|
//! | 1 | Create | v cursor, v topic, s subscription, v created ms, v flags, properties, numbers, acked |
//! | 2 | Delta | v cursor, p floor, holes, batches, byte 0 or (byte 1, numbers) |
//! | 3 | Reset | v cursor, acked |
//! | 4 | Delete | v cursor |
//! | 5 | DeleteTopic | v topic |
//! | 6 | Properties | v cursor, properties |
//! | 7 | SnapshotBegin | – |
//! | 8 | State | as Create; only inside a snapshot, where deltas may continue it |
//! | 9 | SnapshotEnd | v number of State records since SnapshotBegin |
//! | 10 | Attach | v topic, key, v length, bytes |
//!
//! - key: byte 1 (deduplication), or byte 2 (redelivery counts) and v cursor, or byte 3 and a key of
//!   [`super::transactions`], or byte 4 (batch index), or byte 5 (record times) and v ledger, or byte 6 (a row of a
//!   state table) and v slot, or byte 7 (log start), or byte 8 (attempts), v cursor and v page, or byte 9 (entries that
//!   are set aside), or byte 10 (a work queue runs on a non-durable subscription)
//! - flags: 1 = replicated
//! - properties: v count, then (s, s) pairs
//! - numbers: v count, then (s, v) pairs
//! - acked: p floor, holes, batches
//! - holes: v count, then per ledger: v ledger, form byte, v length, bytes. Form 0 is pairs of (v gap since
//!   the last run, v run length). Form 1 is a portable roaring bitmap. The shorter form is written.
//! - batches: v count, then per batch: p, v batch size, v word count, 8-byte little-endian words (set bit =
//!   not acked)
//!
//! An unknown version or kind is an error and is never skipped, because skipping would at least lose acks.

use super::id::CursorId;
use super::individual_acks::Holes;
use super::state::{Acked, Batch, Delta};
use super::{ack_codec, transactions};
use crate::codec::{self, DecodeError, Properties, Reader};
use bytes::Bytes;
use geminga_common::ids::{LedgerId, Position, TopicId};
use geminga_common::names::SubscriptionName;

/// Maximum payload size of a cursor log entry below cluster level 7, in bytes.
pub const ENTRY_MAX: usize = 1 << 20;
/// Maximum size of an entry with several records. Every bookie accepts it, whatever its `max_message_size` is.
pub(super) const PACKED_MAX: usize = 60 << 10;
/// Cursor log records are split at about this many bytes, so that each fits into an entry.
const CUT_AT: usize = 256 << 10;
/// Maximum size of a cursor's properties, in bytes.
pub const PROPERTIES_MAX: usize = 256 << 10;
/// Maximum size of an attachment other than a row, in bytes.
pub const ATTACHMENT_MAX: usize = 768 << 10;
/// Entry ids per piece when a large ack bitmap is split over several records. The bitmap of one piece takes
/// at most 256 KiB.
const PIECE_IDS: u64 = 1 << 21;
const VERSION: u8 = 1;

/// A durable cursor as it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CursorImage {
    /// The entries that the subscription has acknowledged.
    pub acked: Acked,
    /// Properties of the last cumulative ack that carried some.
    pub ack_properties: Vec<(String, u64)>,
    /// Properties of the subscription.
    pub properties: Properties,
    /// When the cursor was created, in ms since 1970. It is 0 for the copy of another cluster's subscription.
    pub created_ms: u64,
    /// Whether the subscription's state is replicated to other clusters.
    pub replicated: bool,
}

/// A cursor's stored state, with its id, topic and subscription name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The cursor's id within its cursor log.
    pub id: CursorId,
    /// The id of the topic that the cursor belongs to.
    pub topic: TopicId,
    /// The name of the cursor's subscription.
    pub subscription: SubscriptionName,
    /// The cursor's stored acknowledgements and properties.
    pub image: CursorImage,
}

/// Names an attachment: an opaque value of a topic or of one of its cursors, which is deleted with its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AttachmentKey {
    /// The snapshot of the topic's deduplication state.
    Deduplication,
    /// A subscription's redelivery counts. A seek deletes them too.
    RedeliveryCounts(CursorId),
    /// A part of the state of transactions.
    Transaction(transactions::Key),
    /// The snapshot of the topic's idempotent producers and first message index.
    BatchIndex,
    /// The first entry that retention has not hidden.
    LogStart,
    /// The highest record times in one of the topic's ledgers.
    RecordTimes(LedgerId),
    /// A row of a state table, by its slot.
    Row(u64),
    /// A page of the attempts and deadlines of a work queue. A seek deletes them too.
    Attempts(CursorId, u64),
    /// The entries that readers could not decode.
    SetAside,
    /// The byte 1, while a work queue runs on a non-durable subscription.
    EphemeralHold,
    /// A page of the idempotent producers that do not fit into [`Self::BatchIndex`]. It needs cluster level 9.
    Producers(u64),
}

impl AttachmentKey {
    /// The cursor that owns the attachment, if the topic itself does not.
    pub(super) fn cursor(self) -> Option<CursorId> {
        match self {
            Self::RedeliveryCounts(id)
            | Self::Attempts(id, _)
            | Self::Transaction(transactions::Key::PendingAck(.., id)) => Some(id),
            _ => None,
        }
    }
}

/// One record of a cursor log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A new cursor.
    Create(Box<Cursor>),
    /// Acknowledgements added since the cursor's previous record.
    Delta(CursorId, Delta),
    /// A seek: replaces the cursor's whole acknowledgement state.
    Reset(CursorId, Acked),
    /// Deletes a cursor.
    Delete(CursorId),
    /// Deletes all cursors of a topic.
    DeleteTopic(TopicId),
    /// Replaces the subscription's properties.
    Properties(CursorId, Properties),
    /// Starts a snapshot of all cursors. Once complete, the snapshot replaces all earlier records.
    SnapshotBegin,
    /// The complete state of one cursor, inside a snapshot.
    State(Box<Cursor>),
    /// Ends a snapshot. Holds the number of cursors in it.
    SnapshotEnd(u64),
    /// Replaces an attachment, or deletes it if the value is empty. May be part of a snapshot.
    Attach(TopicId, AttachmentKey, Bytes),
}

impl Record {
    fn kind(&self) -> u8 {
        match self {
            Record::Create(_) => 1,
            Record::Delta(..) => 2,
            Record::Reset(..) => 3,
            Record::Delete(_) => 4,
            Record::DeleteTopic(_) => 5,
            Record::Properties(..) => 6,
            Record::SnapshotBegin => 7,
            Record::State(_) => 8,
            Record::SnapshotEnd(_) => 9,
            Record::Attach(..) => 10,
        }
    }

    fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Record::Create(cursor) | Record::State(cursor) => put_cursor(out, cursor),
            Record::Delta(id, delta) => put_delta(out, *id, delta),
            Record::Reset(id, acked) => {
                codec::put_varint(out, id.0);
                ack_codec::put_acked(out, acked);
            }
            Record::Delete(id) => codec::put_varint(out, id.0),
            Record::DeleteTopic(topic) => codec::put_varint(out, topic.0),
            Record::Properties(id, properties) => {
                codec::put_varint(out, id.0);
                codec::put_properties(out, properties);
            }
            Record::SnapshotBegin => {}
            Record::SnapshotEnd(cursors) => codec::put_varint(out, *cursors),
            Record::Attach(topic, key, value) => {
                codec::put_varint(out, topic.0);
                match key {
                    AttachmentKey::Deduplication => out.push(1),
                    AttachmentKey::BatchIndex => out.push(4),
                    AttachmentKey::LogStart => out.push(7),
                    AttachmentKey::Attempts(id, page) => transactions::put_varints(out, &[8, id.0, *page]),
                    AttachmentKey::SetAside => out.push(9),
                    AttachmentKey::EphemeralHold => out.push(10),
                    AttachmentKey::Producers(page) => transactions::put_varints(out, &[11, *page]),
                    AttachmentKey::RecordTimes(ledger) => transactions::put_varints(out, &[5, ledger.0]),
                    AttachmentKey::Row(slot) => transactions::put_varints(out, &[6, *slot]),
                    AttachmentKey::RedeliveryCounts(id) => {
                        out.push(2);
                        codec::put_varint(out, id.0);
                    }
                    AttachmentKey::Transaction(key) => {
                        out.push(3);
                        key.put(out);
                    }
                }
                codec::put_bytes(out, value);
            }
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        let mut r = Reader(body);
        let record = match kind {
            1 => Record::Create(Box::new(cursor(&mut r)?)),
            2 => {
                let id = CursorId(r.varint()?);
                Record::Delta(id, delta(&mut r)?)
            }
            3 => Record::Reset(CursorId(r.varint()?), r.acked()?),
            4 => Record::Delete(CursorId(r.varint()?)),
            5 => Record::DeleteTopic(TopicId(r.varint()?)),
            6 => Record::Properties(CursorId(r.varint()?), r.properties()?),
            7 => Record::SnapshotBegin,
            8 => Record::State(Box::new(cursor(&mut r)?)),
            9 => Record::SnapshotEnd(r.varint()?),
            10 => {
                let topic = TopicId(r.varint()?);
                let key = match r.byte()? {
                    1 => AttachmentKey::Deduplication,
                    2 => AttachmentKey::RedeliveryCounts(CursorId(r.varint()?)),
                    3 => AttachmentKey::Transaction(transactions::Key::read(&mut r)?),
                    4 => AttachmentKey::BatchIndex,
                    5 => AttachmentKey::RecordTimes(LedgerId(r.varint()?)),
                    6 => AttachmentKey::Row(r.varint()?),
                    7 => AttachmentKey::LogStart,
                    8 => AttachmentKey::Attempts(CursorId(r.varint()?), r.varint()?),
                    9 => AttachmentKey::SetAside,
                    10 => AttachmentKey::EphemeralHold,
                    11 => AttachmentKey::Producers(r.varint()?),
                    _ => return Err(DecodeError::Damaged("unknown attachment")),
                };
                Record::Attach(topic, key, Bytes::copy_from_slice(r.bytes()?))
            }
            kind => return Err(DecodeError::Kind(kind)),
        };
        if r.is_empty() { Ok(record) } else { Err(DecodeError::Damaged("unexpected bytes after the record")) }
    }
}

fn put_cursor(out: &mut Vec<u8>, cursor: &Cursor) {
    codec::put_varint(out, cursor.id.0);
    codec::put_varint(out, cursor.topic.0);
    codec::put_bytes(out, cursor.subscription.as_str().as_bytes());
    codec::put_varint(out, cursor.image.created_ms);
    codec::put_varint(out, u64::from(cursor.image.replicated));
    codec::put_properties(out, &cursor.image.properties);
    codec::put_numbers(out, &cursor.image.ack_properties);
    ack_codec::put_acked(out, &cursor.image.acked);
}

fn cursor(r: &mut Reader<'_>) -> Result<Cursor, DecodeError> {
    let id = CursorId(r.varint()?);
    let topic = TopicId(r.varint()?);
    let subscription =
        SubscriptionName::parse(&r.text()?).map_err(|_| DecodeError::Damaged("invalid subscription name"))?;
    let created_ms = r.varint()?;
    let replicated = match r.varint()? {
        0 => false,
        1 => true,
        _ => return Err(DecodeError::Damaged("unknown flags")),
    };
    let properties = r.properties()?;
    let ack_properties = r.numbers()?;
    let image = CursorImage { acked: r.acked()?, ack_properties, properties, created_ms, replicated };
    Ok(Cursor { id, topic, subscription, image })
}

fn put_delta(out: &mut Vec<u8>, id: CursorId, delta: &Delta) {
    codec::put_varint(out, id.0);
    codec::put_position(out, delta.floor);
    ack_codec::put_holes(out, &delta.holes);
    ack_codec::put_batches(out, delta.batches.iter().map(|(p, batch)| (*p, batch)), delta.batches.len());
    match &delta.ack_properties {
        None => out.push(0),
        Some(numbers) => {
            out.push(1);
            codec::put_numbers(out, numbers);
        }
    }
}

fn delta(r: &mut Reader<'_>) -> Result<Delta, DecodeError> {
    let floor = r.position()?;
    let holes = r.holes()?;
    let batches = r.batches()?;
    let ack_properties = match r.byte()? {
        0 => None,
        1 => Some(r.numbers()?),
        _ => return Err(DecodeError::Damaged("flag")),
    };
    Ok(Delta { floor, holes, batches, ack_properties })
}

/// Packs cursor log records into entries. An oversized record is split into a smaller one, followed by
/// `Delta` records with the remaining acks.
#[derive(Debug, Default)]
pub struct Packer {
    full: Vec<Bytes>,
    open: Vec<u8>,
    body: Vec<u8>,
}

impl Packer {
    /// Encodes a record and adds it to the entries being built.
    pub fn push(&mut self, record: &Record) {
        match record {
            Record::Create(cursor) if cursor.image.acked.size() > CUT_AT => {
                self.push_cut_cursor(cursor, Record::Create);
            }
            Record::State(cursor) if cursor.image.acked.size() > CUT_AT => {
                self.push_cut_cursor(cursor, Record::State);
            }
            Record::Reset(id, acked) if acked.size() > CUT_AT => {
                self.push_whole(&Record::Reset(*id, Acked::below(acked.floor)));
                self.push_pieces(*id, acked.floor, &acked.holes, acked.batches.iter().map(|(p, b)| (*p, b)));
            }
            Record::Delta(id, delta) if delta.size() > CUT_AT => {
                let batches = delta.batches.iter().map(|(p, b)| (*p, b));
                self.push_pieces(*id, delta.floor, &delta.holes, batches);
                let holes = Holes::default();
                let batches = Vec::new();
                self.push_whole(&Record::Delta(*id, Delta { holes, batches, ..delta.clone() }));
            }
            record => self.push_whole(record),
        }
    }

    /// Returns the payloads of the entries.
    #[must_use]
    pub fn finish(mut self) -> Vec<Bytes> {
        self.seal();
        self.full
    }

    fn push_cut_cursor(&mut self, cursor: &Cursor, make: fn(Box<Cursor>) -> Record) {
        let acked = &cursor.image.acked;
        let mut first = cursor.clone();
        first.image.acked = Acked::below(acked.floor);
        self.push_whole(&make(Box::new(first)));
        self.push_pieces(cursor.id, acked.floor, &acked.holes, acked.batches.iter().map(|(p, b)| (*p, b)));
    }

    fn push_pieces<'a>(
        &mut self,
        id: CursorId,
        floor: Position,
        holes: &Holes,
        batches: impl Iterator<Item = (Position, &'a Batch)>,
    ) {
        let empty = || Delta { floor, holes: Holes::default(), batches: Vec::new(), ack_properties: None };
        let mut piece = empty();
        let mut size = 0;
        for (ledger, bitmap) in holes.ledgers() {
            let last = u64::from(bitmap.max().unwrap_or(0));
            for first in (0..=last).step_by(PIECE_IDS as usize) {
                let end = (first + PIECE_IDS).min(last + 1);
                let mut part = bitmap.clone();
                part.remove_range(end as u32..);
                part.remove_range(..first as u32);
                size += 64 + part.serialized_size();
                piece.holes.add(ledger, part);
                if size > CUT_AT {
                    self.push_whole(&Record::Delta(id, std::mem::replace(&mut piece, empty())));
                    size = 0;
                }
            }
        }
        for (p, batch) in batches {
            size += 48 + batch.remaining.len() * 8;
            piece.batches.push((p, batch.clone()));
            if size > CUT_AT {
                self.push_whole(&Record::Delta(id, std::mem::replace(&mut piece, empty())));
                size = 0;
            }
        }
        self.push_whole(&Record::Delta(id, piece));
    }

    fn push_whole(&mut self, record: &Record) {
        self.body.clear();
        record.put_body(&mut self.body);
        if self.open.len() + self.body.len() + 11 > PACKED_MAX {
            self.seal();
        }
        if self.open.is_empty() {
            self.open.push(VERSION);
        }
        self.open.push(record.kind());
        codec::put_bytes(&mut self.open, &self.body);
    }

    fn seal(&mut self) {
        if !self.open.is_empty() {
            self.full.push(std::mem::take(&mut self.open).into());
        }
    }
}

/// Decodes the records in the payload of a cursor log entry.
///
/// # Errors
/// The payload is corrupt, or has an unknown version or record kind.
pub fn decode(payload: &[u8]) -> Result<Vec<Record>, DecodeError> {
    let mut r = Reader(payload);
    let version = r.byte()?;
    if version != VERSION {
        return Err(DecodeError::Version(version));
    }
    let mut records = Vec::new();
    while !r.is_empty() {
        let kind = r.byte()?;
        records.push(Record::decode(kind, r.bytes()?)?);
    }
    Ok(records)
}

#[cfg(test)]
mod tests;
