//! [`ManagedLedger`] and its commands. Each command delegates to the write path or to the read side.

use super::archiver::Archiver;
use super::cache::TopicCache;
use super::committed_record::CommittedRecord;
use super::config::Retention;
use super::context::Context;
use super::deps::Deps;
use super::entry::{Append, ReadLimit};
use super::error::AppendRefused;
use super::event::{Event, EventKind, Events, Listed, Output, ReadOutcome, Token, Tokens};
use super::find::{self, Goal};
use super::history::Wanted;
use super::jobs::{Job, OffloadChange};
use super::list_reads::{ListReads, Waiter};
use super::open::{self, CreateMode, OpenError};
use super::read::{self, ReadAhead};
use super::read_source::Sources;
use super::refresh::{BookieReader, LastRefresh};
use super::side::{SideChange, SideLedger, SideObject};
use super::side_io::{SideFactory, SideReader};
use super::state::State;
use super::write_path::{Life, WritePath};
use geminga_bookie_client::ledgers::Target;
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_bookie_client::rpc::ReadClass;
use geminga_common::ids::{LedgerId, Position};
use geminga_common::names::TopicName;
use geminga_offload::meters::Meter;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A topic's chain of ledgers. Owned by the topic's task.
///
/// A command that returns a [`Token`] reports its result later, as an [`Output`] with that token.
pub struct ManagedLedger {
    pub(super) cx: Context,
    pub(super) writes: WritePath,
    pub(super) reads: ReadAhead,
    pub(super) list_reads: ListReads,
    archiver: Archiver,
    last_refresh: Arc<LastRefresh>,
    tokens: Tokens,
    /// Keeps the topic's offload metrics alive while the topic is loaded.
    pub(super) meter: Option<Arc<Meter>>,
}

impl std::fmt::Debug for ManagedLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ManagedLedger")
            .field("topic", &self.cx.topic)
            .field("life", &self.writes.life)
            .finish_non_exhaustive()
    }
}

/// Collects the references that a read needs. It takes separate fields instead of `&self`, so that the caller
/// can still borrow the other fields of `ManagedLedger` mutably.
fn sources<'a>(cx: &'a Context, writes: &'a WritePath, last_refresh: &'a Arc<LastRefresh>) -> Sources<'a> {
    Sources { cx, state: &writes.record.state, writer: writes.tail.writer.as_deref(), last_refresh }
}

impl ManagedLedger {
    /// Opens a topic. If the previous owner left a ledger open, resumes it, or else recovers and closes it.
    /// No ledger is created before the first append or [`Self::expect_appends`].
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open(
        deps: Deps,
        topic: TopicName,
        create: CreateMode,
        events: Events,
    ) -> Result<Self, OpenError> {
        let (opened, tail) = open::open(&deps, &topic, create, &events).await?;
        let cache = TopicCache::new(&deps.cache, deps.config.chunk_bytes);
        let meter = deps
            .tier
            .as_ref()
            .map(|tier| tier.meters.for_topic(opened.state.topic_id, topic.tenant().as_str()));
        Ok(Self {
            writes: WritePath::new(CommittedRecord::new(opened, &deps), tail),
            cx: Context { deps, topic, events, cache, object_store_first: false },
            reads: ReadAhead::default(),
            list_reads: ListReads::default(),
            archiver: Archiver::default(),
            last_refresh: Arc::default(),
            tokens: Tokens::default(),
            meter,
        })
    }

    /// Processes an event and adds the resulting outputs to `out`.
    pub fn on_event(&mut self, event: Event, out: &mut Vec<Output>) {
        match event.0 {
            EventKind::Writer(event) => self.writes.on_writer(&self.cx, event, out),
            EventKind::Allocated(result) => self.writes.on_allocated(&self.cx, result),
            EventKind::Committed(outcome) => self.writes.on_committed(&self.cx, outcome, out),
            EventKind::Refreshed(stored) => self.writes.on_refreshed(&stored),
            EventKind::Fetched(fetched) => {
                self.reads.on_fetched(sources(&self.cx, &self.writes, &self.last_refresh), fetched, out);
            }
            EventKind::Points { token, result, fetched } => {
                self.reads.entries_fetched += fetched;
                let result = result.map_err(|error| read::reclassify(self.sources(), error));
                out.push(Output::Read { token, result });
            }
            EventKind::Found(token, result) => {
                let result = result.map_err(|error| read::reclassify(self.sources(), error));
                out.push(Output::Found { token, result });
            }
            EventKind::Listed(listed) => self.on_listed(*listed, out),
            EventKind::Archived(link) => self.archiver.uploaded(link),
            EventKind::Paced => {
                self.writes.background.grant();
                self.writes.resume_background();
            }
            EventKind::Wake => {}
        }
        self.writes.advance_and_report(&self.cx, out);
        self.maintain_list();
    }

    /// Closes an old, idle or under-replicated ledger, and retries postponed work. Call it about once a
    /// second.
    pub fn on_tick(&mut self, out: &mut Vec<Output>) {
        self.writes.roll_if_due(&self.cx);
        self.writes.advance_and_report(&self.cx, out);
        self.maintain_list();
    }

    /// The topic record, with the progress of the open ledger.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.writes.record.state
    }

    pub(super) fn sources(&self) -> Sources<'_> {
        sources(&self.cx, &self.writes, &self.last_refresh)
    }

    // ---- writes -------------------------------------------------------------------------------------------

    /// Queues all of `entries` in order, or none. Each entry is later covered by [`Output::Appended`] or
    /// [`Output::AppendFailed`]. A failure always covers the newest entries, including those appended between
    /// the failure and its report.
    ///
    /// # Errors
    /// See [`AppendRefused`].
    pub fn append(&mut self, entries: Vec<Append>) -> Result<(), AppendRefused> {
        self.writes.append(&self.cx, entries)
    }

    /// Removes the oldest closed ledgers that no durable cursor needs and that retention does not keep.
    /// [`Output::Trimmed`] follows if any were removed.
    ///
    /// `durable_floor` is the lowest position that a cursor needs according to its *persisted* state, or
    /// `None` without cursors. Each call replaces the limits of earlier calls, also for the remaining steps
    /// of a trim in progress. Call it whenever the floor moves back or retention grows.
    pub fn trim(&mut self, durable_floor: Option<Position>, retention: Retention) {
        self.writes.trim(&self.cx, durable_floor, retention);
    }

    /// Terminates the topic: writes the pending entries, closes the ledger and refuses all later appends.
    pub fn terminate(&mut self) -> Token {
        self.request(Job::Terminate)
    }

    /// Replaces the topic's properties.
    pub fn set_properties(&mut self, properties: BTreeMap<String, String>) -> Token {
        self.request(|token| Job::Properties(token, properties))
    }

    /// Stores the topic epoch, with which Pulsar fences earlier exclusive producers.
    pub fn set_topic_epoch(&mut self, epoch: u64) -> Token {
        self.request(|token| Job::Epoch(token, epoch))
    }

    /// Leaves out the message indexes below `index`, unless appends are pending. That is stored only with the next entry,
    /// so the caller must repeat it after each load.
    pub fn skip_to_index(&mut self, index: u64) {
        if self.writes.appends.bytes() == 0 {
            let next = &mut self.writes.record.state.next_index.0;
            *next = index.max(*next);
        }
    }

    /// Closes the open ledger now. The next append opens a new one.
    pub fn roll_now(&mut self) -> Token {
        self.request(|token| Job::Roll(Some(token)))
    }

    /// Changes the offload state of closed ledgers atomically, if their current states allow it. The same
    /// transaction records the data that this makes obsolete, for later deletion.
    pub fn change_offload(&mut self, changes: Vec<OffloadChange>) -> Token {
        self.request(|token| Job::Offload(token, changes))
    }

    /// Writes the pending entries and closes the ledger. The topic remains, but this handle becomes unusable.
    pub fn close(&mut self) -> Token {
        self.request(Job::Close)
    }

    /// Deletes the topic: fails the unsent entries, tombstones all ledgers and removes the topic record.
    pub fn delete(&mut self) -> Token {
        self.request(Job::Delete)
    }

    fn request(&mut self, job: impl FnOnce(Token) -> Job) -> Token {
        let token = self.tokens.issue();
        self.writes.request(&self.cx, job(token));
        token
    }

    /// Opens a ledger in the background if there is none, so that the next append need not wait for metadata.
    /// If that fails, the append tries again.
    pub fn expect_appends(&mut self) {
        self.writes.expect_appends(&self.cx);
    }

    /// Reports bookies that are suspected to be down. The writer probes those in the open ledger's ensemble,
    /// and replaces any that does not respond with its expected id and incarnation.
    pub fn probe(&mut self, suspects: &[Suspect]) {
        if self.writes.life != Life::Dead
            && let Some(writer) = &mut self.writes.tail.writer
        {
            writer.probe(suspects);
        }
    }

    /// Sets how ledgers are stored from now on. `None` selects the broker's default. The open ledger is replaced if it
    /// is still empty, or has another storage class.
    pub fn set_target(&mut self, target: Option<Target>) {
        self.writes.set_target(&self.cx, target);
    }

    /// Sets whether offloaded ledgers are read from the object store even while bookies hold them.
    pub fn set_object_store_first(&mut self, first: bool) {
        self.cx.object_store_first = first;
    }

    /// Remembers the batch size of the entry at `at`. It is stored with the next change of the topic record.
    pub fn set_batch(&mut self, at: Position, messages: u32) {
        self.writes.record.state.batch = Some((at, messages));
    }

    // ---- side ledgers -------------------------------------------------------------------------------------

    /// The topic's side ledgers, oldest first.
    #[must_use]
    pub fn side_ledgers(&self) -> &[SideLedger] {
        &self.state().side
    }

    /// The copies of the topic's derived state in the object store.
    #[must_use]
    pub fn side_objects(&self) -> &[SideObject] {
        &self.state().side_objects
    }

    /// Returns a reader of a side ledger; `None` if the topic does not list it.
    #[must_use]
    pub fn side_reader(&self, id: LedgerId) -> Option<SideReader> {
        let side = self.side_ledgers().iter().find(|side| side.ledger.id == id)?;
        Some(SideReader::new(BookieReader::new(&self.cx, self.last_refresh.clone(), None), side))
    }

    /// Returns the means to write side ledgers, which [`Self::change_side`] then adds to the topic.
    #[must_use]
    pub fn side_factory(&self) -> SideFactory {
        let attributes = self.cx.attributes(self.state());
        let target = self.writes.tail.next_target(&self.cx);
        SideFactory { deps: self.cx.deps.clone(), attributes, target }
    }

    /// Adds and deletes side ledgers atomically.
    pub fn change_side(&mut self, change: SideChange) -> Token {
        self.request(|token| Job::Side(token, Box::new(change)))
    }

    // ---- reads --------------------------------------------------------------------------------------------

    /// Reads confirmed entries sequentially, at least one and up to `limit`. If `from` is past the end of a
    /// closed ledger or was trimmed, the read starts at the next existing entry.
    pub fn read(&mut self, from: Position, limit: ReadLimit, class: ReadClass) -> ReadOutcome {
        let token = self.tokens.issue();
        self.serve(token, Waiter::Read(from, limit, class))
    }

    /// Reads individual entries, for redelivery. The result follows the order of `positions` and omits
    /// entries that are trimmed or beyond the end. It stops after the entry that reaches `bytes_max`; request
    /// the rest again. Never returns [`ReadOutcome::AtEnd`].
    pub fn read_at(&mut self, positions: &[Position], bytes_max: usize) -> ReadOutcome {
        let token = self.tokens.issue();
        if self.state().list.has_gaps() {
            return self.serve(token, Waiter::Points(positions.to_vec(), bytes_max));
        }
        read::read_at(self.sources(), token, positions, bytes_max)
    }

    /// Searches for the first entry published at or after `time_ms` (ms since 1970). Clock skew can make the
    /// result an earlier entry, never a later one. The result is an [`Output::Found`].
    pub fn find_by_time(&mut self, time_ms: u64) -> Token {
        self.find(Goal::Time(time_ms))
    }

    /// Searches for the entry that holds message `index`, or else the first entry after it. The result is an
    /// [`Output::Found`].
    pub fn find_by_index(&mut self, index: u64) -> Token {
        self.find(Goal::Index(index))
    }

    /// Searches for the last entry from which at least `bytes` remain, or else the first entry. The result is an
    /// [`Output::Found`].
    pub fn find_by_size(&mut self, bytes: u64) -> Token {
        self.find(Goal::Byte(self.state().byte_leaving(bytes)))
    }

    fn find(&mut self, goal: Goal) -> Token {
        let token = self.tokens.issue();
        self.serve(token, Waiter::Find(goal));
        token
    }

    // ---- the ledger list ----------------------------------------------------------------------------------

    /// Brings a ledger into memory. It completes like a read of no entries.
    pub fn list(&mut self, wanted: Wanted) -> ReadOutcome {
        let token = self.tokens.issue();
        self.serve(token, Waiter::List(wanted))
    }

    /// Starts to read the ledgers that queries have missed, and to move old ones to pages and to the archive.
    /// [`Output::Listed`] follows each read. Call it after each batch of work.
    pub fn maintain_list(&mut self) {
        let list = &self.writes.record.state.list;
        if (!list.is_paged() && list.plan_pages().is_none() && self.writes.background.lookups.is_empty())
            || self.is_dead()
        {
            return;
        }
        let unarchived = list.unarchived() + list.run_from(list.unarchived()).len() as u64;
        let for_offload =
            (unarchived <= self.list_reads.offload_through.get()).then_some(Wanted::Number(unarchived));
        let missed =
            self.list_reads.missed.take().into_iter().chain(for_offload).filter_map(|it| list.lookup(it));
        for lookup in self.writes.background.lookups.drain(..).chain(missed) {
            self.list_reads.start(&self.cx, &self.writes.record, lookup, None);
        }
        if self.writes.may_change_layout()
            && let Some(change) = self.archiver.next(&self.cx, &self.writes)
        {
            self.writes.change_layout(&self.cx, change);
        }
    }

    /// Frees ledgers that can be read again, if that is due. Those near `in_use` stay in memory.
    pub fn evict_ledgers(&mut self, in_use: impl Iterator<Item = LedgerId>) {
        if self.writes.is_settled() && self.list_reads.take_eviction(&self.writes.record) {
            self.writes.record.state.list.evict(in_use, self.list_reads.offload_through.get());
        }
    }

    /// Starts a request, or the read of the ledger list that it needs first.
    fn serve(&mut self, token: Token, request: Waiter) -> ReadOutcome {
        let cx = &self.cx;
        let record = &self.writes.record;
        if let Some(lookup) = request.lookup(&record.state) {
            self.list_reads.start(cx, record, lookup, Some((token, request)));
            return ReadOutcome::Pending(token);
        }
        let sources = sources(cx, &self.writes, &self.last_refresh);
        match request {
            Waiter::Read(from, limit, class) => {
                // Without this, each read of a repaired ledger would try its former bookies first.
                if record.repairs > 0
                    && let Some(lookup) = record.state.list.page_lookup(from.ledger)
                {
                    self.list_reads.start(cx, record, lookup, None);
                }
                self.reads.read(sources, token, from, limit, class)
            }
            Waiter::Points(positions, bytes_max) => read::read_at(sources, token, &positions, bytes_max),
            Waiter::Find(goal) => {
                find::start(sources, token, goal);
                ReadOutcome::Pending(token)
            }
            Waiter::List(_) => ReadOutcome::Ready(Vec::new()),
        }
    }

    fn on_listed(&mut self, listed: Listed, out: &mut Vec<Output>) {
        let is_committing = self.writes.is_committing();
        let (waiters, result) =
            self.list_reads.finish(&self.cx, &mut self.writes.record, is_committing, listed);
        self.writes.resume_background();
        out.push(Output::Listed);
        for (token, request) in waiters {
            out.push(match (result.clone(), request) {
                (Err(error), Waiter::Find(_)) => Output::Found { token, result: Err(error) },
                (Err(error), _) => Output::Read { token, result: Err(error) },
                (Ok(()), request) => match self.serve(token, request) {
                    ReadOutcome::Ready(entries) => Output::Read { token, result: Ok(entries) },
                    ReadOutcome::AtEnd => Output::Read { token, result: Ok(Vec::new()) },
                    ReadOutcome::Pending(_) => continue,
                },
            });
        }
    }
}
