//! The stored form of log objects, seals, segments and manifests. All numbers are little endian.
//!
//! # Object header, 32 bytes
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | magic, `GWAL` |
//! | 4 | 1 | version, 1 |
//! | 5 | 1 | kind: 1 log object, 2 seal, 3 segment, 4 manifest |
//! | 6 | 2 | reserved, 0 |
//! | 8 | 8 | id of the write-ahead log |
//! | 16 | 8 | the number in the object's key |
//! | 24 | 4 | length of the body |
//! | 28 | 4 | CRC32C of the bytes before it, and for a manifest also of the body |
//!
//! A seal has no body. The body of a log object or a segment is a sequence of entries, sorted by ledger and id.
//!
//! # Entry
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | ledger id |
//! | 8 | 8 | entry id |
//! | 16 | 4 | the entry's checksum, which covers all other fields |
//! | 20 | 4 | length of the payload |
//! | 24 | 32 | entry header |
//! | 56 | | payload |

use crate::record::WalId;
use bytes::{Buf as _, BufMut as _, Bytes};
use geminga_bookie_client::entry::{self, Entry, Header};
use geminga_common::checksum::Crc32c;
use geminga_common::ids::{EntryId, LedgerId};

pub(crate) const HEADER_LEN: usize = 32;
const ENTRY_PREFIX_LEN: usize = 24 + entry::HEADER_LEN;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Log = 1,
    Seal = 2,
    Segment = 3,
    Manifest = 4,
}

/// Consecutive entries of one ledger, in their stored form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    pub(crate) ledger: LedgerId,
    pub(crate) first: u64,
    pub(crate) count: u32,
    pub(crate) bytes: Bytes,
}

impl Piece {
    pub(crate) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }
}

/// `checked` is the body if the header's checksum covers it.
pub(crate) fn header(kind: Kind, wal: WalId, number: u64, length: usize, checked: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER_LEN);
    out.put_slice(b"GWAL");
    out.put_slice(&[1, kind as u8, 0, 0]);
    out.put_u64_le(wal.0);
    out.put_u64_le(number);
    out.put_u32_le(length as u32);
    out.put_u32_le(Crc32c::new().update(&out).update(checked).value());
    out
}

/// `None` unless the object is whole, and of this kind, log and number.
pub(crate) fn body(object: &Bytes, kind: Kind, wal: WalId, number: u64) -> Option<Bytes> {
    let (stored, body) = object.split_at_checked(HEADER_LEN)?;
    let checked = if kind == Kind::Manifest { body } else { &[] };
    (stored == header(kind, wal, number, body.len(), checked)).then(|| object.slice(HEADER_LEN..))
}

/// Whether a header names this kind. Nothing is verified.
pub(crate) fn has_kind(header: &[u8], kind: Kind) -> bool {
    header.get(5) == Some(&(kind as u8))
}

pub(crate) fn seal(wal: WalId, number: u64) -> Bytes {
    header(Kind::Seal, wal, number, 0, &[]).into()
}

pub(crate) fn stored_len(entry: &Entry) -> usize {
    ENTRY_PREFIX_LEN + entry.payload.len()
}

pub(crate) fn put_entry(out: &mut Vec<u8>, ledger: LedgerId, entry: &Entry) {
    out.put_u64_le(ledger.0);
    out.put_u64_le(entry.id.0);
    out.put_u32_le(entry.crc);
    out.put_u32_le(entry.payload.len() as u32);
    out.put_slice(&entry.header.encode());
    out.put_slice(&entry.payload);
}

/// The ledger, id and stored length of the first entry. Its checksum is not verified.
fn peek(mut bytes: &[u8]) -> Option<(LedgerId, u64, usize)> {
    let available = bytes.len();
    let ledger = bytes.try_get_u64_le().ok()?;
    let id = bytes.try_get_u64_le().ok()?;
    let _crc = bytes.try_get_u32_le().ok()?;
    let length = ENTRY_PREFIX_LEN + bytes.try_get_u32_le().ok()? as usize;
    (length <= available && id < u64::MAX).then_some((LedgerId(ledger), id, length))
}

/// Cuts a body into pieces of at most `bytes_max`, or of one entry. Checksums are not verified.
pub(crate) fn pieces(body: &Bytes, bytes_max: usize) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    let mut start = 0;
    while start < body.len() {
        let (ledger, first, mut length) = peek(&body[start..])?;
        let mut count = 1;
        while let Some((next_ledger, id, more)) = peek(&body[start + length..])
            && (next_ledger, id) == (ledger, first + u64::from(count))
            && length + more <= bytes_max
        {
            count += 1;
            length += more;
        }
        pieces.push(Piece { ledger, first, count, bytes: body.slice(start..start + length) });
        start += length;
    }
    Some(pieces)
}

/// Decodes and verifies all entries of a piece. They share its buffer.
pub(crate) fn entries(piece: &Piece) -> Option<Vec<Entry>> {
    let mut rest = piece.bytes.clone();
    let next = |id| {
        let (_, _, length) = peek(&rest).filter(|it| (it.0, it.1) == (piece.ledger, id))?;
        let mut stored = rest.split_to(length);
        let prefix = stored.split_to(ENTRY_PREFIX_LEN);
        let crc = (&prefix[16..]).get_u32_le();
        let header = Header::decode(prefix.last_chunk()?).ok()?;
        Some(Entry { id: EntryId(id), crc, header, payload: stored.into() })
            .filter(|it| it.verify(piece.ledger))
    };
    (piece.first..piece.end()).map(next).collect::<Option<_>>().filter(|_| rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::ids::MessageIndex;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    fn entry(ledger: u64, id: u64, payload: Vec<u8>) -> (LedgerId, Entry) {
        let kind = entry::Kind::Messages;
        let first_index = MessageIndex(5);
        let header = Header { kind, messages: 1, first_index, timestamp_ms: 6, bytes_before: 7 };
        (LedgerId(ledger), Entry::new(LedgerId(ledger), EntryId(id), header, payload))
    }

    fn encode(all: &[(LedgerId, Entry)]) -> Vec<u8> {
        let mut body = Vec::new();
        all.iter().for_each(|(ledger, entry)| put_entry(&mut body, *ledger, entry));
        [header(Kind::Log, WalId(3), 4, body.len(), &[]), body].concat()
    }

    fn decode(object: Vec<u8>, bytes_max: usize) -> Option<Vec<(LedgerId, Entry)>> {
        let mut all = Vec::new();
        for piece in pieces(&body(&object.into(), Kind::Log, WalId(3), 4)?, bytes_max)? {
            assert!(piece.count == 1 || piece.bytes.len() <= bytes_max);
            all.extend(entries(&piece)?.into_iter().map(|it| (piece.ledger, it)));
        }
        Some(all)
    }

    #[test]
    fn the_stored_form_does_not_change() {
        let hex = |bytes: &[u8]| bytes.iter().map(|it| format!("{it:02x}")).collect::<String>();
        assert_eq!(
            hex(&seal(WalId(3), 4)),
            "4757414c01020000030000000000000004000000000000000000000026cc52ec"
        );
        assert_eq!(
            hex(&encode(&[entry(1, 2, b"x".to_vec())])),
            concat!(
                "4757414c01010000030000000000000004000000000000003900000086b06667",
                "01000000000000000200000000000000bedd7fd601000000",
                "010100000100000005000000000000000600000000000000070000000000000078"
            )
        );
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn an_object_round_trips_and_any_damage_is_detected(
            parts in prop::collection::vec((0..3_u64, 0..4_u64, prop::collection::vec(any::<u8>(), 0..40)), 1..12),
            (bytes_max, at, mask) in (0..400_usize, any::<prop::sample::Index>(), 1..=255_u8),
        ) {
            let all: Vec<_> = parts.into_iter().map(|(ledger, id, payload)| entry(ledger, id, payload)).collect();
            let mut object = encode(&all);
            prop_assert_eq!(decode(object.clone(), bytes_max), Some(all));
            let at = at.index(object.len());
            prop_assert_eq!(decode(object[..at].to_vec(), bytes_max), None);
            object[at] ^= mask;
            prop_assert_eq!(decode(object, bytes_max), None);
        }
    }
}
