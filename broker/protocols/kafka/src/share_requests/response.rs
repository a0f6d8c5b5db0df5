//! Encodes the responses to ShareFetch and ShareAcknowledge. The codec would copy every batch, and lacks version 2.

use crate::refusal::Refusal;
use crate::share::queue::{Acquired, Partition};
use crate::wire::Writer;
use bytes::{BufMut as _, Bytes};
use kafka_protocol::ResponseError;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct PartitionAnswer {
    pub(crate) refusal: Option<Refusal>,
    pub(crate) ack_error: Option<ResponseError>,
    pub(crate) acquired: Acquired,
}

#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) error: Option<ResponseError>,
    pub(crate) lock_ms: u32,
    pub(crate) partitions: BTreeMap<Partition, PartitionAnswer>,
}

fn put_error(writer: &mut Writer, error: Option<ResponseError>, message: Option<&str>) {
    writer.out.put_i16(error.map_or(0, |it| it.code()));
    writer.nullable_text(message);
}

/// Clients learn of a new leader from Metadata.
fn put_unknown_leader(writer: &mut Writer) {
    writer.out.put_i64(-1);
    writer.end_struct();
}

impl Answer {
    pub(crate) fn refused(error: ResponseError) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    fn encode(
        &self,
        has_lock_time: bool,
        put_partition: impl Fn(&mut Writer, &PartitionAnswer),
    ) -> Vec<Bytes> {
        let mut writer = Writer::new(true, 64 + 64 * self.partitions.len());
        writer.out.put_i32(0); // throttle time
        put_error(&mut writer, self.error, None);
        if has_lock_time {
            writer.out.put_u32(self.lock_ms);
        }
        let partitions: Vec<_> = self.partitions.iter().collect();
        let topics = || partitions.chunk_by(|a, b| a.0.0 == b.0.0);
        writer.length(topics().count());
        for topic in topics() {
            writer.out.put_slice(topic[0].0.0.as_bytes());
            writer.length(topic.len());
            for ((_, index), answer) in topic {
                writer.out.put_i32(*index);
                put_partition(&mut writer, answer);
                writer.end_struct();
            }
            writer.end_struct();
        }
        writer.length(0); // the addresses of new leaders
        writer.end_struct();
        writer.finish()
    }

    pub(crate) fn encode_fetch(&self) -> Vec<Bytes> {
        self.encode(true, |writer, PartitionAnswer { refusal, ack_error, acquired }| {
            let refusal = refusal.as_ref();
            put_error(writer, refusal.map(|it| it.error), refusal.and_then(|it| it.message.as_deref()));
            put_error(writer, *ack_error, None);
            put_unknown_leader(writer);
            writer.batches(&acquired.batches, -1);
            writer.length(acquired.runs.len());
            for (offsets, deliveries) in &acquired.runs {
                writer.out.put_u64(offsets.start);
                writer.out.put_u64(offsets.end - 1);
                writer.out.put_i16((*deliveries).try_into().unwrap_or(i16::MAX));
                writer.end_struct();
            }
        })
    }

    pub(crate) fn encode_acknowledge(&self, version: i16) -> Vec<Bytes> {
        self.encode(version >= 2, |writer, answer| {
            put_error(writer, answer.ack_error, None);
            put_unknown_leader(writer);
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::BatchHeader;
    use kafka_protocol::messages::{ShareAcknowledgeResponse, ShareFetchResponse};
    use kafka_protocol::protocol::Decodable as _;
    use uuid::Uuid;

    #[test]
    fn the_codec_reads_both_responses() {
        let batch = BatchHeader::EMPTY.seal(&[1; 5000]);
        let acquired =
            Acquired { batches: vec![(0, batch.clone())], runs: vec![(3..5, 2)], read_error: None };
        let refusal = Some(Refusal::new(ResponseError::KafkaStorageError, "why"));
        let failed = PartitionAnswer {
            refusal,
            ack_error: Some(ResponseError::InvalidRecordState),
            ..Default::default()
        };
        let partitions = [
            ((Uuid::max(), 7), PartitionAnswer { acquired, ..Default::default() }),
            ((Uuid::max(), 8), failed),
        ];
        let answer = Answer { error: None, lock_ms: 9, partitions: partitions.into() };
        let mut bytes = Bytes::from(answer.encode_fetch().concat());
        let fetched = ShareFetchResponse::decode(&mut bytes, 1).unwrap();
        let [first, second] = &fetched.responses[0].partitions[..] else { panic!("{fetched:?}") };
        let run = &first.acquired_records[0];
        assert_eq!(
            (first.records.as_ref(), run.first_offset, run.last_offset, run.delivery_count),
            (Some(&batch), 3, 4, 2)
        );
        assert_eq!((second.error_message.as_deref(), second.acknowledge_error_code), (Some("why"), 121));
        assert_eq!((fetched.acquisition_lock_timeout_ms, bytes.len()), (9, 0));
        let acknowledged =
            ShareAcknowledgeResponse::decode(&mut Bytes::from(answer.encode_acknowledge(1).concat()), 1);
        assert_eq!(acknowledged.unwrap().responses[0].partitions[1].error_code, 121);
    }
}
