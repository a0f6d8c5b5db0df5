//! Turns entries into single messages: joins chunks, decompresses, and splits batches.

use super::frames::{EntryHead, EntryId};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use geminga_proto::batch::BatchIter;
use geminga_proto::compression::{UNCOMPRESSED_BYTES_MAX, decompress};
use geminga_proto::payload::parse_payload;
use geminga_proto::pulsar::{CompressionType, MessageIdData, MessageMetadata};
use prost::Message as _;
use std::collections::VecDeque;
use std::fmt;

/// The most messages in a batch. Each acknowledgement costs one bit for every message of its batch.
pub(super) const BATCH_MAX: u32 = 1 << 16;
/// The most chunked messages of one consumer that are incomplete at a time.
const INCOMPLETE_MAX: usize = 100;
/// The most chunks of one message.
const CHUNKS_MAX: i32 = 1 << 16;

/// The id of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MessageId {
    /// `None` in a non-partitioned topic.
    pub partition: Option<u32>,
    /// The entry that holds the message.
    pub entry: EntryId,
    /// The message's index and the size of its batch.
    pub batch: Option<(u32, u32)>,
}

impl MessageId {
    /// Encodes the id as the Java client's `toByteArray` does, in base64.
    pub fn encode(self) -> String {
        let data = MessageIdData {
            ledger_id: self.entry.0,
            entry_id: self.entry.1,
            partition: self.partition.map(|index| index as i32),
            batch_index: self.batch.map(|(index, _)| index as i32),
            batch_size: self.batch.map(|(_, size)| size as i32),
            ..Default::default()
        };
        STANDARD.encode(data.encode_to_vec())
    }

    /// Decodes the result of [`Self::encode`]. A batch index needs the size of its batch.
    pub fn decode(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text).ok().filter(|bytes| !bytes.is_empty())?;
        let data = MessageIdData::decode(&bytes[..]).ok()?;
        let batch = u32::try_from(data.batch_index()).ok().map(|index| (index, data.batch_size() as u32));
        let partition = data.partition().try_into().ok();
        let entry = EntryId(data.ledger_id, data.entry_id);
        batch.is_none_or(|(index, size)| index < size && size <= BATCH_MAX).then_some(Self {
            partition,
            entry,
            batch,
        })
    }
}

/// Formats the id as `ledger:entry:partition`, followed by the batch index if there is one.
impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}",
            self.entry.0 as i64,
            self.entry.1 as i64,
            self.partition.map_or(-1, i64::from)
        )?;
        self.batch.map_or(Ok(()), |(index, _)| write!(f, ":{index}"))
    }
}

/// One message for a consumer.
pub struct Received {
    /// The message's id.
    pub id: MessageId,
    /// The entries of a chunked message before the last one, which `id` names.
    pub chunks: Vec<EntryId>,
    /// The number of earlier deliveries.
    pub redelivery_count: u32,
    /// The decoded metadata.
    pub metadata: MessageMetadata,
    /// The payload, decompressed unless it is encrypted.
    pub payload: Bytes,
}

/// An entry with decoded metadata, or all entries of a chunked message.
pub struct Entry {
    pub(super) head: EntryHead,
    /// `None` in a non-partitioned topic.
    pub partition: Option<u32>,
    pub(super) chunks: Vec<EntryId>,
    /// The decoded metadata.
    pub metadata: MessageMetadata,
    payload: Bytes,
}

impl Entry {
    /// Decodes the metadata of an entry in Pulsar's format.
    pub fn parse(partition: Option<u32>, head: EntryHead, bytes: Bytes) -> Result<Self, String> {
        let parts = parse_payload(bytes).map_err(|error| error.to_string())?;
        let metadata = MessageMetadata::decode(parts.metadata_bytes()).map_err(|error| error.to_string())?;
        Ok(Self { head, partition, chunks: Vec::new(), metadata, payload: parts.payload_bytes() })
    }

    /// The permits that the entry has used.
    pub(super) fn permits(&self) -> u32 {
        match &self.head.ack_set[..] {
            [] => self.metadata.num_messages_in_batch().clamp(1, BATCH_MAX as i32) as u32,
            words => words.iter().map(|word| word.count_ones()).sum(),
        }
    }

    /// Whether the payload is encrypted.
    pub fn is_encrypted(&self) -> bool {
        !self.metadata.encryption_keys.is_empty()
    }

    /// Checks the whole entry, and returns its unacknowledged messages. An encrypted entry stays one message.
    pub fn unpack(mut self) -> Result<Messages, String> {
        if self.is_encrypted() {
            return Ok(Messages { entry: Some(self), batch: None });
        }
        let codec = self.metadata.compression.take();
        let size = self.metadata.uncompressed_size() as usize;
        if let Some(codec) = codec.filter(|codec| *codec != CompressionType::None as i32) {
            self.payload = decompress(codec, size, &self.payload).map_err(|error| error.to_string())?.into();
        }
        let Some(count) = self.metadata.num_messages_in_batch.take() else {
            return Ok(Messages { entry: Some(self), batch: None });
        };
        if !(1..=BATCH_MAX as i32).contains(&count) {
            return Err(format!("a batch must have 1 to {BATCH_MAX} messages, not {count}"));
        }
        let members = BatchIter::new(self.payload.clone(), count);
        members.clone().try_for_each(|member| member.map(drop)).map_err(|error| error.to_string())?;
        Ok(Messages { entry: Some(self), batch: Some((members.zip(0..), count as u32)) })
    }
}

/// The messages of one entry. They are built one at a time, because a batch may hold many.
#[derive(Default)]
pub struct Messages {
    entry: Option<Entry>,
    batch: Option<(std::iter::Zip<BatchIter, std::ops::RangeFrom<u32>>, u32)>,
}

impl Iterator for Messages {
    type Item = Received;

    fn next(&mut self) -> Option<Received> {
        let Some((members, size)) = &mut self.batch else {
            let Entry { head, partition, chunks, metadata, payload } = self.entry.take()?;
            let id = MessageId { partition, entry: head.id, batch: None };
            return Some(Received { id, chunks, redelivery_count: head.redelivery_count, metadata, payload });
        };
        let Entry { head, partition, metadata, .. } = self.entry.as_ref()?;
        let is_unacknowledged = |index: u32| {
            let word = head.ack_set.get(index as usize / 64);
            head.ack_set.is_empty() || word.is_some_and(|word| word >> (index % 64) & 1 == 1)
        };
        let (member, index) = members.find(|(_, index)| is_unacknowledged(*index))?;
        let member = member.ok()?;
        let metadata = MessageMetadata {
            publish_time: metadata.publish_time,
            schema_version: metadata.schema_version.clone(),
            properties: member.metadata.properties,
            partition_key: member.metadata.partition_key,
            partition_key_b64_encoded: member.metadata.partition_key_b64_encoded,
            ordering_key: member.metadata.ordering_key,
            event_time: member.metadata.event_time,
            null_value: member.metadata.null_value,
            ..Default::default()
        };
        let id = MessageId { partition: *partition, entry: head.id, batch: Some((index, *size)) };
        let chunks = Vec::new();
        let redelivery_count = head.redelivery_count;
        Some(Received { id, chunks, redelivery_count, metadata, payload: member.payload })
    }
}

struct Incomplete {
    key: (Option<u32>, Option<String>),
    entries: Vec<EntryId>,
    payload: BytesMut,
}

/// The chunked messages that have not fully arrived, oldest first.
#[derive(Default)]
pub struct Chunks(VecDeque<Incomplete>);

impl Chunks {
    /// Returns the entry if it is no chunk, and the whole message if it is the last one. A chunk that continues
    /// no message is skipped and stays unacknowledged.
    pub fn join(&mut self, mut entry: Entry) -> Result<Option<Entry>, String> {
        let total = entry.metadata.num_chunks_from_msg();
        let index = entry.metadata.chunk_id() as usize;
        if total <= 1 {
            return Ok(Some(entry));
        }
        let key = (entry.partition, entry.metadata.uuid.take());
        if index == 0 {
            self.0.retain(|message| message.key != key);
            // The oldest message is most likely one that its producer has given up.
            if self.0.len() == INCOMPLETE_MAX {
                self.0.pop_front();
            }
            self.0.push_back(Incomplete { key: key.clone(), entries: Vec::new(), payload: BytesMut::new() });
        }
        let continues = |message: &Incomplete| message.key == key && message.entries.len() == index;
        let Some(at) = self.0.iter().position(continues) else { return Ok(None) };
        let held: usize = self.0.iter().map(|message| message.payload.len()).sum();
        if total > CHUNKS_MAX || held + entry.payload.len() > UNCOMPRESSED_BYTES_MAX {
            return Err(format!(
                "chunked messages exceed {UNCOMPRESSED_BYTES_MAX} bytes or {CHUNKS_MAX} chunks"
            ));
        }
        self.0[at].payload.extend_from_slice(&entry.payload);
        if index + 1 < total as usize {
            self.0[at].entries.push(entry.head.id);
            return Ok(None);
        }
        let whole = |message: Incomplete| Entry {
            chunks: message.entries,
            payload: message.payload.freeze(),
            ..entry
        };
        Ok(self.0.remove(at).map(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn entry(id: u64, metadata: MessageMetadata, payload: &[u8]) -> Entry {
        let head = EntryHead { id: EntryId(1, id), redelivery_count: 0, ack_set: Vec::new(), epoch: 0 };
        Entry { head, partition: None, chunks: Vec::new(), metadata, payload: payload.to_vec().into() }
    }

    #[test]
    fn interleaved_and_repeated_chunks_are_joined() {
        let mut chunks = Chunks::default();
        let mut joined = Vec::new();
        let arrivals = [("x", 2), ("a", 0), ("b", 0), ("a", 1), ("a", 1), ("b", 1), ("a", 2), ("b", 2)];
        for ((uuid, index), id) in arrivals.into_iter().zip(0..) {
            let uuid = Some(uuid.to_owned());
            let chunk_id = Some(index);
            let metadata =
                MessageMetadata { uuid, chunk_id, num_chunks_from_msg: Some(3), ..Default::default() };
            let whole = chunks.join(entry(id, metadata, &[id as u8])).unwrap();
            joined.extend(whole.map(|whole| (whole.payload.to_vec(), whole.chunks.len())));
        }
        assert_eq!(joined, [(vec![1, 3, 6], 2), (vec![2, 5, 7], 2)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_id_round_trips(ledger: u64, entry: u64, partition: Option<u16>, index: Option<u8>, text: String) {
            let batch = index.map(|index| (index.into(), 256));
            let id = MessageId { partition: partition.map(u32::from), entry: EntryId(ledger, entry), batch };
            prop_assert_eq!(MessageId::decode(&id.encode()), Some(id));
            prop_assert_eq!(MessageId::decode(&format!("{text}!")), None);
        }

        #[test]
        fn a_false_count_or_size_is_refused(count: i32, size in 1u32 << 20.., codec in 1..5, payload: Vec<u8>) {
            let batch = MessageMetadata { num_messages_in_batch: Some(count), ..Default::default() };
            prop_assert!(entry(0, batch, &payload).unpack().is_err());
            let bomb = MessageMetadata { compression: Some(codec), uncompressed_size: Some(size), ..Default::default() };
            prop_assert!(entry(0, bomb, &payload).unpack().is_err());
        }
    }
}
