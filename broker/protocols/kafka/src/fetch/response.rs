//! Encodes a Fetch response. The codec would copy every batch, so this is done by hand.

use super::partition::Partition;
use crate::batch::header::{PREFIX_LEN, put_prefix};
use crate::partition_error;
use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::FetchTopic;

/// The first version with compact lengths and tagged fields.
const FLEXIBLE: i16 = 12;
/// The first version that names topics by id.
pub(super) const TOPIC_IDS: i16 = 13;
/// A smaller batch is copied, because that is cheaper than a scattered write.
const SHARED_BYTES_MIN: usize = 4096;

struct Writer {
    version: i16,
    chunks: Vec<Bytes>,
    out: BytesMut,
}

/// `partitions` has the partitions of all `topics`, in order.
pub(super) fn encode(
    version: i16,
    error: Option<ResponseError>,
    topics: &[FetchTopic],
    partitions: &[Partition],
) -> Vec<Bytes> {
    let mut writer =
        Writer { version, chunks: Vec::new(), out: BytesMut::with_capacity(512 + 64 * partitions.len()) };
    writer.out.put_i32(0); // throttle time
    if version >= 7 {
        writer.out.put_i16(error.map_or(0, |error| error.code()));
        writer.out.put_i32(0); // no session
    }
    writer.length(topics.len());
    let mut rest = partitions.iter();
    for topic in topics {
        writer.topic_name(topic);
        writer.length(topic.partitions.len());
        rest.by_ref().take(topic.partitions.len()).for_each(|partition| writer.partition(partition));
        writer.end_struct();
    }
    writer.end_struct();
    writer.chunks.push(writer.out.freeze());
    writer.chunks
}

impl Writer {
    fn length(&mut self, length: usize) {
        match self.version {
            FLEXIBLE.. => prost::encoding::encode_varint(length as u64 + 1, &mut self.out),
            _ => self.out.put_u32(length as u32),
        }
    }

    fn end_struct(&mut self) {
        if self.version >= FLEXIBLE {
            self.out.put_u8(0);
        }
    }

    fn topic_name(&mut self, topic: &FetchTopic) {
        match self.version {
            TOPIC_IDS.. => return self.out.put_slice(topic.topic_id.as_bytes()),
            FLEXIBLE => self.length(topic.topic.len()),
            _ => self.out.put_u16(topic.topic.len() as u16),
        }
        self.out.put_slice(topic.topic.as_bytes());
    }

    fn partition(&mut self, partition: &Partition) {
        self.out.put_i32(partition.key.1);
        // An error after some batches is reported to the next request.
        self.out.put_i16(
            partition.error.filter(|_| partition.batches.is_empty()).map_or(0, |error| error.code()),
        );
        let offsets =
            partition.bounds.map_or([-1; 3], |it| [it.end, it.stable, it.first].map(|index| index as i64));
        offsets[..if self.version >= 5 { 3 } else { 2 }].iter().for_each(|offset| self.out.put_i64(*offset));
        self.length(0); // aborted transactions: their batches are left out
        if self.version >= 11 {
            self.out.put_i32(-1); // no preferred replica
        }
        self.length(partition.batches.iter().map(|(_, batch)| batch.len()).sum());
        let epoch = partition.reader.as_deref().map_or(-1, partition_error::leader_epoch);
        for (offset, batch) in &partition.batches {
            put_prefix(&mut self.out, *offset, batch.len(), epoch);
            if batch.len() < SHARED_BYTES_MIN {
                self.out.put_slice(&batch[PREFIX_LEN..]);
            } else {
                self.chunks.extend([self.out.split().freeze(), batch.slice(PREFIX_LEN..)]);
            }
        }
        self.end_struct();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::BatchHeader;
    use geminga_broker_core::topic::{Bounds, LogQuery};
    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::protocol::{Encodable as _, StrBytes};
    use uuid::Uuid;

    #[test]
    fn every_version_matches_the_codec() {
        let (name, id) = (StrBytes::from_static_str("t"), Uuid::from_u128(9));
        let batches = [10, 5000].map(|size| BatchHeader::EMPTY.seal(&vec![1; size]));
        let partitions = [Partition {
            key: (id, 3),
            reader: None,
            error: None,
            query: LogQuery { from: 0, bytes_max: 0, committed_only: true, prefers_compacted: false },
            bounds: Some(Bounds { first: 1, stable: 2, end: 4 }),
            batches: batches.iter().map(|batch| (0, batch.clone())).collect(),
            is_full: false,
        }];
        let asked = FetchTopic::default().with_topic(name.clone().into()).with_topic_id(id);
        let asked = [asked.with_partitions(vec![Default::default()])];
        let data =
            PartitionData::default().with_partition_index(3).with_records(Some(batches.concat().into()));
        let data = data.with_log_start_offset(1).with_last_stable_offset(2).with_high_watermark(4);
        let topic = FetchableTopicResponse::default().with_topic(name.into()).with_topic_id(id);
        let response = FetchResponse::default().with_responses(vec![topic.with_partitions(vec![data])]);
        for version in 4..=17 {
            let mut expected = BytesMut::new();
            response.encode(&mut expected, version).unwrap();
            assert_eq!(encode(version, None, &asked, &partitions).concat(), expected, "version {version}");
        }
    }
}
