//! The codec's messages, with replacements for those whose latest version it lacks. These versions only insert fields
//! of a fixed size, so the codec still does the rest.

pub(crate) use kafka_protocol::messages::*;

use super::Writer;
use anyhow::{Context as _, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_broker_topic::CursorProgress;
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use kafka_protocol::{ResponseError, messages as codec};
use std::collections::BTreeSet;
use uuid::Uuid;

/// The epochs that open and close a share session.
pub(crate) const OPENING_EPOCH: i32 = 0;
pub(crate) const CLOSING_EPOCH: i32 = -1;
/// The bytes between the member id and the fields that version 2 of ShareFetch adds.
const FETCH_NUMBERS: usize = 24;

/// Splits a request after its group id, its member id and `more` bytes.
fn split_after_ids(body: &[u8], more: usize) -> anyhow::Result<(&[u8], &[u8])> {
    let mut rest = body;
    for _ in 0..2 {
        let length = prost::encoding::decode_varint(&mut rest)?.saturating_sub(1);
        rest = rest.get(length as usize..).context("an id exceeds the frame")?;
    }
    body.split_at_checked(body.len() - rest.len() + more).context("the request is incomplete")
}

/// Decodes version 1 of a share request, and the `N` bytes that version 2 inserts.
fn decode_share<T: Decodable, const N: usize>(
    buf: &mut impl ByteBuf,
    version: i16,
    at: usize,
) -> anyhow::Result<(T, [u8; N])> {
    let mut body = buf.get_bytes(buf.remaining());
    let mut added = [0; N];
    if version >= 2 {
        let (head, rest) = split_after_ids(&body, at)?;
        let (fields, tail) = rest.split_first_chunk().context("the request is incomplete")?;
        added = *fields;
        body = [head, tail].concat().into();
    }
    let request = T::decode(&mut body, 1)?;
    ensure!(body.is_empty(), "bytes follow the request");
    Ok((request, added))
}

/// ShareFetch, or a ShareAcknowledge as a fetch of no records.
#[derive(Clone, Default)]
pub(crate) struct ShareFetchRequest {
    pub(crate) base: codec::ShareFetchRequest,
    /// Whether `max_records` holds even within a batch.
    pub(crate) limits_records: bool,
    pub(crate) is_renewal: bool,
    pub(crate) only_acknowledges: bool,
}

impl ShareFetchRequest {
    /// The group id and the member id, unless one is missing.
    pub(crate) fn session_key(&self) -> Option<(String, String)> {
        let group = self.base.group_id.as_ref()?.to_string();
        let member = self.base.member_id.as_ref()?.to_string();
        (!group.is_empty() && !member.is_empty()).then_some((group, member))
    }

    /// `expected` is the next epoch of the session, if it exists.
    pub(crate) fn check_epoch(&self, expected: Option<i32>) -> Result<(), ResponseError> {
        let mut partitions = self.base.topics.iter().flat_map(|it| &it.partitions);
        match (self.base.share_session_epoch, expected) {
            (OPENING_EPOCH, _) if self.only_acknowledges => Err(ResponseError::InvalidShareSessionEpoch),
            (OPENING_EPOCH, _) if partitions.any(|it| !it.acknowledgement_batches.is_empty()) => {
                Err(ResponseError::InvalidRequest)
            }
            (OPENING_EPOCH, _) | (CLOSING_EPOCH, Some(_)) => Ok(()),
            (_, None) => Err(ResponseError::ShareSessionNotFound),
            (epoch, Some(expected)) => {
                (epoch == expected).then_some(()).ok_or(ResponseError::InvalidShareSessionEpoch)
            }
        }
    }

    pub(crate) fn next_epoch(&self) -> i32 {
        self.base.share_session_epoch.checked_add(1).unwrap_or(1)
    }

    /// Changes the partitions of a session, of which it may have `max`.
    pub(crate) fn update(&self, partitions: &mut BTreeSet<(Uuid, i32)>, max: usize) {
        for topic in self.base.topics.iter().filter(|_| !self.only_acknowledges) {
            let room = max.saturating_sub(partitions.len());
            partitions
                .extend(topic.partitions.iter().take(room).map(|it| (topic.topic_id, it.partition_index)));
        }
        for topic in &self.base.forgotten_topics_data {
            topic.partitions.iter().for_each(|index| _ = partitions.remove(&(topic.topic_id, *index)));
        }
    }
}

impl Decodable for ShareFetchRequest {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> anyhow::Result<Self> {
        let (base, [mode, renewal]) = decode_share(buf, version, FETCH_NUMBERS)?;
        Ok(Self { base, limits_records: mode == 1, is_renewal: renewal != 0, only_acknowledges: false })
    }
}

impl Encodable for ShareFetchRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> anyhow::Result<()> {
        let mut base = BytesMut::new();
        self.base.encode(&mut base, 1)?;
        let (head, tail) = split_after_ids(&base, FETCH_NUMBERS)?;
        let added = [self.limits_records.into(), self.is_renewal.into()];
        [head, if version >= 2 { &added } else { &[] }, tail]
            .into_iter()
            .for_each(|part| buf.put_slice(part));
        Ok(())
    }

    fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
        Ok(self.base.compute_size(1)? + if version >= 2 { 2 } else { 0 })
    }
}

pub(crate) struct ShareAcknowledgeRequest(pub(crate) ShareFetchRequest);

impl Decodable for ShareAcknowledgeRequest {
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> anyhow::Result<Self> {
        let (request, [renewal]): (codec::ShareAcknowledgeRequest, _) =
            decode_share(buf, version, size_of::<i32>())?;
        let batch = |it: share_acknowledge_request::AcknowledgementBatch| {
            let batch = AcknowledgementBatch::default()
                .with_first_offset(it.first_offset)
                .with_last_offset(it.last_offset);
            batch.with_acknowledge_types(it.acknowledge_types)
        };
        let partition = |it: share_acknowledge_request::AcknowledgePartition| {
            let batches = it.acknowledgement_batches.into_iter().map(batch).collect();
            FetchPartition::default()
                .with_partition_index(it.partition_index)
                .with_acknowledgement_batches(batches)
        };
        let topics = request.topics.into_iter().map(|it| {
            FetchTopic::default()
                .with_topic_id(it.topic_id)
                .with_partitions(it.partitions.into_iter().map(partition).collect())
        });
        let base = codec::ShareFetchRequest::default()
            .with_group_id(request.group_id)
            .with_member_id(request.member_id)
            .with_share_session_epoch(request.share_session_epoch)
            .with_topics(topics.collect());
        Ok(Self(ShareFetchRequest {
            base,
            limits_records: false,
            is_renewal: renewal != 0,
            only_acknowledges: true,
        }))
    }
}

/// Both versions have the same fields.
#[derive(Clone)]
pub(crate) struct DescribeShareGroupOffsetsRequest(pub(crate) codec::DescribeShareGroupOffsetsRequest);

impl Decodable for DescribeShareGroupOffsetsRequest {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> anyhow::Result<Self> {
        Decodable::decode(buf, 0).map(Self)
    }
}

impl Encodable for DescribeShareGroupOffsetsRequest {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> anyhow::Result<()> {
        self.0.encode(buf, 0)
    }

    fn compute_size(&self, _: i16) -> anyhow::Result<usize> {
        self.0.compute_size(0)
    }
}

pub(crate) struct SharedTopic {
    pub(crate) name: StrBytes,
    pub(crate) id: Uuid,
    /// By index. There is no progress before the group has read the partition.
    pub(crate) partitions: Vec<(i32, Result<Option<CursorProgress>, ResponseError>)>,
}

pub(crate) struct ShareOffsets {
    pub(crate) group: StrBytes,
    pub(crate) topics: Result<Vec<SharedTopic>, ResponseError>,
}

/// Version 1 adds the lag of each partition.
pub(crate) struct DescribeShareGroupOffsetsResponse(pub(crate) Vec<ShareOffsets>);

impl DescribeShareGroupOffsetsResponse {
    fn chunks(&self, version: i16) -> Vec<Bytes> {
        let end_with_error = |writer: &mut Writer, error: Option<&ResponseError>| {
            writer.out.put_i16(error.map_or(0, ResponseError::code));
            writer.nullable_text(None);
            writer.end_struct();
        };
        let mut writer = Writer::new(true, 256);
        writer.out.put_i32(0); // throttle time
        writer.length(self.0.len());
        for ShareOffsets { group, topics } in &self.0 {
            writer.nullable_text(Some(group));
            writer.length(topics.as_ref().map_or(0, Vec::len));
            for SharedTopic { name, id, partitions } in topics.iter().flatten() {
                writer.nullable_text(Some(name));
                writer.out.put_slice(id.as_bytes());
                writer.length(partitions.len());
                for (index, result) in partitions {
                    let [start, lag] =
                        result.ok().flatten().map_or([-1; 2], |it| [it.start as i64, it.lag as i64]);
                    writer.out.put_i32(*index);
                    writer.out.put_i64(start);
                    writer.out.put_i32(-1); // no leader epoch
                    (version >= 1).then(|| writer.out.put_i64(lag));
                    end_with_error(&mut writer, result.as_ref().err());
                }
                writer.end_struct();
            }
            end_with_error(&mut writer, topics.as_ref().err());
        }
        writer.end_struct();
        writer.finish()
    }
}

impl Encodable for DescribeShareGroupOffsetsResponse {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> anyhow::Result<()> {
        self.chunks(version).iter().for_each(|chunk| buf.put_slice(chunk));
        Ok(())
    }

    fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
        Ok(self.chunks(version).iter().map(Bytes::len).sum())
    }
}
