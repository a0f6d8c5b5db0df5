//! One compaction: reads the previous view and the entries after it, and writes the next view.

use crate::compacted_view::{START, ViewReader};
use crate::context::TopicContext;
use crate::scan::LogScan;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::compaction::Selection;
use geminga_broker_rules::format::{EntryFormats, NATIVE, Opaque, Removal};
use geminga_broker_storage::compacted::{BlockIndex, CompactedEntry, ViewTimes, ViewWriter};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_broker_storage::managed_ledger::side::{FinishedSide, SideError};
use geminga_broker_storage::managed_ledger::side_io::SideFactory;
use geminga_common::error::Code;
use geminga_common::ids::Position;
use geminga_common::names::TopicName;
use roaring::RoaringTreemap;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most keys of one pass. They fit into a table of 2^21 slots, which takes 52 MB.
const KEYS_MAX: usize = 1_800_000;
/// How many bytes are unpacked before the job checks whether it was cancelled.
const STEP_BYTES: usize = 16 << 20;

pub(super) struct Job {
    pub(super) context: Arc<TopicContext>,
    pub(super) name: Arc<TopicName>,
    pub(super) topic: Resume<()>,
    pub(super) ledgers: SideFactory,
    /// The previous view, and its first entry that is still wanted.
    pub(super) previous: Option<(ViewReader, Position)>,
    /// The first entry of the log that `previous` does not cover.
    pub(super) from: Position,
    pub(super) horizon: Position,
    pub(super) horizon_ms: Option<u64>,
    pub(super) tombstones: Tombstones,
}

/// Which tombstones a compaction removes. Kafka's consumers must see a tombstone even if they lag.
#[derive(Clone, Copy)]
pub(super) struct Tombstones {
    expired_below: Position,
    /// Those of Pulsar's producers are removed at once, because Kafka's clients do not use the topic.
    removes_native: bool,
    /// The oldest tombstones of the previous view, if they must stay.
    waiting: Option<(Position, u64)>,
}

impl Tombstones {
    pub(super) fn of(topic: &TopicState) -> Self {
        let Some(rules) = &topic.policies.cleanup else {
            return Self { expired_below: topic.log.first_position(), removes_native: true, waiting: None };
        };
        let mut waiting = topic.compacted.as_ref().and_then(|view| view.summary.times.tombstones);
        let expired =
            waiting.take_if(|(_, since_ms)| since_ms.saturating_add(rules.tombstone_ms) <= topic.wall_ms());
        Self { expired_below: expired.map_or(START, |(below, _)| below), removes_native: false, waiting }
    }

    /// Removes none.
    pub(super) const KEPT: Self = Self { expired_below: START, removes_native: false, waiting: None };
}

/// A complete view that its topic does not list yet.
pub(super) struct Compacted {
    pub(super) ledger: FinishedSide,
    pub(super) index: BlockIndex,
    /// The number of messages that were dropped.
    pub(super) removed: u64,
    /// The last entry from which a tombstone was removed.
    pub(super) last_tombstone: Option<Position>,
}

fn failed(error: SideError) -> TopicError {
    TopicError::storage(&error)
}

impl Job {
    pub(super) async fn run(self) -> Result<Compacted, TopicError> {
        let _slot = self.context.compactions.acquire().await;
        let Pass { selection, has_tombstones, last_tombstone, .. } = self.select().await?;
        let oldest = self.tombstones.waiting.unwrap_or((self.horizon, self.context.clock.wall_ms()));
        let times = ViewTimes { horizon_ms: self.horizon_ms, tombstones: has_tombstones.then_some(oldest) };
        let mut writer = ViewWriter::new(self.ledgers.create().await.map_err(failed)?, self.horizon, times);
        let mut source = self.source();
        let mut rewrite = Rewrite { kept: selection.into_kept(), output: Vec::new(), removed: 0 };
        while source.fill().await? {
            rewrite = source.step(rewrite, Rewrite::add).await?;
            for (entry, last_batch_index) in rewrite.output.drain(..) {
                writer.push(&entry, last_batch_index).await.map_err(failed)?;
            }
        }
        let (ledger, index) = writer.finish().await.map_err(failed)?;
        Ok(Compacted { ledger, index, removed: rewrite.removed, last_tombstone })
    }

    /// Finds the messages to keep.
    async fn select(&self) -> Result<Pass, TopicError> {
        let mut pass = Pass {
            selection: Selection::new(KEYS_MAX),
            tombstones: self.tombstones,
            has_tombstones: false,
            last_tombstone: None,
            malformed: None,
        };
        let mut is_needed = true;
        while is_needed {
            let mut source = self.source();
            while source.fill().await? {
                pass = source.step(pass, Pass::add).await?;
            }
            (is_needed, pass) =
                in_background(&self.context, move || (pass.selection.end_pass(), pass)).await?;
        }
        if let Some((first, reason)) = &pass.malformed {
            tracing::warn!(
                code = %Code::MESSAGE_UNREADABLE, topic = %self.name, %first, reason,
                "compaction keeps entries that it cannot unpack"
            );
        }
        Ok(pass)
    }

    fn source(&self) -> Source {
        Source {
            context: self.context.clone(),
            previous: self.previous.clone(),
            log: LogScan::new(self.topic.clone(), self.from, self.horizon),
            entries: VecDeque::new(),
        }
    }
}

async fn in_background<T: Send + 'static>(
    context: &TopicContext,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, TopicError> {
    context.background.blocking(work).await.map_err(|_| TopicError::NotReady)
}

/// The entries to compact, in order.
struct Source {
    context: Arc<TopicContext>,
    /// The previous view and the next position to read from it, until it is exhausted.
    previous: Option<(ViewReader, Position)>,
    log: LogScan,
    entries: VecDeque<ReadEntry>,
}

impl Source {
    /// Reads more entries if all have been taken. Returns `false` at the end.
    async fn fill(&mut self) -> Result<bool, TopicError> {
        if self.entries.is_empty()
            && let Some((view, next)) = self.previous.take()
        {
            self.entries =
                view.read(next).await.map_err(failed)?.into_iter().map(|entry| entry.read).collect();
            let last = self.entries.back().map(|entry| entry.position);
            self.previous = last.map(|last| (view, Position::new(last.ledger, last.entry.next())));
        }
        if self.entries.is_empty() {
            self.entries = self.log.next_committed().await?.into();
        }
        Ok(!self.entries.is_empty())
    }

    /// Passes some entries to `add`, which returns how many bytes it has unpacked.
    async fn step<S: Send + 'static>(
        &mut self,
        mut state: S,
        add: fn(&mut S, &EntryFormats, ReadEntry) -> usize,
    ) -> Result<S, TopicError> {
        let mut entries = std::mem::take(&mut self.entries);
        let formats = self.context.formats.clone();
        let work = move || {
            let mut bytes = 0;
            while let Some(entry) = entries.pop_front_if(|_| bytes < STEP_BYTES) {
                bytes += add(&mut state, &formats, entry);
            }
            (state, entries)
        };
        let (state, entries) = in_background(&self.context, work).await?;
        self.entries = entries;
        Ok(state)
    }
}

/// A pass that finds the messages to keep.
struct Pass {
    selection: Selection,
    tombstones: Tombstones,
    /// A tombstone was too young to be removed.
    has_tombstones: bool,
    /// The last entry with a tombstone that is removed.
    last_tombstone: Option<Position>,
    /// The first entry that is malformed, and why.
    malformed: Option<(Position, String)>,
}

impl Pass {
    fn add(&mut self, formats: &EntryFormats, read: ReadEntry) -> usize {
        let info = formats.inspect(&read, false).unwrap_or_default();
        let Tombstones { expired_below, removes_native, .. } = self.tombstones;
        let may_expire =
            (removes_native && read.entry.header.kind == NATIVE) || read.position < expired_below;
        let unpacked = formats.unpack(&read, &mut |nth, message| {
            if let Some(key) = message.key_bytes() {
                self.has_tombstones |= !may_expire && message.is_tombstone();
                if may_expire && message.is_tombstone() {
                    self.last_tombstone = Some(read.position);
                }
                self.selection.add(
                    read.indexes().start + u64::from(nth),
                    key,
                    may_expire && message.is_tombstone(),
                    &info,
                );
            }
        });
        if let Err(opaque) = unpacked {
            self.selection.add_opaque(read.indexes());
            if let Opaque::Malformed(reason) = opaque {
                self.malformed.get_or_insert((read.position, reason));
            }
        }
        info.unpacked_bytes as usize
    }
}

/// The pass that builds the entries of the new view.
struct Rewrite {
    kept: RoaringTreemap,
    /// Entries to write, each with the index of its last message if it is a batch.
    output: Vec<(CompactedEntry, Option<u32>)>,
    removed: u64,
}

impl Rewrite {
    fn add(&mut self, formats: &EntryFormats, mut read: ReadEntry) -> usize {
        let first = read.indexes().start;
        let messages = read.entry.header.messages;
        let is_kept = |nth: u32| self.kept.contains(first + u64::from(nth));
        let count = (0..messages).filter(|nth| is_kept(*nth)).count() as u32;
        self.removed += u64::from(messages - count);
        let Some(mut last) = (0..messages).rev().find(|nth| is_kept(*nth)) else { return 0 };
        let info = formats.inspect(&read, false).unwrap_or_default();
        let mut kept = Vec::new();
        if count < messages {
            match formats.repack(&read, &is_kept, Removal::Placeholder) {
                Ok(payload) => {
                    read.entry.payload = payload;
                    kept = vec![0_u64; last as usize / 64 + 1];
                    (0..=last)
                        .filter(|nth| is_kept(*nth))
                        .for_each(|nth| kept[nth as usize / 64] |= 1 << (nth % 64));
                }
                // The whole batch stays, which repeats old values but loses none.
                Err(_) => last = messages - 1,
            }
        }
        self.output.push((CompactedEntry { read, kept }, (info.batch_size > 0).then_some(last)));
        info.unpacked_bytes as usize
    }
}
