//! A ledger entry: an id, a fixed header, an opaque payload and one checksum over all three.
//!
//! The checksum also covers the ledger id, so a misdirected write is detected. The term, the LAC and the LAFR
//! (last add fully replicated) are sent beside an entry and are not covered by its checksum, so a recovery
//! write-back is byte-identical to the original write.
//!
//! # Header, 32 bytes, little endian
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 1 | kind: 1 messages, 2 cursor log, 3 side ledger, 4 Kafka record batch, 5 MQTT message, 6 AMQP message |
//! | 2 | 2 | flags, 0 |
//! | 4 | 4 | messages in this entry, ≥ 1 for kinds 1 and 4 to 6 |
//! | 8 | 8 | topic-wide index of the first message (kinds 1 and 4 to 6) |
//! | 16 | 8 | broker timestamp, ms since the Unix epoch |
//! | 24 | 6 | total header and payload bytes of all earlier entries in the ledger |
//! | 30 | 2 | reserved, 0 |
//!
//! The broker uses the timestamp and message index for seeks, expiry and statistics. It does not send them to
//! consumers as Pulsar broker-entry metadata. The writer fills in the byte offset, which lets recovery
//! compute the ledger's length from the last entry alone. An unknown version or kind is an error; such an
//! entry is never skipped.

use bytes::Bytes;
use geminga_common::checksum::Crc32c;
use geminga_common::ids::{EntryId, LedgerId, MessageIndex};

/// Size of an encoded [`Header`] in bytes.
pub const HEADER_LEN: usize = 32;

/// For shorter payloads, reading the bytes is cheaper than deriving the entry's CRC from a cached payload
/// CRC.
const CRC_CACHE_MIN_BYTES: usize = 8 << 10;

/// The type of an entry's payload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Kind {
    /// Messages as a Pulsar producer framed them: magic, CRC, metadata, payload.
    Messages,
    /// Records of a cursor log.
    CursorLog,
    /// A block of a side ledger, such as a topic's compacted view, or a part of one.
    Block,
    /// A record batch as a Kafka producer framed it.
    KafkaBatch,
    /// A message from an MQTT client.
    Mqtt,
    /// A message from an AMQP 0-9-1 client.
    Amqp,
}

/// The fixed header of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Header {
    /// Payload type.
    pub kind: Kind,
    /// How many messages the payload holds.
    pub messages: u32,
    /// Topic-wide index of the first message.
    pub first_index: MessageIndex,
    /// Time at which the broker accepted the entry, in ms since the Unix epoch.
    pub timestamp_ms: u64,
    /// Total header and payload bytes of all earlier entries in the ledger; below 2^48. Callers pass 0 and
    /// the writer fills it in.
    pub bytes_before: u64,
}

/// Error from decoding an entry header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HeaderError {
    /// The header has an unknown version number, probably because a newer Geminga wrote it.
    #[error("unsupported entry header version {0}; a newer Geminga version may have written it")]
    Version(u8),
    /// The entry kind is unknown to this version.
    #[error("unsupported entry kind {0}; a newer Geminga version may have written it")]
    Kind(u8),
    /// Flags or reserved bytes that this version does not know.
    #[error("entry header has unknown flags; a newer Geminga version may have written it")]
    Flags,
}

impl Header {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        out[0] = 1;
        out[1] = match self.kind {
            Kind::Messages => 1,
            Kind::CursorLog => 2,
            Kind::Block => 3,
            Kind::KafkaBatch => 4,
            Kind::Mqtt => 5,
            Kind::Amqp => 6,
        };
        out[4..8].copy_from_slice(&self.messages.to_le_bytes());
        out[8..16].copy_from_slice(&self.first_index.0.to_le_bytes());
        out[16..24].copy_from_slice(&self.timestamp_ms.to_le_bytes());
        debug_assert!(self.bytes_before < 1 << 48, "a ledger is rolled long before 2^48 bytes");
        out[24..30].copy_from_slice(&self.bytes_before.to_le_bytes()[..6]);
        out
    }

    /// Decodes a header.
    ///
    /// # Errors
    /// A version, kind or flag that this build does not know.
    pub fn decode(bytes: &[u8; HEADER_LEN]) -> Result<Self, HeaderError> {
        let kind = match (bytes[0], bytes[1]) {
            (1, 1) => Kind::Messages,
            (1, 2) => Kind::CursorLog,
            (1, 3) => Kind::Block,
            (1, 4) => Kind::KafkaBatch,
            (1, 5) => Kind::Mqtt,
            (1, 6) => Kind::Amqp,
            (1, kind) => return Err(HeaderError::Kind(kind)),
            (version, _) => return Err(HeaderError::Version(version)),
        };
        if bytes[2..4] != [0; 2] || bytes[30..32] != [0; 2] {
            return Err(HeaderError::Flags);
        }
        let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        Ok(Self {
            kind,
            messages: u32::from_le_bytes(bytes[4..8].try_into().expect("four bytes")),
            first_index: MessageIndex(word(8)),
            timestamp_ms: word(16),
            bytes_before: word(24),
        })
    }
}

/// An entry's payload, with its CRC32C cached if it has already been computed over these bytes. Equality
/// compares only the bytes. Cloning shares the buffer.
#[derive(Clone, Default)]
pub struct Payload {
    bytes: Bytes,
    crc: Option<u32>,
}

impl Payload {
    /// Wraps bytes whose CRC32C is already known; `crc` returns it. `crc` is not called for short payloads,
    /// where recomputing the checksum is cheaper than combining it.
    #[must_use]
    pub fn with_known_crc(bytes: Bytes, crc: impl FnOnce() -> u32) -> Self {
        let crc = (bytes.len() >= CRC_CACHE_MIN_BYTES).then(crc);
        Self { bytes, crc }
    }

    /// Returns the bytes and drops the cached checksum.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    fn add_to(&self, head: Crc32c) -> Crc32c {
        match self.crc {
            Some(crc) => head.append(crc, self.bytes.len() as u32),
            None => head.update(&self.bytes),
        }
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, crc: None }
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl std::ops::Deref for Payload {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Payload {}

impl std::hash::Hash for Payload {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.bytes.hash(state);
    }
}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.bytes.fmt(f)
    }
}

/// An entry as it is sent and stored. Cloning shares the payload.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    /// The entry's id in its ledger.
    pub id: EntryId,
    /// CRC32C over ledger, id, header and payload.
    pub crc: u32,
    /// Fixed header.
    pub header: Header,
    /// Opaque payload.
    pub payload: Payload,
}

impl Entry {
    /// Creates an entry and computes its checksum.
    #[must_use]
    pub fn new(ledger: LedgerId, id: EntryId, header: Header, payload: impl Into<Payload>) -> Self {
        let payload = payload.into();
        let head = head(ledger, id, &header);
        let crc = payload.add_to(head).value();
        // Cache the payload's CRC, derived from the entry CRC that was just computed.
        let len = payload.len() as u32;
        let payload = Payload::with_known_crc(payload.bytes, || head.tail_of(crc, len));
        Self { id, crc, header, payload }
    }

    /// Returns whether the checksum matches, given the ledger that the entry should belong to.
    #[must_use]
    pub fn verify(&self, ledger: LedgerId) -> bool {
        self.crc == self.payload.add_to(head(ledger, self.id, &self.header)).value()
    }

    /// Derives the payload's CRC32C from the entry's CRC without reading the payload. Returns `None` for
    /// short payloads, where reading is cheaper. Call it only after [`Entry::verify`] has succeeded. If a
    /// copy of the payload later differs from the verified bytes, it fails this checksum.
    #[must_use]
    pub fn payload_crc(&self, ledger: LedgerId) -> Option<u32> {
        let len = self.payload.len();
        (len >= CRC_CACHE_MIN_BYTES)
            .then(|| head(ledger, self.id, &self.header).tail_of(self.crc, len as u32))
    }

    /// Returns the size of the header and payload in bytes, as counted in size limits and ledger lengths.
    #[must_use]
    pub fn size(&self) -> usize {
        HEADER_LEN + self.payload.len()
    }
}

/// Computes the checksum of an entry.
#[must_use]
pub fn checksum(ledger: LedgerId, id: EntryId, header: &Header, payload: &[u8]) -> u32 {
    head(ledger, id, header).update(payload).value()
}

/// CRC state after the bytes that precede the payload: ledger id, entry id and header.
fn head(ledger: LedgerId, id: EntryId, header: &Header) -> Crc32c {
    let mut head = [0_u8; 16 + HEADER_LEN];
    head[..8].copy_from_slice(&ledger.0.to_le_bytes());
    head[8..16].copy_from_slice(&id.0.to_le_bytes());
    head[16..].copy_from_slice(&header.encode());
    Crc32c::new().update(&head)
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::checksum::crc32c;

    fn entry(payload: impl Into<Payload>) -> Entry {
        let header = Header {
            kind: Kind::Messages,
            messages: 1,
            first_index: MessageIndex(5),
            timestamp_ms: 6,
            bytes_before: 7,
        };
        Entry::new(LedgerId(1), EntryId(2), header, payload)
    }

    #[test]
    fn cached_payload_crc_matches_computed_crc() {
        for len in [0, 1, CRC_CACHE_MIN_BYTES - 1, CRC_CACHE_MIN_BYTES, 100_000] {
            let bytes: Bytes = (0..len).map(|n| (n * n / 5) as u8).collect();
            let passed = entry(bytes.clone());
            let known = entry(Payload::with_known_crc(bytes.clone(), || crc32c(&bytes)));
            assert_eq!(passed, known);
            assert!(passed.verify(LedgerId(1)) && !passed.verify(LedgerId(2)));
            // An entry received from a peer has no cached payload CRC.
            let read = Entry { payload: bytes.clone().into(), ..passed };
            assert!(read.verify(LedgerId(1)) && !read.verify(LedgerId(2)));
            let sum = (len >= CRC_CACHE_MIN_BYTES).then(|| crc32c(&bytes));
            assert_eq!((read.payload_crc(LedgerId(1)), known.payload_crc(LedgerId(1))), (sum, sum));
        }
    }

    #[test]
    fn modified_payload_or_crc_fails_verification() {
        let good = entry(vec![1; CRC_CACHE_MIN_BYTES]);
        let mut bytes = vec![1; CRC_CACHE_MIN_BYTES];
        bytes[CRC_CACHE_MIN_BYTES / 2] = 2;
        assert!(!Entry { payload: bytes.clone().into(), ..good.clone() }.verify(LedgerId(1)));
        assert!(!Entry { crc: good.crc ^ 1, ..good }.verify(LedgerId(1)));
    }
}
