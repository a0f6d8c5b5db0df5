//! Finds the dead blocks of a segment (those with only entries of deleted ledgers) and picks segments to
//! merge. No I/O.
//!
//! Invariant: a block is dead only if every ledger that may have an entry in it has a committed tombstone. A
//! missing ledger row, a missing file or a corrupt footer never counts as a deletion.

use crate::format::segment::Footer;
use geminga_common::ids::LedgerId;

/// Holes punched in a segment file begin and end at multiples of this many bytes.
const PAGE: u64 = 4096;

/// For each block, whether it holds only entries of deleted ledgers.
pub(crate) fn dead_blocks(footer: &Footer, gone: impl Fn(LedgerId) -> bool) -> Vec<bool> {
    let mut from = 0;
    let dead = |at: usize| {
        let block = &footer.blocks[at];
        let start = (block.ledger, block.first);
        let end = footer
            .blocks
            .get(at + 1)
            .map_or((LedgerId(u64::MAX), u64::MAX), |next| (next.ledger, next.first));
        while footer.runs.get(from).is_some_and(|run| (run.ledger, run.last().0) < start) {
            from += 1;
        }
        let within = footer.runs[from..].iter().take_while(|run| (run.ledger, run.first) < end);
        // Keep a block for which the footer lists no entries: the footer is inconsistent.
        let mut some = false;
        let mut within = within;
        let all = within.all(|run| {
            some = true;
            gone(run.ledger)
        });
        all && some
    };
    (0..footer.blocks.len()).map(dead).collect()
}

/// Total size of the blocks that still hold entries of undeleted ledgers.
pub(crate) fn live_bytes(footer: &Footer, dead: &[bool]) -> u64 {
    footer.blocks.iter().zip(dead).filter(|(_, dead)| !**dead).map(|(block, _)| block.len).sum()
}

/// Returns the page-aligned file ranges of at least `least` bytes that hold only deleted entries.
pub(crate) fn holes(footer: &Footer, dead: &[bool], least: u64) -> Vec<(u64, u64)> {
    let mut out: Vec<(u64, u64)> = Vec::new();
    let mut open: Option<(u64, u64)> = None;
    let mut close = |open: &mut Option<(u64, u64)>| {
        if let Some((start, end)) = open.take() {
            let start = start.next_multiple_of(PAGE);
            let end = end / PAGE * PAGE;
            if end.saturating_sub(start) >= least {
                out.push((start, end));
            }
        }
    };
    let mut blocks: Vec<_> = footer.blocks.iter().zip(dead).collect();
    blocks.sort_by_key(|(block, _)| block.offset);
    for (block, dead) in blocks {
        match &mut open {
            // Nothing refers to the bytes between the blocks of a bulk file.
            Some((_, end)) if *dead => *end = block.offset + block.len,
            _ => {
                close(&mut open);
                open = dead.then_some((block.offset, block.offset + block.len));
            }
        }
    }
    close(&mut open);
    out
}

/// A segment that may be merged with others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    /// Size of the file without its footer, in bytes.
    pub(crate) body: u64,
    pub(crate) live: u64,
    /// Whether the segment holds small runs: ledgers with only a few bytes each.
    pub(crate) small: bool,
}

/// Picks segments to merge. The result is one segment that is less than a quarter live, or `count` similarly
/// sized segments that hold small runs or have at most `little` live bytes each.
///
/// Long runs (many consecutive entries of a ledger) read efficiently without merging. But a lightly loaded
/// store writes a small file of them at each flush, and every file costs memory and lookups.
pub(crate) fn pick(candidates: &[Candidate], count: usize, little: u64, bytes_max: u64) -> Vec<u64> {
    let worn = |c: &&Candidate| c.live < c.body / 4 && c.live <= bytes_max;
    if let Some(worn) = candidates.iter().find(worn) {
        return vec![worn.id];
    }
    let tier = |c: &Candidate| (c.small, c.live.max(1).ilog2() / 3);
    let mut small: Vec<&Candidate> = candidates.iter().filter(|c| c.small || c.live <= little).collect();
    small.sort_by_key(|c| (tier(c), c.live, c.id));
    for same in small.chunk_by(|a, b| tier(a) == tier(b)).filter(|same| same.len() >= count) {
        // If `count` segments together have more than `bytes_max` live bytes, merge fewer, but at least
        // three.
        let mut bytes = 0;
        let fit = same[..count].iter().take_while(|c| {
            bytes += c.live;
            bytes <= bytes_max
        });
        let mut chosen: Vec<u64> = fit.map(|c| c.id).collect();
        chosen.sort_unstable();
        if chosen.len() == count || chosen.len() > 2 {
            return chosen;
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::segment::{Block, Layout, Run};

    fn footer() -> Footer {
        let run = |ledger, first, count| Run { ledger: LedgerId(ledger), first, count };
        let block = |at: u64, ledger, first| Block {
            offset: at * 10_000,
            len: 10_000,
            ledger: LedgerId(ledger),
            first,
        };
        // Ledger 1: blocks 0, 1 and the start of 2. Ledger 2: the rest of block 2. Ledger 3: blocks 3 and 4,
        // with a gap in its ids.
        Footer {
            layout: Layout::Sorted,
            runs: vec![run(1, 0, 25), run(2, 0, 5), run(3, 10, 10), run(3, 30, 10)],
            blocks: vec![block(0, 1, 0), block(1, 1, 10), block(2, 1, 20), block(3, 3, 10), block(4, 3, 30)],
        }
    }

    #[test]
    fn a_block_dies_with_the_last_of_its_ledgers() {
        let dead = |gone: &[u64]| dead_blocks(&footer(), |ledger| gone.contains(&ledger.0));
        assert_eq!(dead(&[]), [false; 5]);
        assert_eq!(dead(&[1]), [true, true, false, false, false]);
        assert_eq!(dead(&[2]), [false; 5]);
        assert_eq!(dead(&[1, 2]), [true, true, true, false, false]);
        assert_eq!(dead(&[3]), [false, false, false, true, true]);
        assert_eq!(live_bytes(&footer(), &dead(&[1])), 30_000);
        let orphan = Footer { runs: Vec::new(), ..footer() };
        assert_eq!(dead_blocks(&orphan, |_| true), [false; 5], "blocks without a run are kept");
    }

    #[test]
    fn holes_are_aligned_and_large_enough() {
        let dead = [true, true, false, true, true];
        assert_eq!(holes(&footer(), &dead, 4096), [(0, 16_384), (32_768, 49_152)]);
        assert_eq!(holes(&footer(), &dead, 17_000), []);
        assert_eq!(holes(&footer(), &[true; 5], 17_000), [(0, 49_152)]);
    }

    #[test]
    fn similar_small_segments_are_merged_and_mostly_dead_ones_rewritten() {
        let small = |id, live| Candidate { id, body: live, live, small: true };
        let mut all = vec![small(1, 1000), small(2, 1100), small(3, 90_000), small(4, 1001)];
        assert_eq!(pick(&all, 3, 0, 1 << 20), [1, 2, 4]);
        assert_eq!(pick(&all, 3, 0, 2000), [0; 0], "too many bytes for one merge");
        assert_eq!(pick(&all, 4, 0, 1 << 20), [0; 0]);
        all.push(Candidate { id: 9, body: 100, live: 24, small: false });
        assert_eq!(pick(&all, 3, 0, 1 << 20), [9]);
        let large = Candidate { id: 1, body: 100, live: 26, small: false };
        assert_eq!(pick(&[large; 9], 2, 25, 1 << 20), [0; 0], "long runs are not rewritten while they live");
        assert_eq!(pick(&[large; 9], 2, 26, 1 << 20), [1, 1], "unless there is little in each file");
        let mixed = [small(1, 100), large, small(2, 100)];
        assert_eq!(pick(&mixed, 3, 100, 1 << 20), [0; 0], "small runs stay apart from long ones");
    }
}
