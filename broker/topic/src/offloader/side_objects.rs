//! Keeps copies of a topic's start, schemas and compacted view in its object store, for `storage rebuild`.
//!
//! Schemas are copied before any entry that may use them. An older view and the ledgers after it are as good as
//! the current view, so a new view waits for a pause, unless those ledgers have been trimmed. Aborted entries are
//! copied once, for the objects of release 0.2, whose footers lack them.

use super::footers::aborted_in;
use super::start_copy::{self, Step};
use crate::context::TopicContext;
use crate::indexed::bounds;
use crate::state::TopicState;
use crate::state::continuation::Resume;
use futures::future::BoxFuture;
use geminga_broker_storage::managed_ledger::side::{ObjectChange, SideChange, SideObject};
use geminga_common::ids::{LedgerId, MessageIndex, OwnerEpoch, TopicId};
use geminga_common::names::TopicName;
use geminga_common::retry::Backoff;
use geminga_offload::format::attributes::Attributes;
use geminga_offload::format::derived::{Derived, LedgerState, SchemaRecord, StateObject, View};
use geminga_offload::offloader::{ChangeError, Job, OffloadError, TopicRecord};
use geminga_offload::release::CommittedLedger;
use geminga_offload::state::{Change, OffloadState};
use geminga_offload::writer::LedgerTotals;
use geminga_offload::{StoreName, Tier, key};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The time between two uploads of a topic's view.
const VIEW_PAUSE_MS: u64 = 600_000;
/// Each failed upload costs two writes of the topic record.
const RETRY: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(1800));

/// Decides when the copies are brought up to date.
#[derive(Default)]
pub(super) struct SideObjects {
    pub(super) running: Option<DropGuard>,
    /// A manual offload waits for current copies.
    pub(super) is_requested: bool,
    pub(super) failure: Option<String>,
    /// The copies have been brought up to date since the topic was loaded.
    is_checked: bool,
    /// The store has held a ledger since the last update began.
    pub(super) had_ledgers: bool,
    failures: u32,
    not_before_ms: u64,
}

/// The complete object of a kind.
fn listed(topic: &mut TopicState, kind: Option<LedgerId>) -> Option<SideObject> {
    let objects = topic.log.ledgers()?.side_objects();
    objects.iter().find(|it| it.kind() == kind && it.offload.object().is_some()).cloned()
}

/// When the copy of the view should be replaced or deleted, in milliseconds since 1970.
fn view_due_ms(topic: &mut TopicState) -> Option<u64> {
    let copy = listed(topic, None);
    let first = topic.log.first_position();
    if copy.as_ref().map(|it| it.ledger) == topic.compacted.as_ref().map(|view| view.ledger) {
        return None;
    }
    let is_continued = |copy: &SideObject| first.ledger.0 <= copy.version && first < topic.log.end();
    let usable = copy.filter(|copy| topic.compacted.is_some() && is_continued(copy));
    Some(usable.and_then(|it| it.offload.object().map(|object| object.begun_ms + VIEW_PAUSE_MS)).unwrap_or(0))
}

impl SideObjects {
    /// When [`Copier::update`] has work, in milliseconds since 1970.
    pub(super) fn due_ms(&self, topic: &mut TopicState) -> Option<u64> {
        let rules = topic.policies.offload;
        let wants_view = topic.compacted.is_some()
            && (self.is_requested || rules.bytes_max.or(rules.age_max_ms).is_some());
        let ledger = topic.log.ledgers()?;
        if !wants_view && !self.had_ledgers && ledger.side_objects().is_empty() && !ledger.uses_store() {
            return None;
        }
        if self.is_requested {
            return Some(0);
        }
        let due_ms =
            self.next_start_step(topic).map(|(ms, _)| ms).into_iter().chain(view_due_ms(topic)).min();
        Some(if self.is_checked { due_ms? } else { 0 }.max(self.not_before_ms))
    }

    fn next_start_step(&self, topic: &mut TopicState) -> Option<(u64, Step)> {
        let copy = listed(topic, Some(key::START));
        start_copy::next(topic, copy.as_ref(), self.had_ledgers)
    }

    /// What an update that begins now does with the copy of the start.
    pub(super) fn start_step(&self, topic: &mut TopicState, is_requested: bool) -> Option<Step> {
        let (due_ms, step) = self.next_start_step(topic)?;
        (due_ms <= topic.wall_ms() || (is_requested && matches!(step, Step::Put(..)))).then_some(step)
    }

    /// Shortens the backoff, because an upload has succeeded.
    pub(super) fn store_answered(&mut self, now_ms: u64) {
        self.not_before_ms = self.not_before_ms.min(now_ms + RETRY.first.as_millis() as u64);
    }

    pub(super) fn finished(&mut self, topic: &mut TopicState, result: Result<(), OffloadError>) {
        self.running = None;
        self.is_checked = result.is_ok();
        topic.is_copying_view = false;
        self.failures = if result.is_ok() { 0 } else { self.failures + 1 };
        self.not_before_ms = 0;
        self.failure = result.err().map(|error| {
            tracing::warn!(topic = %topic.name, %error, "cannot copy the topic's start, schemas or compacted view to the object store");
            self.not_before_ms = topic.wall_ms() + RETRY.bound(self.failures - 1).as_millis() as u64;
            super::uploads::describe(&error)
        });
    }
}

fn unknown(error: impl std::fmt::Display) -> ChangeError {
    ChangeError::Unknown(error.to_string())
}

/// Uploads side objects from a background task. A topic runs one at a time.
pub(super) struct Copier {
    context: Arc<TopicContext>,
    tier: Arc<Tier>,
    topic: Resume<()>,
    name: Arc<TopicName>,
    id: TopicId,
    epoch: OwnerEpoch,
    latest_store: StoreName,
}

impl Copier {
    /// `None` if the topic cannot have side objects.
    pub(super) fn new(topic: &mut TopicState) -> Option<Self> {
        let context = topic.context.clone();
        let id = topic.log.topic_id();
        let tier = context.tier.clone()?;
        let epoch = OwnerEpoch(topic.log.ledgers()?.owner_epoch());
        let latest_store = topic.log.ledgers()?.latest_store().unwrap_or_default();
        Some(Self {
            context,
            tier,
            topic: topic.resume.clone(),
            name: topic.name.clone(),
            id,
            epoch,
            latest_store,
        })
    }

    /// A broker that lacks the topic's store also lacks its tenant's assignment, and would upload to the wrong store.
    pub(super) fn check_store(&self) -> Result<(), OffloadError> {
        self.tier.require(self.latest_store).map_err(OffloadError::Object)
    }

    async fn ask<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut TopicState) -> T + Send + 'static,
    ) -> Result<T, ChangeError> {
        self.topic.ask(|topic, reply| reply.send(Ok(read(topic)))).await.map_err(unknown)
    }

    async fn commit(&self, change: ObjectChange) -> Result<(), ChangeError> {
        let is_view = matches!(&change, ObjectChange::Put(object) if object.kind().is_none());
        let change = SideChange { objects: Some(Box::new(change)), ..SideChange::default() };
        let committed = self.topic.ask(move |topic, reply| {
            topic.is_copying_view = is_view;
            topic.change_side(change, |_, result| reply.send(result));
        });
        committed.await.map_err(unknown)
    }

    /// Brings all copies up to date. On request, it skips the pause and also replaces missing objects.
    pub(super) async fn update(&self, is_requested: bool, start: Option<Step>) -> Result<(), OffloadError> {
        self.check_store()?;
        self.remove_unusable(is_requested).await?;
        self.copy_schemas().await?;
        self.copy_aborted().await?;
        let due_ms = self.ask(view_due_ms).await?;
        if due_ms.is_some_and(|ms| is_requested || ms <= self.context.clock.wall_ms()) {
            self.copy_view().await?;
        }
        // The start comes last, because an older view needs the trimmed ledgers after it.
        match start {
            Some(Step::Put(version, start)) => {
                self.put(key::START, version, StateObject { start: Some(start), ..StateObject::default() })
                    .await
            }
            Some(Step::Remove(attempt)) => Ok(self.commit(ObjectChange::Remove(vec![attempt])).await?),
            None => Ok(()),
        }
    }

    async fn remove_unusable(&self, asks_store: bool) -> Result<(), ChangeError> {
        let state = self.ask(|topic| {
            (topic.log.ledgers().map(|it| it.side_objects().to_vec()), topic.compacted.is_some())
        });
        let (objects, has_view) = state.await?;
        let mut unusable = Vec::new();
        for side in objects.unwrap_or_default() {
            let topic = self.id;
            let ledger = side.ledger;
            let closed = LedgerTotals { entries: 0, length: 0 };
            let is_unusable = match side.offload.object() {
                Some(&object) if has_view || side.kind().is_some() => {
                    asks_store
                        && self
                            .tier
                            .confirm_missing(&CommittedLedger { topic, ledger, closed, object })
                            .await
                            .is_ok()
                }
                _ => true,
            };
            unusable.extend(side.offload.attempt().filter(|_| is_unusable));
        }
        if unusable.is_empty() { Ok(()) } else { self.commit(ObjectChange::Remove(unusable)).await }
    }

    /// Costs one metadata read if the schemas have not changed.
    pub(super) async fn copy_schemas(&self) -> Result<(), OffloadError> {
        let known = self.ask(|topic| listed(topic, Some(key::SCHEMAS))).await?.map_or(0, |it| it.version);
        let exported = self.context.schemas.export(&self.name, known).await;
        let exported =
            exported.map_err(|error| ChangeError::NotWritten(format!("cannot read the schemas: {error}")))?;
        let Some((version, records)) = exported else { return Ok(()) };
        let schemas = records.into_iter().map(|(suffix, value)| SchemaRecord { suffix, value }).collect();
        self.put(key::SCHEMAS, version, StateObject { schemas, ..StateObject::default() }).await
    }

    async fn copy_aborted(&self) -> Result<(), OffloadError> {
        let ledgers = self.ask(|topic| {
            let is_copied = listed(topic, Some(key::ABORTED)).is_some();
            let buffer = topic.transactions.as_ref().filter(|_| !is_copied);
            let state = |(ledger, _): (LedgerId, _)| {
                let derived = Derived { aborted: aborted_in(topic, ledger), ..Derived::default() };
                LedgerState { ledger: ledger.0, derived, ..LedgerState::default() }
            };
            buffer.into_iter().flat_map(|it| it.aborted().ledgers()).map(state).collect::<Vec<_>>()
        });
        match ledgers.await? {
            ledgers if ledgers.is_empty() => Ok(()),
            ledgers => self.put(key::ABORTED, 0, StateObject { ledgers, ..StateObject::default() }).await,
        }
    }

    async fn put(&self, ledger: LedgerId, version: u64, mut state: StateObject) -> Result<(), OffloadError> {
        let attempt = self.tier.plan_small(self.name.tenant().as_str(), self.epoch);
        let attempt = attempt.ok_or_else(|| ChangeError::NotWritten("the tenant has no store".to_owned()))?;
        let list = |offload| self.commit(ObjectChange::Put(SideObject { ledger, version, offload }));
        state.written_ms = attempt.begun_ms;
        list(OffloadState::Prepared(attempt.clone())).await?;
        let object = self.tier.put_small(self.id, ledger, &attempt, state.seal()).await?;
        Ok(list(OffloadState::Released(object)).await?)
    }

    async fn copy_view(&self) -> Result<(), OffloadError> {
        let found = self.ask(|topic| {
            let reader = topic.view_reader()?;
            let ledger = topic.log.ledgers()?;
            let side = ledger.side_ledgers().iter().find(|side| side.ledger.id == reader.view.ledger)?;
            Some((reader, side.clone(), ledger.last_stamp_ms()))
        });
        let Some((reader, side, last_stamp_ms)) = found.await? else { return Ok(()) };
        let ledger = side.ledger.id;
        let horizon = reader.view.summary.horizon;
        let end_index = self.topic.ask(move |topic, reply| bounds::index_of(topic, horizon, reply)).await;
        let end_index = end_index.map_err(|error| OffloadError::Source(horizon.ledger, error.to_string()))?;
        // The view may be newer than the last copy of the schemas.
        self.copy_schemas().await?;
        let view = Some(View { footer: side.footer.0, summary: side.summary, end_index });
        let attributes = Attributes {
            cluster: self.tier.cluster.clone(),
            topic: (!self.tier.config.hide_names).then(|| self.name.as_str().to_owned()),
            topic_id: self.id,
            ledger,
            first_index: MessageIndex(0),
            closed_ms: last_stamp_ms,
            owner_epoch: self.epoch,
            attempt: 0,
            record: side.ledger.encode(),
            derived: Derived { view, ..Derived::default() },
        };
        let closed = LedgerTotals {
            entries: side.ledger.last.map_or(0, |last| last.0 + 1),
            length: side.ledger.length,
        };
        let record = ViewRecord { copier: self, version: horizon.ledger.0, state: Mutex::default() };
        let offloader = self.tier.offloader(self.name.tenant().as_str());
        offloader.offload(vec![(Job { attributes, closed }, reader.ledger)], &record).await.map(drop)
    }
}

/// Records the steps of a view's upload as changes of the side objects.
struct ViewRecord<'a> {
    copier: &'a Copier,
    version: u64,
    state: Mutex<OffloadState>,
}

impl TopicRecord for ViewRecord<'_> {
    fn change(&self, changes: Vec<(LedgerId, Change)>) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let (ledger, change) = &changes[0];
            let next = self.state.lock().apply(change).map_err(ChangeError::Refused)?.next;
            self.state.lock().clone_from(&next);
            let put =
                |offload| ObjectChange::Put(SideObject { ledger: *ledger, version: self.version, offload });
            let change = match next {
                OffloadState::Bookies => ObjectChange::Remove(Vec::new()),
                OffloadState::Committed(object, _) => put(OffloadState::Released(object)),
                prepared => put(prepared),
            };
            self.copier.commit(change).await
        })
    }
}
