//! Checks a produced batch, including every record, so that no stored batch can stop a consumer.

use super::compression::{ZSTD, check_framing, decompress};
use super::header::{BatchHeader, CHECKED_FROM, CODEC, CONTROL, HEADER_LEN, LOG_APPEND_TIME, TRANSACTIONAL};
use super::{BatchError, records};
use bytes::Bytes;
use geminga_bookie_client::entry::{Kind, Payload};
use geminga_broker_rules::format::Record;
use geminga_broker_topic::NewBatch;
use geminga_common::checksum::{Crc32c, crc32c};

/// A subscription cannot track the messages of a larger batch.
pub(crate) const RECORDS_MAX: u32 = 1 << 20;

/// The settings of the batch's topic.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    pub(crate) requires_keys: bool,
    /// The time that replaces those of the records.
    pub(crate) append_time: Option<i64>,
    /// The lowest and the highest time of a record.
    pub(crate) times: Option<(u64, u64)>,
    /// The size limit of a record in a compressed batch.
    pub(crate) record_bytes_max: Option<usize>,
    pub(crate) refuses_zstd: bool,
}

impl Rules {
    fn check(&self, header: &BatchHeader, record: &Record<'_>, encoded: &[u8]) -> Result<(), BatchError> {
        if self.requires_keys && record.key.is_none() {
            return Err(BatchError::Invalid("every record of a compacted topic needs a key"));
        }
        if header.has(CODEC)
            && self
                .record_bytes_max
                .is_some_and(|max| encoded.len() > max && records::declared_size(encoded) > max)
        {
            return Err(BatchError::Invalid("a record exceeds max.decompressed.message.bytes"));
        }
        match record.time_ms.zip(self.times) {
            Some((ms, (lowest, highest))) if ms < lowest || ms > highest => Err(BatchError::Timestamp(ms)),
            _ => Ok(()),
        }
    }
}

fn check_header(header: &BatchHeader, bytes: &[u8]) -> Result<(), BatchError> {
    let problem = if header.size != bytes.len() {
        "a request must hold exactly one whole batch per partition"
    } else if bytes[..8] != [0; 8] {
        "the base offset is not 0"
    } else if header.has(CONTROL) {
        "clients may not write control records"
    } else if !(1..=RECORDS_MAX).contains(&header.records) || header.last_delta != header.records - 1 {
        "the number of records is 0, above 1048576 or different from the range of offsets"
    } else if (header.producer >= 0 || header.has(TRANSACTIONAL)) && header.sequence().is_none() {
        "the producer id, epoch or sequence number is negative"
    } else {
        return Ok(());
    };
    Err(BatchError::Invalid(problem))
}

/// The batch is copied only if its header must change.
pub(crate) fn validate(bytes: &Bytes, rules: Rules, plain_bytes_max: usize) -> Result<NewBatch, BatchError> {
    let sent = BatchHeader::parse(bytes)?;
    if bytes.get(CHECKED_FROM..sent.size).is_some_and(|checked| crc32c(checked) != sent.crc) {
        return Err(BatchError::Checksum);
    }
    check_header(&sent, bytes)?;
    if rules.refuses_zstd && sent.attributes & CODEC == ZSTD {
        return Err(BatchError::UnknownCodec);
    }
    let mut header = BatchHeader { attributes: sent.attributes & !LOG_APPEND_TIME, ..sent };
    let body = &bytes[HEADER_LEN..];
    check_framing(&header, body)?;
    let mut max_time = None;
    let mut checked = Ok(());
    records::for_each(&header, &decompress(&header, body, plain_bytes_max)?, |record, encoded| {
        max_time = max_time.max(record.time_ms);
        checked = checked.and(rules.check(&header, record, encoded));
    })?;
    checked?;
    // Some clients do not fill in the highest time, which the search by time needs.
    header.max_time = rules.append_time.unwrap_or(max_time.map_or(-1, |ms| ms as i64));
    header.attributes |= rules.append_time.map_or(0, |_| LOG_APPEND_TIME);
    let crc = || {
        Crc32c::new()
            .update(&bytes[..CHECKED_FROM])
            .append(sent.crc, (sent.size - CHECKED_FROM) as u32)
            .value()
    };
    Ok(NewBatch {
        kind: Kind::KafkaBatch,
        payload: if header == sent {
            Payload::with_known_crc(bytes.clone(), crc)
        } else {
            header.seal(body).into()
        },
        messages: header.records,
        max_time_ms: header.max_time.max(0) as u64,
        sequence: header.sequence(),
        is_transactional: header.has(TRANSACTIONAL),
    })
}
