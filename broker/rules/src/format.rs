//! Entry formats. An entry holds the bytes that the producer sent, so only the producer's protocol can parse it.

use crate::replication::SourcePosition;
use crate::stored_message::{QueueMessage, StoredMessage};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::{Header, Kind, Payload};
use geminga_broker_catalog::clusters::PREFIX;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_catalog::{NamespaceError, Namespaces};
use geminga_broker_dispatch::ChunkRef;
use geminga_broker_schema::SchemaVersion;
use geminga_common::ids::TransactionId;
use geminga_common::names::{NamespaceName, TopicName};
use std::collections::BTreeMap;
use std::sync::Arc;

pub use geminga_broker_storage::managed_ledger::ReadEntry;

/// The format in which subscriptions and the admin API return entries.
pub const NATIVE: Kind = Kind::Messages;

/// The properties of an entry that are not in its header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EntryInfo {
    /// The number of messages if the entry is a batch, else 0.
    pub batch_size: u32,
    /// The publish time by the producer's clock, in milliseconds since 1970.
    pub publish_ms: u64,
    /// The earliest time of delivery, in milliseconds since 1970.
    pub deliver_at_ms: Option<u64>,
    /// The hash of the entry's key, from [`geminga_broker_dispatch::hashing::sticky_hash`]; 0 unless it was requested.
    pub key_hash: u32,
    /// Whether it is another cluster's copy of an entry whose format [mixes keys](EntryFormat::mixes_keys).
    pub mixes_keys: bool,
    /// Set if the entry is one chunk of a larger message.
    pub chunk: Option<ChunkRef>,
    /// About how many bytes [`EntryFormat::unpack`] processes.
    pub unpacked_bytes: u32,
}

/// One message of an entry.
pub trait Message {
    /// The message's key.
    fn key(&self) -> Option<&str>;

    /// The message's key, even if it is not text.
    fn key_bytes(&self) -> Option<&[u8]> {
        self.key().map(str::as_bytes)
    }

    /// The time that the application has set, in milliseconds since 1970.
    fn event_time_ms(&self) -> Option<u64> {
        None
    }

    /// Whether the message has no value, so that it deletes its key from a compacted view.
    fn is_tombstone(&self) -> bool;

    /// Passes the name and value of each property to `visit`.
    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str));
}

/// A message in the form that all protocols convert from and to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Record<'a> {
    /// Its index within the entry. Compaction leaves gaps.
    pub nth: u32,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: Option<&'a [u8]>,
    /// Its headers in order. Names may repeat.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
    /// Its time by the producer's clock, in milliseconds since 1970.
    pub time_ms: Option<u64>,
}

impl Message for Record<'_> {
    fn key(&self) -> Option<&str> {
        str::from_utf8(self.key?).ok()
    }

    fn key_bytes(&self) -> Option<&[u8]> {
        self.key
    }

    fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str)) {
        for (name, value) in self.headers {
            str::from_utf8(value.unwrap_or_default()).into_iter().for_each(|value| visit(name, value));
        }
    }
}

impl Message for StoredMessage {
    fn key(&self) -> Option<&str> {
        self.metadata.as_ref()?.key.as_deref()
    }

    fn is_tombstone(&self) -> bool {
        self.payload.is_empty()
    }

    fn properties<'a>(&'a self, visit: &mut dyn FnMut(&'a str, &'a str)) {
        for (name, value) in self.metadata.iter().flat_map(|it| &it.properties) {
            visit(name, value);
        }
    }
}

/// Builds the payload of one entry.
pub trait EntryEncoder {
    /// Adds the next message.
    fn push(&mut self, record: &Record<'_>);

    /// Names the Pulsar schema of all values, if the format can.
    fn set_schema_version(&mut self, _version: SchemaVersion) {}

    /// Gives the following messages an earliest time of delivery, in milliseconds since 1970, if the format can.
    fn set_delivery_time(&mut self, _at_ms: u64) {}

    /// Returns the payload, and its size before compression.
    fn finish(self: Box<Self>) -> Result<(Bytes, usize), Opaque>;
}

/// Why the messages of an entry cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Opaque {
    /// The entry is an encrypted batch.
    #[error("the batch is encrypted")]
    Encrypted,
    /// The entry is malformed, or too large when decompressed.
    #[error("{0}")]
    Malformed(String),
}

/// What becomes of the messages that [`EntryFormat::repack`] removes from a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    /// Placeholders without a key take their places, so that the others keep their indexes.
    Placeholder,
    /// They are left out.
    Omit,
}

/// What an entry shows of its sequence ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UndeclaredIds {
    /// Its messages can be read.
    Plain {
        /// The id of the first message.
        first: i64,
        /// The id of the last message.
        last: i64,
        /// A hash of the messages' key. `None` if they have several, so that their producer does not batch by key.
        key: Option<u32>,
        /// The ids of all messages, if they have one key and their ids are not consecutive.
        sparse: Vec<i64>,
    },
    /// An encrypted batch, with a hash of the encrypted key. Each instance of a producer has another.
    Encrypted(u32),
}

/// The new messages of a batch that repeats some. It still declares the sequence ids of the whole batch.
pub struct Remainder {
    /// Their batch.
    pub payload: Bytes,
    /// Their number.
    pub messages: u32,
}

/// Parses the entries of one protocol.
pub trait EntryFormat: Send + Sync {
    /// The `kind` in the header of this format's entries.
    fn kind(&self) -> Kind;

    /// Parses a payload; `None` if it is malformed. It runs on the topic's task, so it must not decompress or copy.
    fn inspect(&self, payload: &Bytes, hash_key: bool) -> Option<EntryInfo>;

    /// The name of the producer, and the highest sequence id in the entry; `None` if it is malformed or the
    /// protocol's producers have no names.
    fn origin(&self, _payload: &Bytes) -> Option<(String, i64)> {
        None
    }

    /// The only subscription that gets the entry. It is called for each delivery, so it must not parse other entries.
    fn addressee<'a>(&self, _payload: &'a Bytes) -> Option<&'a str> {
        None
    }

    /// Whether this format's clients use registry serializers, whose values start with a schema id.
    fn has_schema_ids(&self) -> bool {
        false
    }

    /// Whether this format's producers cannot batch by key, so that only their partition keeps the order of a key.
    fn mixes_keys(&self) -> bool {
        false
    }

    /// The Pulsar schema of the entry's values.
    fn schema_version(&self, _payload: &Bytes) -> Option<SchemaVersion> {
        None
    }

    /// Builds the same entry with another Pulsar schema, or without one.
    fn with_schema_version(&self, _payload: &Bytes, _version: Option<SchemaVersion>) -> Option<Bytes> {
        None
    }

    /// The transaction in which the entry was written. An entry that is published in one must name it.
    fn transaction(&self, _payload: &Bytes) -> Option<TransactionId> {
        None
    }

    /// The table whose shards decide the transactions of this format's idempotent producers.
    fn transaction_table(&self) -> Option<Table> {
        None
    }

    /// Adapts the rows of a shard from a backup to their new place. Returns false if a row is corrupt.
    fn restore_rows(
        &self,
        _table: Table,
        _rows: &mut BTreeMap<Bytes, Bytes>,
        _to: &RestoredNamespace,
    ) -> bool {
        true
    }

    /// The topics whose messages expire by a TTL among the rows of a shard, and not by a policy.
    fn declared_ttls(
        &self,
        _table: Table,
        _rows: &BTreeMap<Bytes, Bytes>,
        _namespace: &NamespaceName,
    ) -> Vec<(TopicName, DeclaredTtl)> {
        Vec::new()
    }

    /// Stores the retention that this format's readers need, for a topic that has such entries and no retention. `None`
    /// if they need none.
    fn adopt<'a>(
        &self,
        _namespaces: &'a Namespaces,
        _topic: &'a TopicName,
    ) -> Option<BoxFuture<'a, Result<(), NamespaceError>>> {
        None
    }

    /// The sequence of an idempotent producer's batch.
    fn sequence(&self, _payload: &Bytes) -> Option<BatchSequence> {
        None
    }

    /// Passes the entry's messages to `visit`, for a reader of another protocol. It is bounded like [`Self::unpack`].
    fn decode(&self, payload: &Bytes, count: u32, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque>;

    /// Like [`Self::decode`] for an entry of one message, with what [`Self::encoder`] needs to restore it exactly.
    fn decode_exactly(&self, payload: &Bytes, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        self.decode(payload, 1, visit)
    }

    /// Builds the payloads of a message's chunks, each with at most `bytes_max` of its value. `id` must be unique.
    fn split(&self, _record: &Record<'_>, _id: u64, _publish_ms: u64, _bytes_max: usize) -> Vec<Bytes> {
        Vec::new()
    }

    /// Builds the payload of a whole message from those of its chunks.
    fn join(&self, _chunks: Vec<Bytes>) -> Result<Bytes, Opaque> {
        Err(Opaque::Malformed("the format has no chunks".to_owned()))
    }

    /// Starts a payload that stands for an entry of another format, with the same message indexes.
    fn encoder(&self, header: &Header) -> Box<dyn EntryEncoder>;

    /// For a copy from another cluster: that cluster, and the position of the original if the entry has it.
    fn source(&self, _payload: &Bytes) -> Option<(String, Option<SourcePosition>)> {
        None
    }

    /// The sequence ids of an entry's `count` messages, if it does not declare both ends. Like [`Self::unpack`], it may
    /// decompress.
    fn undeclared_ids(&self, _payload: &Bytes, _count: u32) -> Option<UndeclaredIds> {
        None
    }

    /// Builds a batch without its messages up to the last one that `is_stored` names. `None` if that is none or all.
    fn without_stored(
        &self,
        _payload: &Bytes,
        _count: u32,
        _is_stored: &dyn Fn(i64) -> bool,
    ) -> Option<Remainder> {
        None
    }

    /// Passes each of the entry's `count` messages to `visit`, with its index, or none of them after an error.
    /// Time and memory must be bounded whatever the entry declares.
    fn unpack(
        &self,
        payload: &Bytes,
        count: u32,
        visit: &mut dyn FnMut(u32, &dyn Message),
    ) -> Result<(), Opaque> {
        self.decode(payload, count, &mut |record| visit(record.nth, record))
    }

    /// Appends the messages of an entry for a work queue. After an error, the entry is set aside.
    fn queue_messages(&self, _read: &ReadEntry, _out: &mut Vec<QueueMessage>) -> Result<(), Opaque> {
        Err(Opaque::Malformed("work queues cannot read this format".to_owned()))
    }

    /// About how many bytes [`Self::queue_messages`] processes.
    fn queueing_cost(&self, _read: &ReadEntry) -> usize {
        0
    }

    /// Builds a batch with only some of its `count` messages.
    fn repack(
        &self,
        payload: &Bytes,
        count: u32,
        is_kept: &dyn Fn(u32) -> bool,
        removal: Removal,
    ) -> Result<Bytes, Opaque>;
}

/// The names and topic ids of a restored namespace, in the backup and now.
pub struct RestoredNamespace {
    /// Its name in the backup.
    pub old: NamespaceName,
    /// Its name now.
    pub new: NamespaceName,
    /// The old and the new storage id of each topic and partition, by local name.
    pub topic_ids: BTreeMap<String, (u64, u64)>,
    /// The time of the restore, in milliseconds since 1970.
    pub now_ms: u64,
}

/// A time to live that a protocol applies to a topic's messages.
pub struct DeclaredTtl {
    /// Its length in milliseconds.
    pub ms: u64,
    /// The key and value of a row of the topic that exempts the messages which it has at its next load.
    pub exemption: (Bytes, Bytes),
}

/// The formats that a broker knows.
#[derive(Clone, Default)]
pub struct EntryFormats(pub Vec<Arc<dyn EntryFormat>>);

impl EntryFormats {
    /// Parses an entry with the format that its header names.
    #[must_use]
    pub fn inspect(&self, read: &ReadEntry, hash_key: bool) -> Option<EntryInfo> {
        self.of(read.entry.header.kind).ok()?.inspect(&read.entry.payload, hash_key)
    }

    /// The format of a kind of entry.
    pub fn of(&self, kind: Kind) -> Result<&dyn EntryFormat, Opaque> {
        let format = self.0.iter().find(|format| format.kind() == kind);
        format.map(Arc::as_ref).ok_or_else(|| Opaque::Malformed("unknown entry format".to_owned()))
    }

    /// See [`EntryFormat::decode`].
    pub fn decode(&self, read: &ReadEntry, visit: &mut dyn FnMut(&Record<'_>)) -> Result<(), Opaque> {
        self.of(read.entry.header.kind)?.decode(&read.entry.payload, read.entry.header.messages, visit)
    }

    /// See [`EntryFormat::join`].
    pub fn join(&self, chunks: Vec<Bytes>) -> Result<Bytes, Opaque> {
        self.of(NATIVE)?.join(chunks)
    }

    /// The [`NATIVE`] chunks for an entry of one message. Empty if it is malformed.
    pub fn split(
        &self,
        kind: Kind,
        payload: &Bytes,
        id: u64,
        publish_ms: u64,
        bytes_max: usize,
    ) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        if let (Ok(own), Ok(native)) = (self.of(kind), self.of(NATIVE)) {
            _ = own.decode_exactly(payload, &mut |record| {
                chunks = native.split(record, id, publish_ms, bytes_max)
            });
        }
        chunks
    }

    /// The entry's payload in another format, and its size before compression.
    pub fn convert(&self, read: &ReadEntry, to: Kind) -> Result<(Bytes, usize), Opaque> {
        let mut encoder = self.of(to)?.encoder(&read.entry.header);
        if let Some(at_ms) = self.delivery_time(read) {
            encoder.set_delivery_time(at_ms);
        }
        if let Some(version) = self.of(read.entry.header.kind)?.schema_version(&read.entry.payload) {
            encoder.set_schema_version(version);
        }
        self.decode(read, &mut |record| encoder.push(record))?;
        encoder.finish()
    }

    /// See [`EntryInfo::deliver_at_ms`]. Only native entries can have one.
    pub fn delivery_time(&self, read: &ReadEntry) -> Option<u64> {
        (read.entry.header.kind == NATIVE).then(|| self.inspect(read, false)?.deliver_at_ms)?
    }

    /// Whether a redrive has stored the entry for another subscription. A reader without one passes `None`.
    pub fn is_for_another(&self, read: &ReadEntry, subscription: Option<&str>) -> bool {
        let addressee = || self.of(NATIVE).ok()?.addressee(&read.entry.payload);
        read.entry.header.kind == NATIVE && addressee().is_some_and(|name| Some(name) != subscription)
    }

    /// See [`EntryFormat::mixes_keys`]. The entry must have been converted.
    pub fn mixes_keys(&self, read: &ReadEntry) -> bool {
        read.converted_from.is_some_and(|kind| self.of(kind).is_ok_and(EntryFormat::mixes_keys))
    }

    /// See [`EntryFormat::sequence`].
    pub fn sequence(&self, read: &ReadEntry) -> Option<BatchSequence> {
        self.of(read.entry.header.kind).ok()?.sequence(&read.entry.payload)
    }

    /// The highest time by which a search finds a message of the entry. Native entries are found by their
    /// timestamp, because their event times are known only after decompression.
    pub fn highest_time(&self, read: &ReadEntry) -> u64 {
        let info = (read.entry.header.kind != NATIVE).then(|| self.inspect(read, false)).flatten();
        info.map_or(read.entry.header.timestamp_ms, |info| info.publish_ms)
    }

    /// Parses an entry that is about to be appended.
    pub fn inspect_new(&self, payload: &Payload) -> Option<EntryInfo> {
        self.of(Kind::Messages).ok()?.inspect(&payload.clone().into_bytes(), true)
    }

    /// See [`EntryFormat::undeclared_ids`].
    pub fn undeclared_ids(&self, kind: Kind, payload: &Bytes, count: u32) -> Option<UndeclaredIds> {
        self.of(kind).ok()?.undeclared_ids(payload, count)
    }

    /// See [`EntryFormat::transaction`].
    pub fn transaction(&self, read: &ReadEntry) -> Option<TransactionId> {
        self.of(read.entry.header.kind).ok()?.transaction(&read.entry.payload)
    }

    /// For a copy from another cluster: its key in the deduplication state, and the position of the original.
    pub fn source(&self, kind: Kind, payload: &Bytes) -> Option<(String, SourcePosition)> {
        let (cluster, position) = self.of(kind).ok()?.source(payload)?;
        Some((format!("{PREFIX}{cluster}"), position?))
    }

    /// See [`EntryFormat::source`].
    pub fn copied_from(&self, read: &ReadEntry) -> Option<(String, Option<SourcePosition>)> {
        self.of(read.entry.header.kind).ok()?.source(&read.entry.payload)
    }

    /// The producer name in a native entry that is about to be appended.
    pub fn producer_of_new(&self, payload: &Bytes) -> Option<String> {
        Some(self.of(Kind::Messages).ok()?.origin(payload)?.0)
    }

    /// See [`EntryFormat::origin`].
    pub fn origin(&self, read: &ReadEntry) -> Option<(String, i64)> {
        self.of(read.entry.header.kind).ok()?.origin(&read.entry.payload)
    }

    /// See [`EntryFormat::unpack`].
    pub fn unpack(&self, read: &ReadEntry, visit: &mut dyn FnMut(u32, &dyn Message)) -> Result<(), Opaque> {
        self.of(read.entry.header.kind)?.unpack(&read.entry.payload, read.entry.header.messages, visit)
    }

    /// See [`EntryFormat::repack`].
    pub fn repack(
        &self,
        read: &ReadEntry,
        is_kept: &dyn Fn(u32) -> bool,
        removal: Removal,
    ) -> Result<Bytes, Opaque> {
        self.of(read.entry.header.kind)?.repack(
            &read.entry.payload,
            read.entry.header.messages,
            is_kept,
            removal,
        )
    }

    /// About how many bytes unpacking the entries processes.
    pub fn unpacked_bytes(&self, entries: &[ReadEntry]) -> usize {
        entries
            .iter()
            .filter_map(|read| self.inspect(read, false))
            .map(|info| info.unpacked_bytes as usize)
            .sum()
    }

    /// The number of messages if the entry is a batch, else 0.
    pub fn batch_size(&self, read: &ReadEntry) -> u32 {
        self.inspect(read, false).map_or(0, |info| info.batch_size)
    }
}

/// Identifies a batch of an idempotent producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchSequence {
    /// The producer's id, below 2^63.
    pub producer: u64,
    /// The producer's epoch. Sequence numbers restart at 0 when it rises.
    pub epoch: u16,
    /// The sequence number of the first message. It wraps at 2^31.
    pub first: u32,
}

impl BatchSequence {
    const NAME_PREFIX: &str = "geminga-sequenced-";

    /// The producer name with which a native entry declares this producer at epoch 0. Its sequence id is `first`.
    #[must_use]
    pub fn producer_name(&self) -> String {
        format!("{}{}", Self::NAME_PREFIX, self.producer)
    }

    /// The inverse of [`Self::producer_name`].
    pub fn of_native((name, sequence_id): (String, i64)) -> Option<Self> {
        let producer = name.strip_prefix(Self::NAME_PREFIX)?.parse().ok()?;
        Some(Self { producer, epoch: 0, first: sequence_id.try_into().ok()? })
    }
}
