//! The body of a chunk: a sequence of frames. Each is a kind (1 byte), a size (4 bytes) and its contents. Numbers are
//! little endian.
//!
//! | Kind | Contents |
//! |---|---|
//! | 1 | ledger id (8 bytes), entry id (8): the position of the next entry |
//! | 2 | an entry's header (32 bytes) and payload. It follows the previous entry in its ledger. |
//! | 3 | an [`Offloaded`] ledger, in Protocol Buffers |

use crate::file::FormatError;
use crate::image::{Fingerprint, Offloaded};
use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_common::checksum::{Crc32c, crc32c};
use geminga_common::ids::{EntryId, LedgerId, Position};
use prost::Message as _;
use std::ops::Range;

/// The size of an entry's header, whose contents the ledger protocol defines.
pub const HEADER_LEN: usize = 32;
const POSITION: u8 = 1;
const ENTRY: u8 = 2;
const OFFLOADED: u8 = 3;

/// An entry of a ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its position.
    pub position: Position,
    /// Its header.
    pub header: [u8; HEADER_LEN],
    /// Its payload.
    pub payload: Bytes,
}

impl Entry {
    /// The number of its payload's format.
    #[must_use]
    pub fn kind(&self) -> u8 {
        self.header[1]
    }

    /// The indexes of its messages. It is empty in a compacted view.
    #[must_use]
    pub fn indexes(&self) -> Range<u64> {
        let first = (&self.header[8..]).get_u64_le();
        first..first.saturating_add((&self.header[4..]).get_u32_le().into())
    }

    /// The broker's timestamp, in milliseconds since 1970.
    #[must_use]
    pub fn timestamp_ms(&self) -> u64 {
        (&self.header[16..]).get_u64_le()
    }
}

/// An item of a body.
#[derive(Clone, PartialEq, Debug)]
pub enum Frame {
    /// One entry.
    Entry(Entry),
    /// A whole ledger that stays in the cluster's object store.
    Offloaded(Offloaded),
}

impl Frame {
    /// The position of its first entry.
    #[must_use]
    pub fn position(&self) -> Position {
        match self {
            Self::Entry(entry) => entry.position,
            Self::Offloaded(offloaded) => Position::new(LedgerId(offloaded.ledger), EntryId(0)),
        }
    }

    /// Identifies its contents.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        let checksum = match self {
            Self::Entry(entry) => Crc32c::new().update(&entry.header).update(&entry.payload).value(),
            Self::Offloaded(offloaded) => crc32c(offloaded.key.as_bytes()),
        };
        let is_offloaded = matches!(self, Self::Offloaded(_));
        Fingerprint { position: self.position().into(), checksum, is_offloaded }
    }
}

/// Builds a body.
#[derive(Default)]
pub struct Writer {
    /// The frames so far.
    pub body: Vec<u8>,
    next: Option<Position>,
}

impl Writer {
    /// Appends an entry.
    pub fn entry(&mut self, position: Position, header: &[u8; HEADER_LEN], payload: &[u8]) {
        if self.next.replace(after(position)) != Some(position) {
            self.frame(POSITION, &position.ledger.0.to_le_bytes(), &position.entry.0.to_le_bytes());
        }
        self.frame(ENTRY, header, payload);
    }

    /// Makes space for entries with payloads of these sizes.
    pub fn reserve(&mut self, payloads: impl Iterator<Item = usize>) {
        const FRAME_START_LEN: usize = 5;
        const POSITION_LEN: usize = FRAME_START_LEN + 16;
        self.body
            .reserve(POSITION_LEN + payloads.map(|size| FRAME_START_LEN + HEADER_LEN + size).sum::<usize>());
    }

    /// Appends a reference to an offloaded ledger.
    pub fn offloaded(&mut self, ledger: &Offloaded) {
        self.frame(OFFLOADED, &ledger.encode_to_vec(), &[]);
    }

    fn frame(&mut self, kind: u8, start: &[u8], rest: &[u8]) {
        self.body.put_u8(kind);
        self.body.put_u32_le((start.len() + rest.len()) as u32);
        self.body.put_slice(start);
        self.body.put_slice(rest);
    }
}

/// The next position in the same ledger.
#[must_use]
pub fn after(position: Position) -> Position {
    Position::new(position.ledger, EntryId(position.entry.0.saturating_add(1)))
}

/// Encodes entries as a body.
#[must_use]
pub fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.reserve(entries.iter().map(|entry| entry.payload.len()));
    for entry in entries {
        writer.entry(entry.position, &entry.header, &entry.payload);
    }
    writer.body
}

/// Decodes a body. The payloads share its memory.
pub fn decode(body: Bytes) -> Result<Vec<Frame>, FormatError> {
    let mut frames = Vec::new();
    visit(body, |frame| frames.push(frame))?;
    Ok(frames)
}

/// Returns the last frame of a body.
pub fn last(body: Bytes) -> Result<Option<Frame>, FormatError> {
    let mut last = None;
    visit(body, |frame| last = Some(frame))?;
    Ok(last)
}

fn visit(mut body: Bytes, mut take: impl FnMut(Frame)) -> Result<(), FormatError> {
    let mut next = None;
    while !body.is_empty() {
        if let Some(frame) = decode_one(&mut body, &mut next).ok_or(FormatError::Corrupt("invalid frame"))? {
            take(frame);
        }
    }
    Ok(())
}

fn decode_one(body: &mut Bytes, next: &mut Option<Position>) -> Option<Option<Frame>> {
    let kind = body.try_get_u8().ok()?;
    let size = body.try_get_u32_le().ok()? as usize;
    let mut contents = (size <= body.len()).then(|| body.split_to(size))?;
    match kind {
        POSITION if size == 16 => {
            *next = Some(Position::new(LedgerId(contents.get_u64_le()), EntryId(contents.get_u64_le())));
            Some(None)
        }
        ENTRY => {
            let position = (*next)?;
            let header = *contents.first_chunk()?;
            *next = Some(after(position));
            contents.advance(HEADER_LEN);
            Some(Some(Frame::Entry(Entry { position, header, payload: contents })))
        }
        OFFLOADED => Some(Some(Frame::Offloaded(Offloaded::decode(contents).ok()?))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    fn entry(ledger: u64, id: u64, size: usize) -> Entry {
        let position = Position::new(LedgerId(ledger), EntryId(id));
        Entry { position, header: [9; HEADER_LEN], payload: vec![7; size].into() }
    }

    #[test]
    fn a_fingerprint_covers_the_header_and_the_payload_of_the_last_frame() {
        let of = |entries: &[Entry]| last(encode(entries).into()).unwrap().map(|frame| frame.fingerprint());
        let checksum = crc32c(&[&[9; HEADER_LEN][..], &[7, 7]].concat());
        let position = entry(3, 5, 2).position.into();
        let expected = Fingerprint { position, checksum, is_offloaded: false };
        assert_eq!(of(&[entry(3, 4, 1), entry(3, 5, 2)]), Some(expected));
        assert_eq!(of(&[]), None);
    }

    #[test]
    fn frames_match_their_golden_bytes() {
        let position = b"\x01\x10\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0";
        let frame = [&b"\x02\x21\0\0\0"[..], &[9; HEADER_LEN], &[7]].concat();
        assert_eq!(encode(&[entry(3, 4, 1), entry(3, 5, 1)]), [&position[..], &frame, &frame].concat());
        let mut writer = Writer::default();
        let ledger = Offloaded { ledger: 3, ..Offloaded::default() };
        writer.offloaded(&ledger);
        assert_eq!(writer.body, b"\x03\x02\0\0\0\x08\x03");
        assert_eq!(decode(writer.body.into()), Ok(vec![Frame::Offloaded(ledger)]));
    }

    #[test]
    fn entries_survive_encoding_and_no_corruption_panics() {
        let mut rng = Rng::seeded(1);
        for _ in 0..500 {
            let count = 1 + rng.below(6);
            let entries: Vec<_> =
                (0..count).map(|_| entry(rng.below(2), rng.below(3), rng.below(4) as usize)).collect();
            let mut body = encode(&entries);
            assert_eq!(decode(body.clone().into()), Ok(entries.into_iter().map(Frame::Entry).collect()));
            assert!(decode(body[..body.len() - 1].to_vec().into()).is_err());
            let at = rng.below(body.len() as u64) as usize;
            body[at] = rng.below(256) as u8;
            assert!(decode(body.into()).unwrap_or_default().len() as u64 <= count + 1);
        }
    }
}
