//! The entries that the writer of a log holds in memory, from their append until their flush. No I/O.

use crate::config::Config;
use crate::error::{Fenced, Stopped};
use crate::format::{self, HEADER_LEN, Kind, Piece};
use crate::record::WalId;
use crate::sizes::Sizes;
use bytes::Bytes;
use geminga_bookie_client::entry::Entry;
use geminga_common::ids::{EntryId, LedgerId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::time::Instant;

/// A ledger's part of an acknowledged log object.
#[derive(Clone, Copy)]
pub(crate) struct Receipt {
    /// This entry and all earlier ones are durable.
    pub(crate) last: EntryId,
    /// The ledger's share of the object's size, in millionths.
    pub(crate) share: u32,
}

/// Receives a ledger's receipts, or the end of its appends. It must not block.
pub(crate) type Listener = Arc<dyn Fn(Result<Receipt, Stopped>) + Send + Sync>;

/// The entries of a future log object.
#[derive(Default)]
pub(crate) struct Batch {
    ledgers: BTreeMap<LedgerId, (Listener, Vec<Entry>)>,
    bytes: usize,
}

impl Batch {
    fn extend(&mut self, later: Self) {
        self.bytes += later.bytes;
        for (ledger, (listener, entries)) in later.ledgers {
            self.ledgers.entry(ledger).or_insert_with(|| (listener, Vec::new())).1.extend(entries);
        }
    }

    /// The object, and the calls that acknowledge its entries.
    pub(crate) fn encode(self, wal: WalId, number: u64) -> (Bytes, Vec<(Listener, Receipt)>) {
        let mut object = format::header(Kind::Log, wal, number, self.bytes, &[]);
        object.reserve_exact(self.bytes);
        let encode = |(ledger, (listener, entries)): (_, (_, Vec<Entry>))| {
            let start = object.len();
            entries.iter().for_each(|entry| format::put_entry(&mut object, ledger, entry));
            let share = ((object.len() - start) as u64 * 1_000_000 / self.bytes as u64) as u32;
            Some((listener, Receipt { last: entries.last()?.id, share }))
        };
        let receipts = self.ledgers.into_iter().filter_map(encode).collect();
        (object.into(), receipts)
    }
}

/// An acknowledged log object.
struct Stored {
    /// Sorted by ledger and first entry.
    pieces: Vec<Piece>,
    bytes: usize,
    at: Instant,
}

pub(crate) struct Buffer {
    /// The sender keeps them up to date.
    pub(crate) sizes: Sizes,
    /// The ledgers that accept appends, each with its next entry.
    open: BTreeMap<LedgerId, (Listener, u64)>,
    /// Ledgers that were drained while they were not open. Their creator may be about to open them.
    barred: BTreeSet<LedgerId>,
    pub(crate) is_closed: bool,
    /// Not yet sent. Only the last one takes appends.
    waiting: VecDeque<Batch>,
    /// The number of the first waiting batch.
    pub(crate) next: u64,
    /// The number of the first stored object.
    pub(crate) floor: u64,
    stored: VecDeque<Stored>,
    pub(crate) stored_bytes: usize,
    /// The floors that callers wait for.
    wanted: BTreeSet<u64>,
}

impl Buffer {
    pub(crate) fn new(sizes: Sizes) -> Self {
        Self {
            sizes,
            open: BTreeMap::new(),
            barred: BTreeSet::new(),
            is_closed: false,
            waiting: VecDeque::new(),
            next: 0,
            floor: 0,
            stored: VecDeque::new(),
            stored_bytes: 0,
            wanted: BTreeSet::new(),
        }
    }

    pub(crate) fn open(&mut self, ledger: LedgerId, listener: Listener) -> Result<(), Fenced> {
        if self.is_closed || self.barred.remove(&ledger) || self.open.contains_key(&ledger) {
            return Err(Fenced);
        }
        self.open.insert(ledger, (listener, 0));
        Ok(())
    }

    pub(crate) fn release(&mut self, ledger: LedgerId) -> Option<Listener> {
        self.open.remove(&ledger).map(|it| it.0)
    }

    /// Like [`Self::release`], but also for a ledger that is not open yet.
    pub(crate) fn bar(&mut self, ledger: LedgerId) -> Option<Listener> {
        let listener = self.release(ledger);
        self.barred.extend(listener.is_none().then_some(ledger));
        listener
    }

    /// Refuses all further appends.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Drops the entries that were not sent, and returns the listeners of those and of the open ledgers.
    pub(crate) fn fail(&mut self) -> Vec<Listener> {
        self.is_closed = true;
        let waiting = self.waiting.drain(..).flat_map(|it| it.ledgers).map(|(ledger, it)| (ledger, it.0));
        let open = std::mem::take(&mut self.open).into_iter().map(|(ledger, it)| (ledger, it.0));
        waiting.chain(open).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns whether the sender must look again, because the first batch has begun or is full.
    pub(crate) fn append(&mut self, ledger: LedgerId, entries: Vec<Entry>) -> Result<bool, Fenced> {
        let before = (self.waiting.is_empty(), self.has_full_batch());
        let (listener, next) = self.open.get_mut(&ledger).filter(|_| !self.is_closed).ok_or(Fenced)?;
        for entry in entries {
            assert_eq!(entry.id.0, *next, "the entries of a ledger are consecutive");
            *next += 1;
            if self.waiting.back().is_none_or(|it| it.bytes >= self.sizes.log_bytes) {
                self.waiting.push_back(Batch::default());
            }
            let batch = self.waiting.back_mut().expect("a batch was added");
            batch.bytes += format::stored_len(&entry);
            batch.ledgers.entry(ledger).or_insert_with(|| (listener.clone(), Vec::new())).1.push(entry);
        }
        Ok(before != (self.waiting.is_empty(), self.has_full_batch()))
    }

    fn has_full_batch(&self) -> bool {
        self.waiting.len() > 1 || self.waiting.front().is_some_and(|it| it.bytes >= self.sizes.log_bytes)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The floor at which everything that was appended is flushed.
    pub(crate) fn end(&self) -> u64 {
        self.next + self.waiting.len() as u64
    }

    /// Whether a batch waits, and the unflushed objects leave memory for it.
    pub(crate) fn can_send(&self, config: &Config) -> bool {
        self.has_waiting() && self.stored_bytes < 2 * config.flush_bytes
    }

    /// The next batch with its number, if it is full or `is_due`.
    pub(crate) fn take(&mut self, config: &Config, is_due: bool) -> Option<(u64, Batch)> {
        let may_start = self.can_send(config) && (is_due || self.has_full_batch());
        let mut batch = self.waiting.pop_front_if(|_| may_start)?;
        self.next += 1;
        // The size may have grown since the batches were cut. Merging renumbers them, so no caller may wait for them.
        if self.wanted.last().is_none_or(|floor| *floor < self.next) {
            let log_bytes = self.sizes.log_bytes;
            while let Some(later) = self.waiting.pop_front_if(|later| batch.bytes + later.bytes <= log_bytes)
            {
                batch.extend(later);
            }
        }
        Some((self.next - 1, batch))
    }

    /// Keeps an acknowledged object. They arrive in order.
    pub(crate) fn keep(&mut self, config: &Config, object: &Bytes, now: Instant) {
        let pieces =
            format::pieces(&object.slice(HEADER_LEN..), config.run_bytes).expect("the writer encoded it");
        self.stored.push_back(Stored { pieces, bytes: object.len(), at: now });
        self.stored_bytes += object.len();
    }

    fn stored_end(&self) -> u64 {
        self.floor + self.stored.len() as u64
    }

    /// Asks for a flush of everything that was appended, and returns the floor that shows its completion.
    pub(crate) fn want_flush(&mut self) -> u64 {
        let floor = self.end();
        if floor > self.floor {
            self.wanted.insert(floor);
        }
        floor
    }

    /// When the next flush should start. `None` if there is nothing to flush.
    pub(crate) fn flush_time(&self, config: &Config) -> Option<Instant> {
        let oldest = self.stored.front()?.at;
        let is_wanted = self.wanted.first().is_some_and(|it| *it <= self.stored_end());
        Some(if is_wanted || self.stored_bytes >= self.sizes.flush_bytes {
            oldest
        } else {
            oldest + config.flush_interval
        })
    }

    /// The acknowledged pieces, and the floor after their flush.
    pub(crate) fn unflushed(&self) -> (Vec<Piece>, u64) {
        (self.stored.iter().flat_map(|it| it.pieces.iter().cloned()).collect(), self.stored_end())
    }

    pub(crate) fn flushed(&mut self, floor: u64) {
        self.stored_bytes -=
            self.stored.drain(..(floor - self.floor) as usize).map(|it| it.bytes).sum::<usize>();
        self.floor = floor;
        self.wanted.retain(|it| *it > floor);
    }

    /// Consecutive acknowledged pieces of about `bytes_max`, of which the first has this entry.
    pub(crate) fn find(&self, ledger: LedgerId, mut entry: u64, bytes_max: usize) -> Vec<Piece> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for stored in &self.stored {
            let start = stored.pieces.partition_point(|it| (it.ledger, it.end()) <= (ledger, entry));
            for piece in stored.pieces[start..].iter().take_while(|it| it.ledger == ledger) {
                if piece.first > entry || bytes >= bytes_max {
                    return found;
                }
                entry = piece.end();
                bytes += piece.bytes.len();
                found.push(piece.clone());
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::entry::{Header, Kind};
    use geminga_common::ids::MessageIndex;
    use geminga_offload::blob::Congestion;

    fn sizes(window_bytes: u64) -> Sizes {
        Sizes::new(
            &Config::default(),
            &Congestion { window_bytes: Some(window_bytes), ..Congestion::default() },
        )
    }

    /// Appends eight entries under a small window, and returns the last entry of each log object under a large one.
    fn objects_of_a_burst(wants_flush: bool) -> Vec<u64> {
        let ledger = LedgerId(1);
        let header = Header {
            kind: Kind::Messages,
            messages: 1,
            first_index: MessageIndex(0),
            timestamp_ms: 0,
            bytes_before: 0,
        };
        let mut buffer = Buffer::new(sizes(8000));
        buffer.open(ledger, Arc::new(drop)).unwrap();
        let entries = (0..8).map(|id| Entry::new(ledger, EntryId(id), header, vec![0; 1000]));
        buffer.append(ledger, entries.collect()).unwrap();
        if wants_flush {
            assert_eq!(buffer.want_flush(), 4);
        }
        buffer.sizes = sizes(20_000);
        let batches = std::iter::from_fn(|| buffer.take(&Config::default(), true));
        batches.map(|(number, batch)| batch.encode(WalId(1), number).1[0].1.last.0).collect()
    }

    #[test]
    fn log_objects_follow_the_window_unless_a_flush_waits_for_their_numbers() {
        assert_eq!(objects_of_a_burst(false), [3, 7]);
        assert_eq!(objects_of_a_burst(true), [1, 3, 5, 7]);
    }
}
