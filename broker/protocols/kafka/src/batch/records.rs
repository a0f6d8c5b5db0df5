//! The records of a batch, after decompression.
//!
//! A record is its length, an attribute byte, the deltas of timestamp and offset, key, value, and a counted list of
//! header names and values. Numbers are zigzag varints, and a length of -1 means null.

use super::BatchError;
use super::header::{BatchHeader, LOG_APPEND_TIME};
use geminga_broker_rules::format::Record;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

const HEADERS_MAX: i64 = 1 << 16;

type Headers<'a> = Vec<(&'a str, Option<&'a [u8]>)>;

#[inline]
fn long(input: &mut &[u8]) -> Option<i64> {
    decode_varint(input).ok().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

/// Every number but the time has 32 bits, and Java's clients read at most five bytes of it.
fn number(input: &mut &[u8]) -> Option<i64> {
    let before = input.len();
    long(input).filter(|_| before - input.len() <= 5)
}

/// The size of an encoded record without its length.
pub(super) fn declared_size(mut encoded: &[u8]) -> usize {
    number(&mut encoded).unwrap_or(0) as usize
}

/// The outer `None` is an error.
fn nullable<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match number(input)? {
        -1 => Some(None),
        length => input.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

fn take<'a: 'h, 'h>(
    batch: &BatchHeader,
    input: &mut &'a [u8],
    headers: &'h mut Headers<'a>,
) -> Option<Record<'h>> {
    let body = &mut nullable(input)??.get(1..)?;
    let own_time = batch.base_time.wrapping_add(long(body)?);
    let nth = u32::try_from(number(body)?).ok()?;
    let key = nullable(body)?;
    let value = nullable(body)?;
    headers.clear();
    for _ in 0..number(body).filter(|count| (0..=HEADERS_MAX).contains(count))? {
        headers.push((str::from_utf8(nullable(body)??).ok()?, nullable(body)?));
    }
    let time_ms = u64::try_from(if batch.has(LOG_APPEND_TIME) { batch.max_time } else { own_time }).ok();
    body.is_empty().then_some(Record { nth, key, value, headers, time_ms })
}

/// Passes each record to `visit`, with its encoded bytes.
pub(crate) fn for_each(
    batch: &BatchHeader,
    mut plain: &[u8],
    mut visit: impl FnMut(&Record<'_>, &[u8]),
) -> Result<(), BatchError> {
    let mut headers = Vec::new();
    let mut previous = None;
    for _ in 0..batch.records {
        let start = plain;
        let record =
            take(batch, &mut plain, &mut headers).ok_or(BatchError::Invalid("a record is malformed"))?;
        if previous.replace(record.nth) >= Some(record.nth) || record.nth > batch.last_delta {
            return Err(BatchError::Invalid("the offsets of the records are not in order"));
        }
        visit(&record, &start[..start.len() - plain.len()]);
    }
    plain.is_empty().then_some(()).ok_or(BatchError::Invalid("bytes follow the last record"))
}

fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

/// Appends a record to a batch's body, and updates the header's count and times.
pub(crate) fn push(batch: &mut BatchHeader, body: &mut Vec<u8>, record: &Record<'_>) {
    fn field(bytes: Option<&[u8]>) -> (u64, &[u8]) {
        (zigzag(bytes.map_or(-1, |bytes| bytes.len() as i64)), bytes.unwrap_or_default())
    }
    let time = record.time_ms.and_then(|ms| i64::try_from(ms).ok()).unwrap_or(-1);
    if batch.records == 0 {
        batch.base_time = time;
    }
    batch.records += 1;
    batch.max_time = batch.max_time.max(time);
    let bare = |number: i64| (zigzag(number), &[][..]);
    let time_delta = time.wrapping_sub(batch.base_time);
    let count = record.headers.len() as i64;
    let headers =
        record.headers.iter().flat_map(|(name, value)| [field(Some(name.as_bytes())), field(*value)]);
    let fields = [
        bare(0),
        bare(time_delta),
        bare(record.nth.into()),
        field(record.key),
        field(record.value),
        bare(count),
    ];
    let fields = fields.into_iter().chain(headers);
    let length: usize = fields.clone().map(|(number, bytes)| encoded_len_varint(number) + bytes.len()).sum();
    encode_varint(zigzag(length as i64), body);
    for (number, bytes) in fields {
        encode_varint(number, body);
        body.extend_from_slice(bytes);
    }
}
