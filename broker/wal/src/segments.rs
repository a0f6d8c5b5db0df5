//! Packs pieces into segments. No I/O.

use crate::config::Config;
use crate::format::{self, HEADER_LEN, Kind, Piece};
use crate::manifest::{Run, Segment};
use crate::record::{CHANGE_OBJECTS_MAX, Name, WalId};
use bytes::Bytes;

/// Smaller pieces are copied together, so that a request has few chunks.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// A segment and the chunks of its object, which still share the memory of the pieces.
pub(crate) type Packed = (Segment, Vec<Bytes>);

/// Returns fewer than [`CHANGE_OBJECTS_MAX`] segments, numbered from `first`. Those for the ledgers with few bytes get `generation`.
pub(crate) fn pack(
    config: &Config,
    wal: WalId,
    first: Name,
    generation: u32,
    mut pieces: Vec<Piece>,
) -> Vec<Packed> {
    pieces.sort_unstable_by_key(|it| (it.ledger, it.first));
    let size = |pieces: &[Piece]| pieces.iter().map(|it| it.bytes.len()).sum::<usize>();
    // Every segment but the last of each kind reaches this size.
    let target = config.segment_bytes.max(size(&pieces) / (CHANGE_OBJECTS_MAX as usize - 4) + 1);
    let (short, long): (Vec<_>, Vec<_>) =
        pieces.chunk_by(|a, b| a.ledger == b.ledger).partition(|it| size(it) < config.short_bytes);
    let mut packed = Vec::new();
    for (generation, ledgers) in [(0, long), (generation, short)] {
        let mut pieces = ledgers.into_iter().flatten().peekable();
        while pieces.peek().is_some() {
            let mut builder = Builder::default();
            while let Some(piece) = pieces.next_if(|_| builder.length < target) {
                builder.add(piece, config.run_bytes);
            }
            packed.push(builder.finish(wal, first.plus(packed.len() as u64), generation));
        }
    }
    packed
}

/// Joins the small chunks of an object. Call it just before the upload: copying a whole flush at once would delay the log,
/// and double its memory.
pub(crate) fn coalesce(chunks: &[Bytes]) -> Vec<Bytes> {
    let runs = chunks.chunk_by(|a, b| a.len().max(b.len()) <= COPIED_BYTES_MAX);
    runs.map(|run| if let [chunk] = run { chunk.clone() } else { run.concat().into() }).collect()
}

#[derive(Default)]
struct Builder {
    runs: Vec<Run>,
    chunks: Vec<Bytes>,
    length: usize,
}

impl Builder {
    fn add(&mut self, piece: &Piece, run_bytes: usize) {
        let ledger = piece.ledger.0;
        let length = piece.bytes.len();
        match self.runs.last_mut() {
            Some(run)
                if (run.ledger, run.end()) == (ledger, piece.first)
                    && run.length as usize + length <= run_bytes =>
            {
                run.count += piece.count;
                run.length += length as u32;
            }
            _ => {
                let offset = (HEADER_LEN + self.length) as u32;
                self.runs.push(Run {
                    ledger,
                    first: piece.first,
                    count: piece.count,
                    offset,
                    length: length as u32,
                });
            }
        }
        self.chunks.push(piece.bytes.clone());
        self.length += length;
    }

    fn finish(mut self, wal: WalId, name: Name, generation: u32) -> Packed {
        self.chunks.insert(0, format::header(Kind::Segment, wal, name.number, self.length, &[]).into());
        (Segment { name, generation, runs: self.runs }, self.chunks)
    }
}
