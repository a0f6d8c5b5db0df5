//! The first entries that retention does not hide.

use crate::compacted_view::START;
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position};

const VERSION: u8 = 1;

/// The first entries that retention does not hide.
///
/// It is stored as the byte 1 (version), then the ledger and entry ids of `log` and `view`, and `index`, each as
/// 8 bytes, big endian.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogStart {
    pub(crate) log: Position,
    /// For readers of the compacted view. It is below `log` if the view outlives the retention.
    pub(crate) view: Position,
    /// The message index at `view`.
    pub(crate) index: u64,
}

impl LogStart {
    pub(crate) const NONE: Self = Self { log: START, view: START, index: 0 };

    pub(crate) fn encode(self) -> Bytes {
        let words = [self.log.ledger.0, self.log.entry.0, self.view.ledger.0, self.view.entry.0, self.index];
        [VERSION].into_iter().chain(words.into_iter().flat_map(u64::to_be_bytes)).collect()
    }

    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let words: [[u8; 8]; 5] = stored.strip_prefix(&[VERSION])?.as_chunks().0.try_into().ok()?;
        let words = words.map(u64::from_be_bytes);
        let position = |nth: usize| Position::new(LedgerId(words[nth]), EntryId(words[nth + 1]));
        Some(Self { log: position(0), view: position(2), index: words[4] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_matches_its_golden_bytes() {
        let at = |ledger, entry| Position::new(LedgerId(ledger), EntryId(entry));
        let start = LogStart { log: at(5, 4), view: at(3, 2), index: 9 };
        let golden = [vec![1], [5, 4, 3, 2, 9].map(|low| [0, 0, 0, 0, 0, 0, 0, low]).concat()].concat();
        assert_eq!(start.encode(), golden);
        assert_eq!(LogStart::decode(&golden), Some(start));
        assert!((0..golden.len()).all(|end| LogStart::decode(&golden[..end]).is_none()));
    }
}
