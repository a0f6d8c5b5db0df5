//! The state that all parts of a topic's task use: the log, the policies, and one-off reads and searches.

pub(crate) mod batch_index;
pub(crate) mod continuation;
pub(crate) mod delay_index;
pub(crate) mod idempotent_producers;
pub(crate) mod log_start;
mod outflow;
pub(crate) mod readers;
pub(crate) mod record_times;
pub(crate) mod set_aside;

use super::context::{Now, TopicContext};
use super::log::TopicLog;
use super::offset_readers::OffsetReaders;
use super::storage_rates::StorageMeter;
use crate::compacted_view::{CompactedView, Positions, START, ViewReader};
use crate::conversion::{self, Origin};
use crate::quota::{SharedQuotas, TopicSize};
use crate::state::log_start::LogStart;
use crate::state::outflow::Outflow;
use batch_index::BatchIndex;
use continuation::Resume;
use delay_index::DelayIndex;
use geminga_bookie_client::ledgers::StorageClass;
use geminga_bookie_client::record::Fragment;
use geminga_broker_catalog::TenantLimit;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::policies::{BacklogRules, Exceeded, TopicPolicies};
use geminga_broker_rules::transaction::Response;
use geminga_broker_rules::transaction::buffer::Buffer;
use geminga_broker_rules::{Reply, TopicError};
use geminga_broker_storage::cursor::{AttachmentKey, Attachments};
use geminga_broker_storage::managed_ledger::side::SideChange;
use geminga_broker_storage::managed_ledger::side_io::{SideFactory, SideReader};
use geminga_broker_storage::managed_ledger::{
    LedgerStats, LedgerWindow, ReadEntry, ReadError, ReadOutcome, Retention, Token,
};
use geminga_common::clock::Mono;
use geminga_common::ids::{LedgerId, Position};
use geminga_common::names::TopicName;
use geminga_common::tasks::OnFailure;
use readers::Readers;
use set_aside::SetAside;
use std::collections::HashMap;
use std::sync::Arc;
use tokio_util::sync::DropGuard;

type AfterRead = Box<dyn FnOnce(Result<Vec<ReadEntry>, ReadError>) + Send>;
type AfterChange = Box<dyn FnOnce(&mut TopicState, Result<(), TopicError>) + Send>;

pub(crate) struct TopicState {
    pub(crate) context: Arc<TopicContext>,
    pub(crate) name: Arc<TopicName>,
    pub(crate) log: Box<dyn TopicLog>,
    pub(crate) policies: TopicPolicies,
    /// The limits of the topic's tenant and resource group.
    pub(crate) quotas: SharedQuotas,
    /// The topic's part of its tenant's stored bytes.
    pub(crate) size: TopicSize,
    /// The topic is being unloaded or has ended, and accepts no new clients.
    pub(crate) closing: bool,
    /// The backlog quota that blocks producers now.
    pub(crate) quota_exceeded: Option<Exceeded>,
    /// Set when the lowest cursor position may have moved, in either direction. The task then calls the log's `trim`
    /// before it handles anything else.
    pub(crate) trim_due: bool,
    /// A chunked message was published since the topic was loaded.
    pub(crate) has_chunks: bool,
    pub(crate) unpacking: super::unpacking::Unpacking,
    pub(crate) set_aside: Option<Box<SetAside>>,
    pub(crate) compacted: Option<Arc<CompactedView>>,
    pub(crate) is_compacting: bool,
    /// The view is being uploaded, so an automatic compaction must not delete it.
    pub(crate) is_copying_view: bool,
    /// The entries that retention hides. It moves only on request.
    pub(crate) start: LogStart,
    /// These are answered once `start` is up to date.
    pub(crate) start_requests: Vec<Reply<()>>,
    /// The position of the durable deduplication snapshot. Later entries must not be trimmed.
    pub(crate) deduplication_hold: Option<Position>,
    pub(crate) delay_index: DelayIndex,
    /// `None` until a client appends or truncates by message index.
    pub(crate) batches: Option<Box<BatchIndex>>,
    /// `None` while no client reads by message index.
    pub(crate) readers: Option<Readers>,
    pub(crate) offset_readers: OffsetReaders,
    /// `None` until a transaction uses the topic.
    pub(crate) transactions: Option<Box<Buffer<Reply<Response>>>>,
    pub(crate) storage_meter: StorageMeter,
    pub(crate) outflow: Outflow,
    pub(crate) resume: Resume<()>,
    side_changes: HashMap<Token, AfterChange>,
    reads: HashMap<Token, AfterRead>,
    searches: HashMap<Token, Reply<Position>>,
}

impl TopicState {
    pub(crate) fn new(
        context: Arc<TopicContext>,
        name: Arc<TopicName>,
        mut log: Box<dyn TopicLog>,
        size: TopicSize,
        resume: Resume<()>,
    ) -> Self {
        let policies = crate::state::adapt_policies(&name, context.policies.resolve(&name));
        configure_log(&mut *log, &policies);
        let mut outflow = Outflow::default();
        outflow.configure(&policies, context.clock.mono());
        size.set_stored(log.stored_bytes());
        size.set_offloaded(log.offloaded_bytes());
        Self {
            quotas: context.quotas.of_namespace(name.namespace()),
            compacted: log.ledgers().and_then(|ledgers| CompactedView::of(ledgers, None)),
            is_compacting: false,
            is_copying_view: false,
            start: LogStart::NONE,
            start_requests: Vec::new(),
            deduplication_hold: None,
            delay_index: DelayIndex::default(),
            transactions: None,
            batches: None,
            readers: None,
            offset_readers: OffsetReaders::default(),
            storage_meter: StorageMeter::default(),
            outflow,
            resume,
            side_changes: HashMap::new(),
            size,
            policies,
            context,
            name,
            log,
            closing: false,
            quota_exceeded: None,
            trim_due: false,
            has_chunks: false,
            unpacking: Default::default(),
            set_aside: None,
            reads: HashMap::new(),
            searches: HashMap::new(),
        }
    }

    /// Loads the state that the cursor log has for the whole topic.
    pub(crate) fn restore(&mut self, attachments: &Attachments) {
        let start = attachments.get(&AttachmentKey::LogStart).and_then(|stored| LogStart::decode(stored));
        self.start = start.unwrap_or(LogStart::NONE);
        // After a metadata rollback, the start can be beyond the end. New messages must not be below it.
        if let Some(ledgers) = self.log.ledgers() {
            ledgers.skip_to_index(self.start.index);
        }
        self.set_aside = attachments
            .get(&AttachmentKey::SetAside)
            .and_then(|stored| SetAside::decode(stored, self.log.end()));
        if self.set_aside.is_some() {
            self.context.holds.watch(&self.name);
        }
    }

    /// The tenant's storage quota, if it is reached.
    pub(crate) fn storage_limit(&self) -> Option<TenantLimit> {
        let max = self
            .quotas
            .storage_max
            .filter(|max| self.size.tenant_stored() >= *max && self.name.is_persistent())?;
        Some(TenantLimit::Storage(self.name.namespace().tenant().clone(), max))
    }

    /// Whether the topic may write side ledgers and cursor log attachments.
    pub(crate) fn stores_state(&self) -> bool {
        self.name.is_persistent()
    }

    /// The first entry that the next compaction needs, if the topic is compacted or is going to be.
    pub(crate) fn compaction_hold(&self) -> Option<Position> {
        let is_planned =
            self.is_compacting || (self.policies.compaction_threshold.is_some() && self.stores_state());
        let view = self.compacted.as_ref().filter(|_| is_planned || self.policies.view_retention().is_none());
        view.map(|view| view.summary.horizon).or(is_planned.then_some(START))
    }

    /// The topic's positions, with or without those that only its compacted view still has.
    pub(crate) fn positions(&self, with_compacted: bool) -> Positions<'_> {
        let view = self.compacted.as_ref().filter(|_| with_compacted);
        let start = if view.is_some() { self.start.view } else { self.start.log };
        // Before the spans, because another task may close the gap at any time.
        let has_gap = view.is_some_and(|view| view.has_gap());
        Positions { start, log: &*self.log, compacted: view.map_or(&[], |view| view.spans()), has_gap }
    }

    /// The position after the entries that Kafka's DeleteRecords has deleted.
    pub(crate) fn deleted_end(&self) -> Position {
        self.batches.as_ref().map_or(START, |index| index.truncated.1)
    }

    /// The position at which readers stop: the first entry of an open transaction, or the end of the log.
    pub(crate) fn stable_end(&self) -> Position {
        let first_open = self.transactions.as_ref().and_then(|buffer| buffer.first_open());
        first_open.map_or_else(|| self.log.end(), |first| self.log.clamp(first))
    }

    pub(crate) fn is_aborted(&self, position: Position) -> bool {
        self.transactions.as_ref().is_some_and(|buffer| buffer.hides(position))
    }

    pub(crate) fn is_committed(&self, position: Position) -> bool {
        position < self.stable_end() && !self.is_aborted(position)
    }

    /// The last entry that a reader can receive now.
    pub(crate) fn last_committed(&self) -> Option<Position> {
        if self.transactions.is_none() {
            // The view of a rebuilt topic may reach beyond its log.
            let last = self.log.last_confirmed()?;
            let is_in_view_only = self.compacted.is_some() && !self.log.holds(last);
            return is_in_view_only.then(|| self.log.previous_position(last)).flatten().or(Some(last));
        }
        self.committed_before(self.stable_end())
    }

    /// The last entry before a position that is not aborted.
    pub(crate) fn committed_before(&self, position: Position) -> Option<Position> {
        let mut last = self.log.previous_position(position)?;
        while let Some(first) = self.transactions.as_ref().and_then(|buffer| buffer.aborted().run_start(last))
        {
            last = self.log.previous_position(first)?;
        }
        Some(last)
    }

    /// The class of new ledgers. A non-persistent topic counts as `Bookkeeper`.
    pub(crate) fn storage_class(&self) -> StorageClass {
        if self.name.is_persistent() { self.policies.storage_class } else { StorageClass::Bookkeeper }
    }

    pub(crate) fn has_open_transactions(&self) -> bool {
        self.transactions.as_ref().is_some_and(|buffer| buffer.open().len() > 0)
    }

    /// Where a closed ledger is stored on the bookies.
    pub(crate) fn fragments_of(&mut self, ledger: LedgerId) -> Option<Vec<Fragment>> {
        self.log.ledgers()?.fragments_of(ledger).map(<[_]>::to_vec)
    }

    pub(crate) fn ledger_stats(&mut self, window: LedgerWindow) -> Vec<LedgerStats> {
        self.log.ledgers().map_or_else(Vec::new, |ledgers| ledgers.ledger_stats(window))
    }

    /// Answers `AdminRequest::NthEntry`.
    pub(crate) fn nth_entry(&mut self, from_start: bool, nth: u64) -> (Option<Position>, u64) {
        let first = self.positions(false).clamp(self.deleted_end());
        let Some(ledgers) = self.log.ledgers() else { return (None, 0) };
        let total = ledgers.entries_between(first, ledgers.end_position());
        let nth = nth.clamp(1, total.max(1));
        (ledgers.entry_after(first, if from_start { nth - 1 } else { total.saturating_sub(nth) }), total)
    }

    pub(crate) fn view_reader(&mut self) -> Option<ViewReader> {
        let view = self.compacted.clone()?;
        Some(ViewReader { ledger: self.side_reader(view.ledger)?, view })
    }

    pub(crate) fn side_reader(&mut self, ledger: LedgerId) -> Option<SideReader> {
        self.log.ledgers()?.side_reader(ledger)
    }

    /// `None` if the topic cannot have side ledgers.
    pub(crate) fn side_factory(&mut self) -> Option<SideFactory> {
        self.stores_state().then(|| self.log.ledgers())?.map(|ledgers| ledgers.side_factory())
    }

    /// Adds and deletes side ledgers. `then` runs before anything else sees the result.
    pub(crate) fn change_side(
        &mut self,
        change: SideChange,
        then: impl FnOnce(&mut Self, Result<(), TopicError>) + Send + 'static,
    ) {
        match self.log.ledgers().map(|ledgers| ledgers.change_side(change)) {
            Some(token) => drop(self.side_changes.insert(token, Box::new(then))),
            None => then(self, Err(TopicError::NotReady)),
        }
    }

    /// Takes the callback of a change that was passed to [`Self::change_side`].
    pub(crate) fn take_side_change(&mut self, token: Token) -> Option<AfterChange> {
        self.side_changes.remove(&token)
    }

    pub(crate) fn now(&self) -> Now {
        self.context.now()
    }

    pub(crate) fn mono(&self) -> Mono {
        self.context.clock.mono()
    }

    pub(crate) fn wall_ms(&self) -> u64 {
        self.context.clock.wall_ms()
    }

    /// Runs `work` in a separate async task, so that it does not block the topic's task.
    pub(crate) fn spawn(&self, name: String, work: impl Future<Output = ()> + Send + 'static) {
        self.context.tasks.spawn(name, OnFailure::Log, work);
    }

    /// Runs `work` in a separate async task, and cancels it when the returned guard is dropped.
    pub(crate) fn spawn_guarded(
        &self,
        name: String,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> DropGuard {
        let stop = self.context.tasks.token().child_token();
        let guard = stop.clone().drop_guard();
        self.spawn(name, async move {
            tokio::select! {
                biased;
                () = work => {}
                () = stop.cancelled() => {}
            }
        });
        guard
    }

    /// Passes the result of a read to `reply` in the native format, now or when it completes.
    pub(crate) fn when_read(&mut self, outcome: ReadOutcome, reply: Reply<Vec<ReadEntry>>) {
        self.after_native_read(outcome, |result| {
            reply.send(result.map_err(|error| TopicError::read(&error)))
        });
    }

    /// Like [`Self::when_read`], with the log's own error.
    pub(crate) fn after_native_read(
        &mut self,
        outcome: ReadOutcome,
        then: impl FnOnce(Result<Vec<ReadEntry>, ReadError>) + Send + 'static,
    ) {
        let context = self.context.clone();
        let name = self.name.clone();
        self.after_read(outcome, move |read| match read {
            Ok(entries) if conversion::is_needed(&entries, NATIVE) => {
                context.tasks.clone().spawn("conversion", OnFailure::StopProcess, async move {
                    then(conversion::convert(&context, &name, entries, Origin::Log, NATIVE).await);
                });
            }
            read => then(read),
        });
    }

    /// Passes the entries to `then` as they are stored. `then` is dropped if the topic ends first.
    pub(crate) fn after_read(
        &mut self,
        outcome: ReadOutcome,
        then: impl FnOnce(Result<Vec<ReadEntry>, ReadError>) + Send + 'static,
    ) {
        match outcome {
            ReadOutcome::Ready(entries) => then(Ok(entries)),
            ReadOutcome::AtEnd => then(Ok(Vec::new())),
            ReadOutcome::Pending(token) => drop(self.reads.insert(token, Box::new(then))),
        }
    }

    /// Reads one entry; `None` if the log does not hold that position.
    pub(crate) fn read_entry(&mut self, position: Position, reply: Reply<Option<ReadEntry>>) {
        if !self.log.holds(position) || position < self.start.log {
            return reply.send(Ok(None));
        }
        let outcome = self.log.read_at(&[position], 0);
        let first = |entries: Vec<ReadEntry>| entries.into_iter().next();
        self.when_read(outcome, Reply::new(move |read| reply.send(read.map(first))));
    }

    /// Whether a deletion that includes this topic is being checked, or is decided.
    pub(crate) fn refuses_clients(&self) -> bool {
        geminga_broker_catalog::Deletions(&self.context.namespaces).refuses_clients(&self.name)
    }

    /// Completes a read that was passed to [`Self::when_read`].
    pub(crate) fn read_done(&mut self, token: Token, result: Result<Vec<ReadEntry>, ReadError>) {
        if let Some(then) = self.reads.remove(&token) {
            then(result);
        }
    }

    /// Finds the first entry published at or after a time, or else the end of the log.
    pub(crate) fn find_by_time(&mut self, time_ms: u64, reply: Reply<Position>) {
        let token = self.log.find_by_time(time_ms);
        let first = self.positions(false).first();
        self.searches.insert(token, Reply::new(move |found| reply.send(found.map(|at| first.max(at)))));
    }

    /// Finds the last entry from which the log has at least `bytes`, or else its first entry.
    pub(crate) fn find_by_size(&mut self, bytes: u64, reply: Reply<Position>) {
        if let Some(ledgers) = self.log.ledgers() {
            self.searches.insert(ledgers.find_by_size(bytes), reply);
        }
    }

    /// Like [`Self::find_by_time`]. With `with_compacted`, also searches the entries that only the compacted
    /// view still has.
    pub(crate) fn find_for_reader(&mut self, time_ms: u64, with_compacted: bool, reply: Reply<Position>) {
        let found = self.resume.reply(move |(), topic, found| match (found, topic.view_reader()) {
            (Ok(found), Some(view)) if with_compacted && found <= topic.positions(false).first() => {
                let start = topic.start.view;
                topic.spawn(format!("search in {}", topic.name), async move {
                    let earlier =
                        view.find_by_time(time_ms).await.map_err(|error| TopicError::storage(&error));
                    reply.send(
                        earlier.map(|earlier| earlier.map_or(found, |earlier| earlier.max(start).min(found))),
                    );
                });
            }
            (found, _) => reply.send(found),
        });
        self.find_by_time(time_ms, found);
    }

    /// Finds the entry that holds a message index, or else the next entry.
    pub(crate) fn find_by_index(&mut self, index: u64, reply: Reply<Option<Position>>) {
        let end = self.log.end();
        let Some(ledgers) = self.log.ledgers() else { return reply.send(Ok(None)) };
        // A search that finds nothing returns the end of the log, which may have moved by then.
        let found = move |result: Result<Position, _>| reply.send(result.map(|at| (at < end).then_some(at)));
        self.searches.insert(ledgers.find_by_index(index), Reply::new(found));
    }

    pub(crate) fn search_done(&mut self, token: Token, result: Result<Option<Position>, ReadError>) {
        if let Some(reply) = self.searches.remove(&token) {
            let found = result.map(|found| found.unwrap_or_else(|| self.log.end()));
            reply.send(found.map_err(|error| TopicError::read(&error)));
        }
    }
}

/// Applies the policies that the log itself carries out.
pub(crate) fn configure_log(log: &mut dyn TopicLog, policies: &TopicPolicies) {
    if let Some(ledgers) = log.ledgers() {
        ledgers.set_target(policies.target);
        ledgers.set_object_store_first(policies.reads_object_store_first);
    }
}

/// Turns off the policies that need a backlog. Each of them would otherwise drop messages that Pulsar delivers.
pub(crate) fn adapt_policies(name: &TopicName, mut policies: TopicPolicies) -> TopicPolicies {
    if !name.is_persistent() {
        policies.backlog = BacklogRules { ttl_ms: None, size: None, age: None, retention: Retention::NONE };
        policies.compaction_threshold = None;
        policies.delay_max_ms = None;
        policies.dispatch.delayed_delivery = false;
        policies.dispatch.failover_delay_ms = 0;
        policies.dispatch.unacked_messages_per_consumer_max = 0;
        policies.dispatch.unacked_messages_per_subscription_max = 0;
    }
    policies
}
