//! The stored form of a topic's compacted view: a [side ledger](crate::managed_ledger::side) with the entries
//! that compaction kept, under their original positions and headers.
//!
//! (v = varint, p = v ledger + v entry)
//!
//! | Part | Contents |
//! |---|---|
//! | block | for each entry: p, the 32-byte header, v word count, 8-byte little-endian words, v length, payload |
//! | trailer | for each block: p of its last entry, v timestamp of that entry; then all spans, if the summary has version 2 |
//! | summary | byte version 1 or 2, p horizon, v entries, v last batch index + 1, spans (version 2: the first and the last) |
//! | optional end of the summary, which release 0.2 ignores | v time of the horizon or 0; optionally p and v time of the oldest tombstones |
//! | spans | v count, then (v ledger id gap, v last kept entry id) pairs |
//!
//! The words have a bit for each message of a batch that was kept. There are none if all were kept.

mod unlisted;

pub use unlisted::{UnlistedView, describe_unlisted};

use crate::codec::{Reader, put_bytes, put_position, put_varint};
use crate::cursor::Span;
pub use crate::managed_ledger::side::summary::{Summary, ViewTimes};
use crate::managed_ledger::side::summary::{put_spans, read_spans};
use crate::managed_ledger::side::{FinishedSide, Purpose, SideError};
use crate::managed_ledger::side_io::{Footer, SideReader, SideWriter};
use crate::managed_ledger::{Entry, ReadEntry};
use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header};
use geminga_common::ids::Position;

/// A block ends with the entry that reaches this size. A reader holds one block in memory.
const BLOCK_BYTES: usize = 240 << 10;

/// An entry of the compacted view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactedEntry {
    /// The entry. In a batch, removed messages have been replaced by placeholders.
    pub read: ReadEntry,
    /// A bit for each message of a batch that was kept; empty if all were.
    pub kept: Vec<u64>,
}

/// Writes a compacted view.
pub struct ViewWriter {
    ledger: SideWriter,
    block: Vec<u8>,
    trailer: Vec<u8>,
    summary: Summary,
    last_timestamp_ms: u64,
}

impl ViewWriter {
    /// Starts the view of the entries below `horizon`.
    #[must_use]
    pub fn new(ledger: SideWriter, horizon: Position, times: ViewTimes) -> Self {
        let summary = Summary::empty(horizon, times);
        Self { ledger, block: Vec::new(), trailer: Vec::new(), summary, last_timestamp_ms: 0 }
    }

    /// Adds an entry, which must follow all earlier ones. For a batch, `last_batch_index` is its last kept
    /// message.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub async fn push(
        &mut self,
        entry: &CompactedEntry,
        last_batch_index: Option<u32>,
    ) -> Result<(), SideError> {
        put_entry(&mut self.block, entry);
        self.summary.push(entry.read.position, last_batch_index);
        self.last_timestamp_ms = entry.read.entry.header.timestamp_ms;
        if self.block.len() >= BLOCK_BYTES { self.end_block().await } else { Ok(()) }
    }

    async fn end_block(&mut self) -> Result<(), SideError> {
        let Some(last) = self.summary.last().filter(|_| !self.block.is_empty()) else { return Ok(()) };
        put_position(&mut self.trailer, last);
        put_varint(&mut self.trailer, self.last_timestamp_ms);
        self.ledger.block(std::mem::take(&mut self.block).into()).await
    }

    /// Completes the view. Its summary has a bounded size.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub async fn finish(mut self) -> Result<(FinishedSide, BlockIndex), SideError> {
        self.end_block().await?;
        if self.summary.is_oversized() {
            abridge(&mut self.summary, &mut self.trailer);
        }
        let index = BlockIndex::decode(self.ledger.footer(), &self.trailer)?;
        Ok((self.ledger.finish(Purpose::Compacted, &self.trailer, self.summary.encode()).await?, index))
    }
}

fn abridge(summary: &mut Summary, trailer: &mut Vec<u8>) {
    put_spans(trailer, &summary.spans);
    summary.spans.drain(1..summary.spans.len() - 1);
    summary.is_abridged = true;
}

fn put_entry(out: &mut Vec<u8>, CompactedEntry { read, kept }: &CompactedEntry) {
    put_position(out, read.position);
    out.extend_from_slice(&read.entry.header.encode());
    put_varint(out, kept.len() as u64);
    kept.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
    put_bytes(out, &read.entry.payload);
}

fn decode_block(block: &Bytes) -> Result<Vec<CompactedEntry>, SideError> {
    let mut reader = Reader(block);
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let position = reader.position()?;
        let header = reader.take(HEADER_LEN)?.try_into().ok().and_then(|bytes| Header::decode(bytes).ok());
        let words = usize::try_from(reader.varint()?.saturating_mul(8)).map_err(|_| SideError::Corrupt)?;
        let kept = reader.take(words)?.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let entry =
            Entry { header: header.ok_or(SideError::Corrupt)?, payload: block.slice_ref(reader.bytes()?) };
        entries.push(CompactedEntry { read: ReadEntry::new(position, entry), kept });
    }
    Ok(entries)
}

/// The index of a compacted view's blocks.
#[derive(Debug)]
pub struct BlockIndex {
    footer: Footer,
    /// The position and timestamp of each block's last entry.
    last: Vec<(Position, u64)>,
    spans: Option<Box<[Span]>>,
}

impl BlockIndex {
    /// Reads the index.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn load(ledger: &SideReader) -> Result<Self, SideError> {
        let (footer, trailer) = ledger.footer().await?;
        Self::decode(footer, &trailer)
    }

    fn decode(footer: Footer, trailer: &[u8]) -> Result<Self, SideError> {
        let mut reader = Reader(trailer);
        let row = |_| Ok::<_, SideError>((reader.position()?, reader.varint()?));
        let last = (0..footer.blocks()).map(row).collect::<Result<_, _>>()?;
        let spans = if reader.is_empty() { None } else { Some(read_spans(&mut reader)?.into()) };
        Ok(Self { footer, last, spans })
    }

    /// All spans of a view whose summary is abridged.
    #[must_use]
    pub fn spans(&self) -> Option<&[Span]> {
        self.spans.as_deref()
    }

    /// Reads the entries from `from` to the end of their block; none if the view has no more.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn read(&self, ledger: &SideReader, from: Position) -> Result<Vec<CompactedEntry>, SideError> {
        let mut entries = self.block(ledger, self.last.partition_point(|(last, _)| *last < from)).await?;
        entries.retain(|entry| entry.read.position >= from);
        Ok(entries)
    }

    /// Finds the first entry that was published at or after `time_ms`.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn find_by_time(
        &self,
        ledger: &SideReader,
        time_ms: u64,
    ) -> Result<Option<Position>, SideError> {
        let entries =
            self.block(ledger, self.last.partition_point(|(_, last_ms)| *last_ms < time_ms)).await?;
        let found = entries.iter().find(|entry| entry.read.entry.header.timestamp_ms >= time_ms);
        Ok(found.map(|entry| entry.read.position))
    }

    /// Finds the entry that holds a message index, or else the next entry.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn find_by_index(
        &self,
        ledger: &SideReader,
        index: u64,
    ) -> Result<Option<Position>, SideError> {
        let mut blocks = 0..self.last.len();
        let mut found = None;
        while !blocks.is_empty() {
            let middle = blocks.start.midpoint(blocks.end);
            match self.block(ledger, middle).await?.iter().find(|entry| entry.read.indexes().end > index) {
                Some(entry) => (blocks.end, found) = (middle, Some(entry.read.position)),
                None => blocks.start = middle + 1,
            }
        }
        Ok(found)
    }

    /// Finds the last entry before which the view's ledger has at most `offset` bytes.
    ///
    /// # Errors
    /// The ledger cannot be read or is corrupt.
    pub async fn find_by_offset(
        &self,
        ledger: &SideReader,
        offset: u64,
    ) -> Result<Option<Position>, SideError> {
        let mut blocks = 0..self.last.len();
        let mut before = 0;
        while blocks.len() > 1 {
            let middle = blocks.start.midpoint(blocks.end);
            match ledger.block_offset(&self.footer, middle).await? {
                start if start <= offset => (blocks.start, before) = (middle, start),
                _ => blocks.end = middle,
            }
        }
        let mut encoded = Vec::new();
        let mut found = None;
        for entry in self.block(ledger, blocks.start).await? {
            if before + encoded.len() as u64 > offset {
                break;
            }
            put_entry(&mut encoded, &entry);
            found = Some(entry.read.position);
        }
        Ok(found)
    }

    async fn block(&self, ledger: &SideReader, index: usize) -> Result<Vec<CompactedEntry>, SideError> {
        if index == self.last.len() {
            return Ok(Vec::new());
        }
        decode_block(&ledger.block(&self.footer, index).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::entry::Kind;
    use geminga_common::ids::{EntryId, LedgerId, MessageIndex};
    use geminga_common::rng::Rng;

    fn at(ledger: u64, entry: u64) -> Position {
        Position::new(LedgerId(ledger), EntryId(entry))
    }

    fn samples() -> (Summary, CompactedEntry) {
        let spans = vec![Span { ledger: LedgerId(3), entries: 5 }, Span { ledger: LedgerId(7), entries: 2 }];
        let header = Header {
            kind: Kind::Messages,
            messages: 3,
            first_index: MessageIndex(9),
            timestamp_ms: 8,
            bytes_before: 0,
        };
        let read = ReadEntry::new(at(7, 1), Entry { header, payload: Bytes::from_static(b"ab") });
        (
            Summary {
                horizon: at(7, 4),
                entries: 6,
                last_batch_index: Some(2),
                spans,
                is_abridged: false,
                times: ViewTimes::default(),
            },
            CompactedEntry { read, kept: vec![5] },
        )
    }

    #[test]
    fn the_format_is_stable() {
        let (summary, entry) = samples();
        assert_eq!(summary.encode(), [1, 7, 4, 6, 3, 2, 3, 4, 4, 1][..]);
        let times = ViewTimes { horizon_ms: Some(9), tombstones: Some((at(3, 2), 8)) };
        let timed = Summary { times, ..summary.clone() };
        assert_eq!(timed.encode(), [&summary.encode()[..], &[9, 3, 2, 8]].concat());
        assert_eq!(Summary::decode(&timed.encode()), Ok(timed));
        assert_eq!(Summary::decode(&summary.encode()), Ok(summary));
        let mut block = Vec::new();
        put_entry(&mut block, &entry);
        assert_eq!(
            block,
            [&[7, 1][..], &entry.read.entry.header.encode(), &[1, 5, 0, 0, 0, 0, 0, 0, 0, 2], b"ab"].concat()
        );
        assert_eq!(decode_block(&block.into()), Ok(vec![entry]));
    }

    #[test]
    fn the_abridged_format_is_stable() {
        let mut summary = samples().0;
        let mut trailer = Vec::new();
        summary.spans.insert(1, Span { ledger: LedgerId(5), entries: 9 });
        let spans = summary.spans.clone();
        abridge(&mut summary, &mut trailer);
        assert_eq!(summary.encode(), [2, 7, 4, 6, 3, 2, 3, 4, 4, 1][..]);
        assert_eq!(Summary::decode(&summary.encode()), Ok(summary));
        assert_eq!(trailer, [3, 3, 4, 2, 8, 2, 1]);
        assert_eq!(BlockIndex::decode(Footer::default(), &trailer).unwrap().spans(), Some(&spans[..]));
        assert!(
            (1..trailer.len()).all(|end| BlockIndex::decode(Footer::default(), &trailer[..end]).is_err())
        );
    }

    #[test]
    fn damaged_input_is_refused_or_decoded_without_a_panic() {
        let (summary, entry) = samples();
        let mut rng = Rng::seeded(1);
        let mut block = Vec::new();
        put_entry(&mut block, &entry);
        assert!((1..block.len()).all(|end| decode_block(&block[..end].to_vec().into()).is_err()));
        for mut bytes in [block, summary.encode().to_vec()] {
            for _ in 0..2000 {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] = rng.next_u64() as u8;
                let _index = BlockIndex::decode(Footer::default(), &bytes);
                let _either =
                    (Summary::decode(&bytes).map(|it| it.last()), decode_block(&bytes.clone().into()));
            }
        }
    }
}
