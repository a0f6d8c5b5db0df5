//! Encodes a Fetch response. The codec would copy every batch, so this is done by hand.

use super::partition::Partition;
use super::source::Source;
use crate::wire::Writer;
use bytes::{BufMut as _, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::FetchTopic;

/// The first version with compact lengths and tagged fields.
const FLEXIBLE: i16 = 12;
/// The first version that names topics by id.
pub(super) const TOPIC_IDS: i16 = 13;

/// `partitions` has the partitions of all `topics`, in order. `session` is its id, or 0 for none.
pub(super) fn encode(
    version: i16,
    session: Result<i32, ResponseError>,
    topics: &[FetchTopic],
    partitions: &[Partition],
) -> Vec<Bytes> {
    let mut writer = Writer::new(version >= FLEXIBLE, 512 + 64 * partitions.len());
    writer.out.put_i32(0); // throttle time
    if version >= 7 {
        writer.out.put_i16(session.err().map_or(0, |error| error.code()));
        writer.out.put_i32(session.unwrap_or(0));
    }
    let grouped = topics
        .iter()
        .scan(partitions, |rest, topic| Some((topic, rest.split_off(..topic.partitions.len())?)));
    let grouped = grouped.filter(|(_, own)| own.is_empty() || own.iter().any(|it| !it.is_omitted));
    writer.length(grouped.clone().count());
    for (topic, own) in grouped {
        match version {
            TOPIC_IDS.. => writer.out.put_slice(topic.topic_id.as_bytes()),
            _ => writer.nullable_text(Some(&topic.topic)),
        }
        let included = own.iter().filter(|it| !it.is_omitted);
        writer.length(included.clone().count());
        included.for_each(|partition| put_partition(&mut writer, version, partition));
        writer.end_struct();
    }
    writer.end_struct();
    writer.finish()
}

fn put_partition(writer: &mut Writer, version: i16, partition: &Partition) {
    writer.out.put_i32(partition.key.1);
    // An error after some batches is reported to the next request.
    writer
        .out
        .put_i16(partition.error.filter(|_| partition.batches.is_empty()).map_or(0, |error| error.code()));
    let offsets =
        partition.bounds.map_or([-1; 3], |it| [it.end, it.stable, it.first].map(|index| index as i64));
    offsets[..if version >= 5 { 3 } else { 2 }].iter().for_each(|offset| writer.out.put_i64(*offset));
    writer.length(0); // aborted transactions: their batches are left out
    if version >= 11 {
        writer.out.put_i32(-1); // no preferred replica
    }
    writer.batches(&partition.batches, partition.reader.as_ref().map_or(-1, Source::leader_epoch));
    writer.end_struct();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::BatchHeader;
    use bytes::BytesMut;
    use geminga_broker_rules::Bounds;
    use geminga_broker_topic::LogQuery;
    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::protocol::{Encodable as _, StrBytes};
    use uuid::Uuid;

    #[test]
    fn every_version_matches_the_codec() {
        let name = StrBytes::from_static_str("t");
        let id = Uuid::from_u128(9);
        let batches = [10, 5000].map(|size| BatchHeader::EMPTY.seal(&vec![1; size]));
        let partitions = [Partition {
            key: (id, 3),
            reader: None,
            error: None,
            query: LogQuery { from: 0, bytes_max: 0, committed_only: true, prefers_compacted: false },
            bounds: Some(Bounds { first: 1, stable: 2, end: 4 }),
            batches: batches.iter().map(|batch| (0, batch.clone())).collect(),
            is_full: false,
            is_omitted: false,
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
            assert_eq!(encode(version, Ok(0), &asked, &partitions).concat(), expected, "version {version}");
        }
    }
}
