//! Checks a produced batch, including every record, so that no stored batch can stop a consumer.

use super::compression::decompress;
use super::header::{BatchHeader, CHECKED_FROM, CONTROL, HEADER_LEN, LOG_APPEND_TIME, TRANSACTIONAL};
use super::{BatchError, records};
use bytes::Bytes;
use geminga_bookie_client::entry::{Kind, Payload};
use geminga_broker_core::topic::NewBatch;
use geminga_common::checksum::{Crc32c, crc32c};

/// A subscription cannot track the messages of a larger batch.
const RECORDS_MAX: u32 = 1 << 20;

/// The settings of the batch's topic.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    pub(crate) requires_keys: bool,
    /// The time that replaces those of the records.
    pub(crate) append_time: Option<i64>,
}

fn check_header(header: &BatchHeader, size: usize) -> Result<(), BatchError> {
    let problem = if header.size != size {
        "a request must hold exactly one whole batch per partition"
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
    check_header(&sent, bytes.len())?;
    let (mut header, body) =
        (BatchHeader { attributes: sent.attributes & !LOG_APPEND_TIME, ..sent }, &bytes[HEADER_LEN..]);
    let (mut max_time, mut has_keys) = (None, true);
    records::for_each(&header, &decompress(&header, body, plain_bytes_max)?, |record, _| {
        (max_time, has_keys) = (max_time.max(record.time_ms), has_keys && record.key.is_some());
    })?;
    if rules.requires_keys && !has_keys {
        return Err(BatchError::Invalid("every record of a compacted topic needs a key"));
    }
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
