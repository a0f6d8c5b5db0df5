//! Selects the committed records of a Fetch response, and rewrites their batches without the source's producer ids.
//!
//! A compacted batch is split at its gaps. Pulsar's clients could never acknowledge a message that is missing in a batch.

use crate::batch::compression::{compress, decompress};
use crate::batch::header::{BatchHeader, CHECKED_FROM, CODEC, CONTROL, HEADER_LEN, TRANSACTIONAL};
use crate::batch::records;
use crate::batch::validate::RECORDS_MAX;
use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes};
use geminga_bookie_client::entry::Kind;
use geminga_broker_rules::format::Record;
use geminga_broker_schema::SchemaVersion;
use geminga_broker_topic::NewBatch;
use geminga_common::checksum::crc32c;
use geminga_proto::compression::UNCOMPRESSED_BYTES_MAX;
use kafka_protocol::messages::fetch_response::PartitionData;
use std::collections::HashSet;

/// The bytes of a batch up to the end of its length.
const LENGTH_END: usize = 12;
/// The attribute with which the base time stands for the time at which compaction removes tombstones.
const DELETE_HORIZON: u16 = 1 << 6;
/// A smaller part of a split batch is not compressed again.
const COMPRESSED_BYTES_MIN: usize = 1024;

/// A batch that has committed records.
#[derive(Clone)]
pub(super) struct Committed {
    offset: u64,
    header: BatchHeader,
    body: Bytes,
}

/// One partition of a Fetch response.
pub(super) struct Fetched {
    /// Those that have committed records from the wanted offset on.
    pub(super) batches: Vec<Committed>,
    /// The offset of the next fetch.
    pub(super) next: u64,
    /// The epoch of the leader that wrote the last batch.
    pub(super) leader_epoch: Option<i32>,
}

/// What tells one record from another at the same offset.
#[derive(PartialEq, Eq)]
pub(super) struct Fingerprint {
    time_ms: Option<u64>,
    key: Option<u32>,
    value: Option<u32>,
}

pub(super) fn committed(data: PartitionData, from: u64) -> Result<Fetched> {
    let mut starts: Vec<_> = data
        .aborted_transactions
        .iter()
        .flatten()
        .map(|it| (it.first_offset as u64, it.producer_id.0))
        .collect();
    starts.sort_by(|a, b| b.cmp(a));
    let mut rest = data.records.unwrap_or_default();
    let mut aborted = HashSet::new();
    let mut batches = Vec::new();
    let mut next = from;
    let mut leader_epoch = None;
    // The last batch may be incomplete.
    while let Some(mut prefix) = rest.get(..LENGTH_END) {
        let offset = prefix.get_u64();
        let size = LENGTH_END + prefix.get_u32() as usize;
        if size > rest.len() {
            break;
        }
        let batch = rest.split_to(size);
        let header = BatchHeader::parse(&batch).with_context(|| format!("offset {offset}"))?;
        ensure!(crc32c(&batch[CHECKED_FROM..]) == header.crc, "checksum mismatch at offset {offset}");
        let end = offset.checked_add(u64::from(header.last_delta) + 1).context("invalid offset")?;
        while let Some((_, producer)) = starts.pop_if(|(first, _)| *first < end) {
            aborted.insert(producer);
        }
        if header.has(CONTROL) {
            aborted.remove(&header.producer);
        } else if end > next
            && header.records > 0
            && !(header.has(TRANSACTIONAL) && aborted.contains(&header.producer))
        {
            batches.push(Committed { offset, header, body: batch.slice(HEADER_LEN..) });
        }
        next = next.max(end);
        leader_epoch = Some((&batch[LENGTH_END..]).get_i32());
    }
    Ok(Fetched { batches, next, leader_epoch })
}

fn seal(header: BatchHeader, body: &[u8]) -> NewBatch {
    let header = BatchHeader { attributes: header.attributes & !TRANSACTIONAL, ..header }
        .with_schema_version(header.schema_version());
    NewBatch {
        kind: Kind::KafkaBatch,
        payload: header.seal(body).into(),
        messages: header.records,
        max_time_ms: header.max_time.max(0) as u64,
        sequence: None,
        is_transactional: false,
    }
}

impl Committed {
    /// A batch that has been copied.
    pub(super) fn stored(offset: u64, batch: &Bytes) -> Result<Self> {
        Ok(Self { offset, header: BatchHeader::parse(batch)?, body: batch.slice(HEADER_LEN..) })
    }

    /// The offset after its last record.
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.header.last_delta) + 1
    }

    /// The Pulsar schema of its values, if the source is Geminga.
    pub(super) fn schema_version(&self) -> Option<SchemaVersion> {
        self.header.schema_version()
    }

    pub(super) fn set_schema_version(&mut self, version: Option<SchemaVersion>) {
        self.header = self.header.with_schema_version(version);
    }

    /// `None` if it has no record at this offset.
    pub(super) fn fingerprint(&self, offset: u64) -> Result<Option<Fingerprint>> {
        let mut found = None;
        let plain = decompress(&self.header, &self.body, UNCOMPRESSED_BYTES_MAX)?;
        records::for_each(&self.header, &plain, |record, _| {
            if self.offset + u64::from(record.nth) == offset {
                let Record { time_ms, key, value, .. } = *record;
                found = Some(Fingerprint { time_ms, key: key.map(crc32c), value: value.map(crc32c) });
            }
        })?;
        Ok(found)
    }

    /// The batch with its offset, if it can be stored as one entry without being unpacked.
    pub(super) fn whole(&self, from: u64, bytes_max: usize) -> Option<(u64, NewBatch)> {
        let BatchHeader { records, last_delta, size, .. } = self.header;
        let is_whole =
            self.offset >= from && records - 1 == last_delta && records <= RECORDS_MAX && size <= bytes_max;
        is_whole.then(|| (self.offset, seal(self.header, &self.body)))
    }

    /// The runs of consecutive records from `from` on, each with its offset.
    pub(super) fn split(&self, from: u64, bytes_max: usize) -> Result<Vec<(u64, NewBatch)>> {
        let empty =
            BatchHeader { attributes: self.header.attributes & !DELETE_HORIZON, ..BatchHeader::EMPTY }
                .with_schema_version(self.schema_version());
        let mut runs: Vec<(u64, BatchHeader, Vec<u8>)> = Vec::new();
        records::for_each(
            &self.header,
            &decompress(&self.header, &self.body, UNCOMPRESSED_BYTES_MAX)?,
            |record, encoded| {
                let offset = self.offset + u64::from(record.nth);
                let continues = |(first, header, body): &(u64, BatchHeader, Vec<u8>)| {
                    first + u64::from(header.records) == offset
                        && header.records < RECORDS_MAX
                        && body.len() + encoded.len() <= bytes_max / 2
                };
                if offset >= from && !runs.last().is_some_and(continues) {
                    runs.push((offset, empty, Vec::new()));
                }
                if let Some((_, header, body)) = runs.last_mut() {
                    header.last_delta = header.records;
                    records::push(header, body, &Record { nth: header.last_delta, ..*record });
                }
            },
        )?;
        let finish = |(offset, mut header, body): (u64, BatchHeader, Vec<u8>)| {
            header.attributes &= if body.len() < COMPRESSED_BYTES_MIN { !CODEC } else { !0 };
            let batch = seal(header, &compress(&header, body)?);
            let size = batch.payload.len();
            ensure!(
                size <= bytes_max,
                "the record at offset {offset} has {size} bytes, and max_message_size is {bytes_max}"
            );
            Ok((offset, batch))
        };
        runs.into_iter().map(finish).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;
    use kafka_protocol::messages::fetch_response::AbortedTransaction;

    fn batch(offset: u64, attributes: u16, producer: i64, deltas: &[u32]) -> Vec<u8> {
        let last_delta = deltas.last().copied().unwrap_or(0);
        let mut header = BatchHeader { attributes, producer, last_delta, ..BatchHeader::EMPTY };
        let mut body = Vec::new();
        for &nth in deltas {
            records::push(
                &mut header,
                &mut body,
                &Record { nth, value: Some(&[7; 100]), ..Record::default() },
            );
        }
        [&offset.to_be_bytes(), &header.seal(&body)[8..]].concat()
    }

    fn log() -> Vec<u8> {
        let marker = CONTROL | TRANSACTIONAL;
        let batches = [
            (0, TRANSACTIONAL, 1, &[0, 1][..]),
            (2, 0, -1, &[0, 1, 3, 4, 7]),
            (10, marker, 1, &[0]),
            (11, TRANSACTIONAL, 1, &[0]),
            (12, marker, 1, &[0]),
        ];
        batches
            .map(|(offset, attributes, producer, deltas)| batch(offset, attributes, producer, deltas))
            .concat()
    }

    /// The offset and the size of each entry, and the next offset.
    fn copy(log: &[u8], from: u64, bytes_max: usize) -> Result<(Vec<(u64, u32)>, u64)> {
        let aborted = vec![AbortedTransaction::default().with_producer_id(1.into())];
        let data = PartitionData::default()
            .with_records(Some(Bytes::copy_from_slice(log)))
            .with_aborted_transactions(Some(aborted));
        let Fetched { batches, next, .. } = committed(data, from)?;
        let mut entries = Vec::new();
        for it in batches {
            entries.extend(
                it.whole(from, bytes_max)
                    .map_or_else(|| it.split(from, bytes_max), |whole| Ok(vec![whole]))?,
            );
        }
        Ok((entries.iter().map(|(offset, batch)| (*offset, batch.messages)).collect(), next))
    }

    #[test]
    fn only_committed_records_are_copied_in_runs_without_gaps() {
        assert_eq!(copy(&log(), 0, 1000).unwrap(), (vec![(2, 2), (5, 2), (9, 1), (11, 1)], 13));
        assert_eq!(copy(&log(), 6, 1000).unwrap().0, [(6, 1), (9, 1), (11, 1)]);
        assert_eq!(copy(&log(), 0, 200).unwrap().0[..2], [(2, 1), (3, 1)]);
        assert!(copy(&log(), 0, 100).unwrap_err().to_string().contains("max_message_size"));
        assert_eq!(copy(&log()[..log().len() - 1], 0, 1000).unwrap().1, 12);
    }

    #[test]
    fn a_corrupt_response_does_not_panic() {
        let rng = &mut Rng::seeded(1);
        for _ in 0..2000 {
            let mut log = log();
            let at = rng.below(log.len() as u64) as usize;
            log[at] = rng.next_u64() as u8;
            assert!(copy(&log, 0, 1000).map_or(true, |(entries, next)| entries.iter().all(|it| it.0 < next)));
        }
    }
}
