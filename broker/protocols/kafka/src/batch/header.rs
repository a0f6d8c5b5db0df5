//! The header of a record batch. All numbers are big endian.
//!
//! | Offset | Size | Field |
//! |---|---|---|
//! | 0 | 8, 4, 4 | base offset, length of the rest, leader epoch; Fetch replaces these |
//! | 16 | 1, 4 | format version, CRC32C of everything after it |
//! | 21 | 2, 4 | attributes, last offset delta |
//! | 27 | 8, 8 | base and highest timestamp |
//! | 43 | 8, 2, 4 | producer id, producer epoch, base sequence |
//! | 57 | 4 | number of records |
//!
//! A batch of Pulsar messages with a schema has the producer id -1 and the epoch -2. Its base sequence is the version of
//! that schema. Clients ignore both without a producer id. From cluster level 9 on, a mirror stores such batches.

use super::BatchError;
use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_broker_rules::format::BatchSequence;
use geminga_broker_schema::SchemaVersion;
use geminga_common::checksum::crc32c;

pub(crate) const HEADER_LEN: usize = 61;
/// The length of the fields that Fetch replaces.
pub(crate) const PREFIX_LEN: usize = 16;
/// The offset of the first byte that the checksum covers.
pub(crate) const CHECKED_FROM: usize = 21;
/// The offset of the first byte that the length counts.
const COUNTED_FROM: usize = 12;
const FORMAT_VERSION: u8 = 2;
const SCHEMA_EPOCH: i16 = -2;

/// The bits of the attributes.
pub(crate) const CODEC: u16 = 7;
pub(crate) const LOG_APPEND_TIME: u16 = 1 << 3;
pub(crate) const TRANSACTIONAL: u16 = 1 << 4;
pub(crate) const CONTROL: u16 = 1 << 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchHeader {
    /// The size of the whole batch, as its length field declares it.
    pub(crate) size: usize,
    pub(crate) crc: u32,
    pub(crate) attributes: u16,
    pub(crate) last_delta: u32,
    pub(crate) base_time: i64,
    pub(crate) max_time: i64,
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    pub(crate) base_sequence: i32,
    pub(crate) records: u32,
}

impl BatchHeader {
    /// A header without records, times or producer.
    pub(crate) const EMPTY: Self = Self {
        size: 0,
        crc: 0,
        attributes: 0,
        last_delta: 0,
        base_time: -1,
        max_time: -1,
        producer: -1,
        epoch: -1,
        base_sequence: -1,
        records: 0,
    };

    pub(crate) fn parse(batch: &[u8]) -> Result<Self, BatchError> {
        if batch.get(PREFIX_LEN).is_some_and(|version| *version != FORMAT_VERSION) {
            return Err(BatchError::Invalid("only format version 2 is supported"));
        }
        let mut rest =
            batch.get(PREFIX_LEN + 1..HEADER_LEN).ok_or(BatchError::Invalid("the header is cut short"))?;
        Ok(Self {
            size: COUNTED_FROM + (&batch[8..]).get_u32() as usize,
            crc: rest.get_u32(),
            attributes: rest.get_u16(),
            last_delta: rest.get_u32(),
            base_time: rest.get_i64(),
            max_time: rest.get_i64(),
            producer: rest.get_i64(),
            epoch: rest.get_i16(),
            base_sequence: rest.get_i32(),
            records: rest.get_u32(),
        })
    }

    pub(crate) fn has(&self, attribute: u16) -> bool {
        self.attributes & attribute != 0
    }

    /// `None` unless the producer is idempotent.
    pub(crate) fn sequence(&self) -> Option<BatchSequence> {
        Some(BatchSequence {
            producer: self.producer.try_into().ok()?,
            epoch: self.epoch.try_into().ok()?,
            first: self.base_sequence.try_into().ok()?,
        })
    }

    /// The Pulsar schema of its values.
    pub(crate) fn schema_version(&self) -> Option<SchemaVersion> {
        let is_marked = self.producer == -1 && self.epoch == SCHEMA_EPOCH;
        self.base_sequence.try_into().ok().filter(|_| is_marked).map(SchemaVersion)
    }

    /// The same header without a producer, and with this Pulsar schema.
    pub(crate) fn with_schema_version(self, version: Option<SchemaVersion>) -> Self {
        let marked = version.and_then(|version| Some((SCHEMA_EPOCH, version.0.try_into().ok()?)));
        let (epoch, base_sequence) = marked.unwrap_or((-1, -1));
        Self { producer: -1, epoch, base_sequence, ..self }
    }

    /// Builds a batch with a new length and checksum. `body` is already compressed.
    pub(crate) fn seal(&self, body: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(HEADER_LEN + body.len());
        put_prefix(&mut out, 0, HEADER_LEN + body.len(), -1);
        out.put_u8(FORMAT_VERSION);
        out.put_u32(0);
        out.put_u16(self.attributes);
        out.put_u32(self.last_delta);
        [self.base_time, self.max_time, self.producer].into_iter().for_each(|field| out.put_i64(field));
        out.put_i16(self.epoch);
        out.put_i32(self.base_sequence);
        out.put_u32(self.records);
        out.extend_from_slice(body);
        let crc = crc32c(&out[CHECKED_FROM..]);
        out[CHECKED_FROM - 4..CHECKED_FROM].copy_from_slice(&crc.to_be_bytes());
        out.into()
    }
}

/// Writes the first [`PREFIX_LEN`] bytes of a batch of `size` bytes.
pub(crate) fn put_prefix(out: &mut impl bytes::BufMut, offset: u64, size: usize, leader_epoch: i32) {
    out.put_u64(offset);
    out.put_u32((size - COUNTED_FROM) as u32);
    out.put_i32(leader_epoch);
}
