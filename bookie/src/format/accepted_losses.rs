//! `LOSSES`: the accepted data losses of a store, by incarnation. Each shard keeps a copy next to each of its
//! two `IDENTITY` files. One readable copy is enough.
//!
//! Layout: magic `GMLOSSES` (8 bytes), version u32 = 1, store id u64, loss count u32, losses (oldest first),
//! CRC32C u32 of all preceding bytes.
//!
//! Loss: incarnation u64, time of acceptance u64 (Unix ms), range count u32, ranges (first and last ledger,
//! u64 each), line count u32, lines (length u32 + UTF-8).

use super::Fields;
use geminga_common::checksum::crc32c;
use geminga_common::ids::{Incarnation, LedgerId};

const MAGIC: &[u8; 8] = b"GMLOSSES";
const VERSION: u32 = 1;
/// Maximum ledger id ranges stored for one accepted data loss. More are collapsed into one covering range.
const RANGES_MAX: usize = 64;
/// Maximum lines in the description of one accepted data loss. If there are more, the last line says how many
/// were omitted.
const LINES_MAX: usize = 32;

/// The range of all ledger ids, for a loss that may affect any ledger.
pub(crate) const EVERY_LEDGER: (LedgerId, LedgerId) = (LedgerId(0), LedgerId(u64::MAX));

/// A permanent data loss that an operator has accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedLoss {
    /// The incarnation that lost the data.
    pub incarnation: Incarnation,
    /// Time of acceptance, in Unix milliseconds.
    pub at_ms: u64,
    /// Inclusive ranges of the ledgers that may be affected.
    pub ledgers: Vec<(LedgerId, LedgerId)>,
    /// A description of the loss, one line per file.
    pub lines: Vec<String>,
}

impl AcceptedLoss {
    /// Adds more affected ledgers and description lines.
    pub(crate) fn add(
        &mut self,
        ledgers: impl IntoIterator<Item = (LedgerId, LedgerId)>,
        lines: Vec<String>,
    ) {
        self.ledgers.extend(ledgers);
        self.ledgers.sort();
        self.ledgers.dedup();
        if self.ledgers.len() > RANGES_MAX {
            let first = self.ledgers.iter().map(|range| range.0).min();
            let last = self.ledgers.iter().map(|range| range.1).max();
            self.ledgers = first.zip(last).into_iter().collect();
        }
        for line in lines {
            if !self.lines.contains(&line) {
                self.lines.push(line);
            }
        }
        if self.lines.len() > LINES_MAX {
            let more = self.lines.len() + 1 - LINES_MAX;
            self.lines.truncate(LINES_MAX - 1);
            self.lines.push(format!("and {more} more"));
        }
    }

    fn has(&self, ledger: LedgerId) -> bool {
        self.ledgers.iter().any(|(first, last)| (*first..=*last).contains(&ledger))
    }
}

/// Whether an accepted loss may affect a ledger written to `incarnation`. Losses of later incarnations count
/// too. Returns `None` if `incarnation` is not a former incarnation of this store.
pub(crate) fn has_accepted_loss(
    all: &[AcceptedLoss],
    incarnation: Incarnation,
    ledger: LedgerId,
) -> Option<bool> {
    let at = all.iter().position(|loss| loss.incarnation == incarnation)?;
    Some(all[at..].iter().any(|loss| loss.has(ledger)))
}

pub(crate) fn encode(store: u64, all: &[AcceptedLoss]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&store.to_le_bytes());
    out.extend_from_slice(&(all.len() as u32).to_le_bytes());
    for loss in all {
        out.extend_from_slice(&loss.incarnation.0.to_le_bytes());
        out.extend_from_slice(&loss.at_ms.to_le_bytes());
        out.extend_from_slice(&(loss.ledgers.len() as u32).to_le_bytes());
        for (first, last) in &loss.ledgers {
            out.extend_from_slice(&first.0.to_le_bytes());
            out.extend_from_slice(&last.0.to_le_bytes());
        }
        out.extend_from_slice(&(loss.lines.len() as u32).to_le_bytes());
        for line in &loss.lines {
            out.extend_from_slice(&(line.len() as u32).to_le_bytes());
            out.extend_from_slice(line.as_bytes());
        }
    }
    let crc = crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes a `LOSSES` file. Returns `None` if it is corrupt or belongs to another store.
pub(crate) fn decode(bytes: &[u8], store: u64) -> Option<Vec<AcceptedLoss>> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if u32::from_le_bytes(*crc) != crc32c(body) {
        return None;
    }
    let mut f = Fields(body);
    if f.take(8)? != MAGIC || f.u32()? != VERSION || f.u64()? != store {
        return None;
    }
    let mut all = Vec::new();
    for _ in 0..f.u32()? {
        let incarnation = Incarnation(f.u64()?);
        let at_ms = f.u64()?;
        let mut loss = AcceptedLoss { incarnation, at_ms, ledgers: Vec::new(), lines: Vec::new() };
        for _ in 0..f.u32()? {
            loss.ledgers.push((LedgerId(f.u64()?), LedgerId(f.u64()?)));
        }
        for _ in 0..f.u32()? {
            loss.lines.push(f.text()?);
        }
        all.push(loss);
    }
    f.end()?;
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(incarnation: u64, ledgers: &[(u64, u64)]) -> AcceptedLoss {
        let ledgers = ledgers.iter().map(|(a, b)| (LedgerId(*a), LedgerId(*b))).collect();
        let lines = vec![format!("/s/{incarnation:016x}.seg is missing")];
        AcceptedLoss { incarnation: Incarnation(incarnation), at_ms: 7, ledgers, lines }
    }

    #[test]
    fn round_trips_and_rejects_corruption() {
        let all = vec![loss(1, &[(0, u64::MAX)]), loss(2, &[(3, 5), (9, 9)])];
        let bytes = encode(77, &all);
        assert_eq!(decode(&bytes, 77), Some(all));
        assert_eq!(decode(&bytes, 78), None, "another store's");
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(decode(&flipped, 77), None, "byte {at}");
            assert_eq!(decode(&bytes[..at], 77), None, "cut at {at}");
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = encode(1, &[loss(2, &[(3, 4)])]);
        let head = [b"GMLOSSES".as_slice(), &[1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0]].concat();
        let body = [2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4];
        assert_eq!(bytes[..24], head);
        assert_eq!(bytes[24..53], body);
    }

    #[test]
    fn a_loss_also_affects_earlier_incarnations() {
        let all = [loss(1, &[(5, 5)]), loss(2, &[(8, 9)])];
        let lack = |incarnation, ledger| has_accepted_loss(&all, Incarnation(incarnation), LedgerId(ledger));
        assert_eq!((lack(1, 5), lack(1, 8), lack(1, 6)), (Some(true), Some(true), Some(false)));
        assert_eq!((lack(2, 5), lack(2, 8), lack(3, 5)), (Some(false), Some(true), None));
    }

    #[test]
    fn a_record_of_losses_is_bounded() {
        let mut all = loss(1, &[]);
        for n in 0..500_u64 {
            all.add([(LedgerId(n * 2), LedgerId(n * 2))], vec![format!("line {n}")]);
        }
        assert!(all.ledgers.len() <= RANGES_MAX && all.lines.len() <= LINES_MAX, "{all:?}");
        assert!((0..500).all(|n| all.has(LedgerId(n * 2))), "none is forgotten");
    }
}
