//! The read-only methods of [`ManagedLedger`]. None of them accesses storage. One that needs a ledger which is not in
//! memory records that as a *miss*, and answers as [`super::state`] describes.

use super::committed_record::removal_grace_ms;
use super::config::Retention;
use super::entry::ReadLimit;
use super::handle::ManagedLedger;
use super::history::Wanted;
use super::offload::{Due, LedgerReader, LedgerTotals, Rules, due};
use super::state::{Segment, ledger_before};
use super::stats::{self, EntryTime, LedgerStats, LedgerWindow, Stats};
use super::write_path::Life;
use geminga_bookie_client::ledgers::ReplicationStatus;
use geminga_bookie_client::record::{ClosedLedger, Fragment};
use geminga_common::clock::Mono;
use geminga_common::ids::{LedgerId, Position, TopicId};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::names::TopicName;
use geminga_offload::format::attributes::Attributes;
use geminga_offload::offloader::Job;
use geminga_offload::release::CommittedLedger;
use geminga_offload::state::OffloadState;
use geminga_offload::unfinished_uploads::Unfinished;
use std::collections::BTreeMap;

impl ManagedLedger {
    // ---- the topic ----------------------------------------------------------------------------------------

    /// The topic's name.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        &self.cx.topic
    }

    /// The fragments of a closed ledger on the bookies; none once only the object store has it. `None` for
    /// any other ledger.
    #[must_use]
    pub fn fragments_of(&self, ledger: LedgerId) -> Option<&[Fragment]> {
        self.need(Wanted::Ledger(ledger));
        let segment = self.state().segment(ledger)?;
        Some(if segment.offload.on_bookies() { &segment.ledger().fragments } else { &[] })
    }

    /// The topic's id. A topic that is deleted and created again gets a new one.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.state().topic_id
    }

    /// The topic's properties.
    #[must_use]
    pub fn properties(&self) -> &BTreeMap<String, String> {
        &self.state().properties
    }

    /// The topic epoch, with which Pulsar fences exclusive producers. `None` if there never was such a
    /// producer.
    #[must_use]
    pub fn topic_epoch(&self) -> Option<u64> {
        self.state().topic_epoch
    }

    /// When the topic was created, in ms since 1970.
    #[must_use]
    pub fn created_ms(&self) -> u64 {
        self.state().created_ms
    }

    /// Whether the topic is terminated. Its final entry is then [`Self::last_confirmed`].
    #[must_use]
    pub fn is_terminated(&self) -> bool {
        self.state().terminated
    }

    /// Whether the managed ledger has failed permanently, or was closed or deleted.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.writes.life == Life::Dead
    }

    /// Bytes of appended entries that are queued or not yet acknowledged by bookies.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.writes.appends.bytes()
    }

    /// The number of appended entries that are queued or not yet acknowledged by bookies.
    #[must_use]
    pub fn pending_entries(&self) -> usize {
        self.writes.appends.queued() + self.writes.appends.in_flight()
    }

    /// The index of the next message to be sent to bookies.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.state().next_index.0
    }

    /// The indexes of the durable messages that are not trimmed.
    #[must_use]
    pub fn stored_indexes(&self) -> std::ops::Range<u64> {
        let state = self.state();
        let end = self.writes.appends.first_in_flight().unwrap_or(self.next_index());
        let first =
            state.segments().first().map(|it| it.first_index).or(state.open().map(|it| it.first_index));
        first.map_or(end, |first| first.0)..end
    }

    /// The index that the next appended message gets, unless earlier appends fail.
    #[must_use]
    pub fn next_append_index(&self) -> u64 {
        self.next_index() + self.writes.appends.queued_messages()
    }

    /// The timestamp of the newest appended entry, in ms since 1970.
    #[must_use]
    pub fn last_stamp_ms(&self) -> u64 {
        self.state().last_stamp_ms
    }

    /// The epoch under which this broker owns the topic's bundle.
    #[must_use]
    pub fn owner_epoch(&self) -> u64 {
        self.cx.deps.owner_epoch.0
    }

    /// Stored bytes of headers and payloads, including offloaded ones.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.state().stored_bytes()
    }

    /// The bytes of the ledgers that are in the object store.
    #[must_use]
    pub fn offloaded_bytes(&self) -> u64 {
        self.state().offloaded_bytes()
    }

    /// The number of entries that were read from bookies or the object store since the topic was opened.
    #[must_use]
    pub fn entries_fetched(&self) -> u64 {
        self.reads.entries_fetched
    }

    /// The managed ledger's current stats.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let meters = self.cx.deps.tier.as_ref().zip(self.meter.as_ref());
        stats::snapshot(&self.writes, meters.map(|(tier, meter)| tier.meters.stats(meter)))
    }

    // ---- ledgers ------------------------------------------------------------------------------------------

    fn need(&self, wanted: Wanted) {
        if self.state().list.gap(wanted).is_some() {
            self.list_reads.missed.set(Some(wanted));
        }
    }

    /// The ledger that a query has last missed since the previous call.
    pub fn take_missed(&self) -> Option<Wanted> {
        self.list_reads.missed.take()
    }

    /// Whether a change of the topic record, or an upload to the archive, has yet to end.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        !self.writes.is_settled() || self.state().list.layout().upload.is_some()
    }

    /// Whether some closed ledgers are not in memory.
    #[must_use]
    pub fn has_unlisted(&self) -> bool {
        self.state().list.has_gaps()
    }

    /// Records a miss unless the ledgers from `from` to `to`, and of the `entries` after that, are in memory.
    pub fn need_range(&self, from: Position, to: Position, entries: u64) {
        let list = &self.state().list;
        let to = to.max(from);
        let run = list.get(self.clamp(from).ledger).map(|first| list.run_from(first.number()));
        let end = (list.start().entries + self.state().rank(to).0).saturating_add(entries);
        if let Some(last) = run.and_then(<[_]>::last).filter(|last| last.after().entries <= end) {
            self.need(Wanted::Number(last.number() + 1));
        }
    }

    /// The stats of some ledgers, oldest first.
    #[must_use]
    pub fn ledger_stats(&self, window: LedgerWindow) -> Vec<LedgerStats> {
        let state = self.state();
        let list = &self.state().list;
        let closed = &list.segments()[..list.segments().partition_point(|it| it.id() <= window.through)];
        let has_open = state.open().is_some_and(|open| open.id <= window.through);
        let end = closed.last().map_or(list.start(), Segment::after).ledgers + u64::from(has_open);
        let to = end.saturating_sub(window.skip);
        let from = to.saturating_sub(window.count).max(list.start().ledgers);
        let listed = from + list.run_from(from).len() as u64;
        if listed < to {
            self.need(Wanted::Number(listed));
        }
        self.need(Wanted::Ledger(window.through));
        let open = stats::of_open(&self.writes).filter(|_| to > list.end().ledgers);
        list.within(from..to).iter().map(stats::of_closed).chain(open).collect()
    }

    /// The entry that is `entries` after `from`.
    #[must_use]
    pub fn entry_after(&self, from: Position, entries: u64) -> Option<Position> {
        let rank = self.state().rank(from).0.saturating_add(entries);
        self.need(Wanted::Entry(self.state().list.start().entries.saturating_add(rank)));
        self.need(Wanted::Ledger(from.ledger));
        self.state().entry_after(rank)
    }

    /// A counter that increases with every committed change of the topic record.
    #[must_use]
    pub fn chain_version(&self) -> u64 {
        self.writes.record.chain_version
    }

    /// The open ledger.
    #[must_use]
    pub fn open_ledger(&self) -> Option<LedgerId> {
        self.state().open().map(|open| open.id)
    }

    /// Whether a ledger is open. While one is, [`Self::on_tick`] must be called.
    #[must_use]
    pub fn has_open_ledger(&self) -> bool {
        self.state().open().is_some()
    }

    /// The earliest time at which [`Self::on_tick`] can have an effect, unless an event or a request comes first.
    #[must_use]
    pub fn next_tick(&self) -> Mono {
        let writes = &self.writes;
        let state = self.state();
        let rolls = &self.writes.record.rolls;
        let is_healthy = writes
            .tail
            .writer
            .as_ref()
            .is_some_and(|it| it.progress().copies != ReplicationStatus::RepairDue);
        let is_quiet = is_healthy && writes.appends.queued() == 0 && !state.roll_due(rolls, Mono::ZERO);
        state.open().filter(|_| is_quiet).map_or(Mono::ZERO, |open| {
            let at = open
                .last_sent
                .saturating_add(rolls.idle_close)
                .min(open.created.saturating_add(rolls.roll_age));
            writes.tail.forced_roll_time(&self.cx, state).map_or(at, |forced| forced.min(at))
        })
    }

    /// Whether `ledger` is a closed ledger of the topic.
    #[must_use]
    pub fn has_closed(&self, ledger: LedgerId) -> bool {
        self.state().segment(ledger).is_some() || self.state().is_unlisted(ledger)
    }

    /// The first non-empty ledger with an id of at least `from`, and its number of confirmed entries.
    #[must_use]
    pub fn entries_from(&self, from: LedgerId) -> Option<(LedgerId, u64)> {
        self.need(Wanted::Ledger(from));
        self.state().entries_from(from)
    }

    /// Whether the oldest closed ledger ends before `to`.
    #[must_use]
    pub fn first_ledger_ends_before(&self, to: Position) -> bool {
        self.state().segments().first().is_some_and(|first| Position::new(first.id(), first.last()) < to)
    }

    /// Whether the transaction that removes a ledger has been sent, so that nothing can keep the ledger any longer.
    #[must_use]
    pub fn is_being_trimmed(&self, ledger: LedgerId) -> bool {
        let state = self.state();
        let count = self.writes.trimming() as u64;
        count > 0
            && state.segment(ledger).is_some_and(|it| it.before.ledgers < state.list.start().ledgers + count)
    }

    /// When [`Self::trim`] could next remove a ledger, in ms since 1970. `None` if the passing of time alone
    /// will not make a ledger trimmable.
    #[must_use]
    pub fn next_trim_ms(
        &self,
        durable_floor: Option<Position>,
        retention: Retention,
        now_ms: u64,
    ) -> Option<u64> {
        let due_ms = self.state().next_trim_ms(durable_floor, retention, now_ms)?;
        Some(due_ms.max(self.writes.tail.trims_from_ms))
    }

    // ---- positions ----------------------------------------------------------------------------------------

    /// The last durable entry, even if it has been trimmed.
    #[must_use]
    pub fn last_confirmed(&self) -> Option<Position> {
        self.state().last
    }

    /// The first stored entry, or the end position if there is none.
    #[must_use]
    pub fn first_position(&self) -> Position {
        self.state().first()
    }

    /// The position after the last confirmed entry. After a rollover, [`Self::clamp`] maps it to the start of
    /// the new ledger.
    #[must_use]
    pub fn end_position(&self) -> Position {
        self.state().end()
    }

    /// The position after `p`, crossing ledger boundaries, or the end position.
    #[must_use]
    pub fn next_position(&self, p: Position) -> Position {
        self.state().next(p)
    }

    /// The last stored entry before `p`.
    #[must_use]
    pub fn previous_position(&self, p: Position) -> Option<Position> {
        self.need(Wanted::Ledger(ledger_before(p)));
        self.state().previous(p)
    }

    /// The first stored entry at or after `p`, or the end position.
    #[must_use]
    pub fn clamp(&self, p: Position) -> Position {
        let p = self.state().clamp(p);
        self.need(Wanted::Ledger(p.ledger));
        p
    }

    /// Entries from `a` (inclusive) to `b` (exclusive).
    #[must_use]
    pub fn entries_between(&self, a: Position, b: Position) -> u64 {
        [a, b].iter().for_each(|at| self.need(Wanted::Ledger(at.ledger)));
        self.state().rank(b).0.saturating_sub(self.state().rank(a).0)
    }

    /// Bytes from `a` to `b`. Exact for whole ledgers, estimated from the mean entry size within a ledger.
    #[must_use]
    pub fn size_between(&self, a: Position, b: Position) -> u64 {
        [a, b].iter().for_each(|at| self.need(Wanted::Ledger(at.ledger)));
        self.state().rank(b).1.saturating_sub(self.state().rank(a).1)
    }

    /// Messages from `a` to `b`. Exact for whole ledgers, estimated from the mean batch size within a ledger.
    #[must_use]
    pub fn messages_between(&self, a: Position, b: Position) -> u64 {
        [a, b].iter().for_each(|at| self.need(Wanted::Ledger(at.ledger)));
        self.state().index_rank(b).saturating_sub(self.state().index_rank(a))
    }

    /// Whether the ledger that [`Self::position_leaving`] needs is in memory. If not, it is read.
    #[must_use]
    pub fn knows_position_leaving(&self, bytes: u64) -> bool {
        let wanted = Wanted::Byte(self.state().byte_leaving(bytes));
        self.need(wanted);
        self.state().list.gap(wanted).is_none()
    }

    /// The first position that is at most `bytes` from the end, estimated like [`Self::size_between`].
    #[must_use]
    pub fn position_leaving(&self, bytes: u64) -> Position {
        self.need(Wanted::Byte(self.state().byte_leaving(bytes)));
        self.state().position_leaving(bytes)
    }

    // ---- entries ------------------------------------------------------------------------------------------

    /// Whether a read at `from` would complete without accessing storage.
    pub fn has_in_memory(&self, from: Position) -> bool {
        let from = self.state().clamp(from);
        from >= self.state().end() || self.cx.cache.get(from, ReadLimit::ONE).is_some()
    }

    /// The number of messages in an entry, if the entry is cached.
    pub fn cached_batch_size(&self, at: Position) -> Option<u32> {
        let (found, _) = self.cx.cache.get(at, ReadLimit::ONE)?;
        found.first().filter(|found| found.position == at).map(|found| found.entry.header.messages)
    }

    /// The timestamp of the entry at `at` if it is cached, otherwise interpolated over its ledger.
    #[must_use]
    pub fn entry_time(&self, at: Position) -> Option<EntryTime> {
        stats::entry_time(self.state(), &self.cx.cache, at)
    }

    /// The timestamp of the first entry of the ledger that holds `at` or the next entry.
    #[must_use]
    pub fn ledger_start_ms(&self, at: Position) -> Option<u64> {
        self.state().ledger_start_ms(at)
    }

    /// The batch size of the last entry, if known. 0 means an unbatched message.
    #[must_use]
    pub fn last_batch(&self) -> Option<u32> {
        let (at, messages) = self.state().batch?;
        (Some(at) == self.state().last).then_some(messages)
    }

    // ---- offloading ---------------------------------------------------------------------------------------

    /// The store of the newest offloaded ledger in memory, or else of the newest side object.
    #[must_use]
    pub fn latest_store(&self) -> Option<geminga_offload::StoreName> {
        self.state().latest_store()
    }

    /// Whether any ledger is offloaded or being offloaded.
    pub fn uses_store(&self) -> bool {
        self.offloaded_bytes() > 0
            || self.state().segments().iter().any(|segment| segment.offload != OffloadState::Bookies)
    }

    /// The uploads, and the deletions from bookies, that the topic should do now. See [`due`].
    #[must_use]
    pub fn offload_due(&self, rules: &Rules, retry_at: impl Fn(LedgerId) -> Option<u64>) -> Due {
        let list = &self.state().list;
        let now_ms = self.cx.deps.clock.wall_ms();
        let run = list.run_from(list.unarchived());
        let end_bytes = list.start().bytes + self.state().totals().1;
        let Some(last) = run.last() else { return Due::default() };
        let rules = &rules.with_object_class(self.state().segments(), now_ms);
        let selected = run.iter().rfind(|it| rules.selects(it, end_bytes - it.before.bytes, now_ms));
        let through = selected.map_or(0, |it| it.number() + 1).max(list.layout().offload_end);
        self.list_reads.offload_through.set(through);
        if last.number() < through && last.after() != list.end() {
            return Due { awaits_pages: true, ..Due::default() };
        }
        due(run, end_bytes - last.after().bytes, rules, now_ms, retry_at)
    }

    /// Whether `ledger` is a closed ledger of the topic that is not in the object store.
    #[must_use]
    pub fn is_not_offloaded(&self, ledger: LedgerId) -> bool {
        self.state().segment(ledger).is_some_and(|segment| segment.offload.object().is_none())
    }

    /// The first ledger, closed or open, that is not in the object store.
    #[must_use]
    pub fn first_not_offloaded(&self) -> Option<LedgerId> {
        let closed = self.state().segments().iter().find(|s| s.offload.object().is_none()).map(Segment::id);
        closed.or(self.open_ledger())
    }

    /// The number and size of the closed ledgers before `before` that are not in the object store.
    #[must_use]
    pub fn not_offloaded_before(&self, before: LedgerId) -> LedgerTotals {
        let segments = self.state().segments().iter().take_while(|segment| segment.id() < before);
        segments.filter(|segment| segment.offload.object().is_none()).fold(
            LedgerTotals::default(),
            |sum, segment| LedgerTotals { ledgers: sum.ledgers + 1, bytes: sum.bytes + segment.bytes() },
        )
    }

    /// The upload job for offloading a closed ledger, and a reader for its entries.
    #[must_use]
    pub fn offload_job(&self, ledger: LedgerId) -> Option<(Job, LedgerReader)> {
        let tier = self.cx.deps.tier.as_ref()?;
        let segment = self.state().segment(ledger)?;
        let attributes = Attributes {
            cluster: tier.cluster.clone(),
            topic: (!tier.config.hide_names).then(|| self.cx.topic.as_str().to_owned()),
            topic_id: self.state().topic_id,
            ledger,
            first_index: segment.first_index,
            closed_ms: segment.closed_ms,
            owner_epoch: self.cx.deps.owner_epoch,
            attempt: 0,
            record: ClosedLedger { id: ledger, ..segment.ledger().clone() }.encode(),
            derived: Default::default(),
        };
        let reader = LedgerReader::new(self.sources().of(ledger), segment.last(), tier.pool.clone());
        Some((Job { attributes, closed: segment.closed() }, reader))
    }

    /// A reader for a closed ledger that uses only bookies, even if the ledger is offloaded.
    #[must_use]
    pub fn bookie_reader(&self, ledger: LedgerId) -> Option<LedgerReader> {
        let segment = self.state().segment(ledger).filter(|segment| segment.offload.on_bookies())?;
        Some(LedgerReader::new(
            self.sources().of(ledger).bookies_only(),
            segment.last(),
            LowPriorityPool::inline(),
        ))
    }

    /// A reader for the topic's last entry, if it is in one of `ledgers` and its batch size is unknown.
    #[must_use]
    pub fn last_entry_reader(&self, ledgers: &[LedgerId]) -> Option<LedgerReader> {
        let last = self.state().last?;
        let wanted = ledgers.contains(&last.ledger) && self.last_batch().is_none();
        wanted
            .then(|| LedgerReader::new(self.sources().of(last.ledger), last.entry, LowPriorityPool::inline()))
    }

    /// How long a closed ledger keeps its first copy after its upload.
    #[must_use]
    pub fn deletion_lag_ms(&self, ledger: LedgerId, rules: &super::offload::Rules) -> Option<u64> {
        self.state().segment(ledger).map(|segment| rules.lag_ms_of(segment))
    }

    /// The object of an offloaded ledger, to be verified before the ledger is deleted from bookies.
    #[must_use]
    pub fn offloaded_object(&self, ledger: LedgerId) -> Option<CommittedLedger> {
        let segment = self.state().segment(ledger)?;
        let object = *segment.offload.object()?;
        Some(CommittedLedger { topic: self.state().topic_id, ledger, closed: segment.closed(), object })
    }

    /// The unfinished upload attempt that covers exactly `ledgers`, with a bookie reader for each ledger.
    #[must_use]
    pub fn unfinished(&self, ledgers: &[LedgerId]) -> Option<(Unfinished, Vec<LedgerReader>)> {
        let state = self.state();
        let OffloadState::Prepared(attempt) = &state.segment(*ledgers.first()?)?.offload else { return None };
        let closed = |ledger: &LedgerId| Some((*ledger, state.segment(*ledger)?.closed()));
        let topic = state.topic_id;
        let attempt = attempt.clone();
        let unfinished = Unfinished { topic, attempt, ledgers: ledgers.iter().filter_map(closed).collect() };
        Some((unfinished, ledgers.iter().filter_map(|ledger| self.bookie_reader(*ledger)).collect()))
    }

    /// How long an offloaded object is kept after its ledger is removed from the topic, in ms.
    pub fn removal_grace_ms(&self) -> u64 {
        removal_grace_ms(&self.cx.deps)
    }
}
