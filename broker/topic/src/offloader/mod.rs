//! Offloads a topic's closed ledgers to the object store.
//!
//! Whenever the list of ledgers changes or a deadline passes, the offloader decides which ledgers to upload,
//! which bookie copies to delete (release) and which incomplete uploads to abort. The work runs beside the
//! topic's task. A topic uploads one object at a time. A failure of the store or of the topic record pauses
//! all of its uploads; a failure of one ledger pauses only that ledger.
//!
//! The topic's task calls the offloader whenever it wakes. The call returns at once if there is no object
//! store or nothing has changed.

mod abandoned_uploads;
pub(crate) mod footers;
mod release;
pub mod restore;
mod side_objects;
mod skipped_ledgers;
mod start_copy;
mod uploads;

use super::snapshot::{OffloadProgress, OffloadSnapshot, OffloadStatus};
use super::state::TopicState;
use crate::context::Now;
use crate::part::{Effect, Part, Turn};
use crate::state::continuation::Resume;
use abandoned_uploads::AbandonedUploads;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger::offload::{LedgerTotals, Rules};
use geminga_broker_storage::managed_ledger::{self as ml, Token};
use geminga_common::clock::Mono;
use geminga_common::error::Coded as _;
use geminga_common::ids::{LedgerId, Position};
use geminga_offload::offloader::{ChangeError, OffloadError, TopicRecord};
use geminga_offload::state::{Change, ObjectRef};
use release::{CheckEvent, Releases};
use side_objects::{Copier, SideObjects};
use std::collections::{HashMap, HashSet};
use tokio::sync::oneshot;
use tokio_util::sync::DropGuard;
use uploads::Uploads;

/// The delay before the offloader tries again after a failed change of the topic's metadata record.
const RECORD_RETRY_MS: u64 = 5_000;
/// How often a blocked upload checks whether it can start.
const BLOCKED_POLL_MS: u64 = 1000;

type ChangeReply = oneshot::Sender<Result<(), ChangeError>>;

pub(crate) struct Offloader {
    /// The version of the topic's ledger list, and the mark of its start, at the last check for work.
    decided_version: Option<(u64, u64)>,
    /// When to check for offload work again even if the ledger list is unchanged, in milliseconds since 1970.
    wake_ms: Option<u64>,
    /// The first and last ledger of the upload in progress.
    uploading: Option<((LedgerId, LedgerId), DropGuard)>,
    /// The newest ledger whose object went missing from the object store. Ledgers up to it are uploaded again
    /// if they have no object.
    reupload_through: Option<LedgerId>,
    /// Ledgers for which the offloader itself, not an upload, is changing the topic's metadata record.
    changing: HashSet<LedgerId>,
    changes: HashMap<Token, (Vec<LedgerId>, Option<ChangeReply>)>,
    /// For progress reports: the ledger before which the latest manual offload ends, and how much there was
    /// to offload when it was requested.
    requested: Option<(LedgerId, LedgerTotals)>,
    uploads: Uploads,
    side: SideObjects,
    releases: Releases,
    abandoned: AbandonedUploads,
    resume: Resume<Self>,
}

impl Offloader {
    pub(crate) fn new(resume: Resume<Self>) -> Self {
        Self {
            decided_version: None,
            wake_ms: None,
            uploading: None,
            reupload_through: None,
            changing: HashSet::new(),
            changes: HashMap::new(),
            requested: None,
            uploads: Uploads::default(),
            side: SideObjects::default(),
            releases: Releases::default(),
            abandoned: AbandonedUploads::default(),
            resume,
        }
    }

    pub(crate) fn wake_ms(&self) -> Option<u64> {
        self.wake_ms
    }

    /// Whether side objects are being copied to the object store.
    pub(crate) fn is_copying(&self) -> bool {
        self.side.running.is_some()
    }

    /// Makes the next [`Self::run`] check which ledgers to offload even if the ledger list is unchanged.
    pub(crate) fn reconsider(&mut self) {
        self.decided_version = None;
    }

    fn wake_at(&mut self, at_ms: u64) {
        self.wake_ms = Some(self.wake_ms.map_or(at_ms, |wake| wake.min(at_ms)));
    }

    /// Starts the uploads, deletions of bookie copies and cleanups whose time has come. The topic's task
    /// calls this whenever it wakes.
    pub(crate) fn run(&mut self, topic: &mut TopicState) {
        if topic.context.tier.is_none() || topic.closing {
            return;
        }
        let now_ms = topic.wall_ms();
        let start = start_copy::mark(topic);
        let Some(ledger) = topic.log.ledgers() else { return };
        let version = Some((ledger.chain_version(), start));
        if self.decided_version == version && self.wake_ms.is_none_or(|at| now_ms < at) {
            return;
        }
        self.side.had_ledgers |= ledger.offloaded_bytes() > 0;
        let rules = Rules {
            before: self.uploads.manual_end,
            again: self.reupload_through,
            uploading: self.uploading.as_ref().map(|(ledgers, _)| *ledgers),
            ..topic.policies.offload
        };
        self.uploads.skipped.retain(|id| ledger.is_not_offloaded(id));
        let mut due = ledger.offload_due(&rules, |id| self.uploads.skipped.until_ms(id));
        let first_not_offloaded = ledger.first_not_offloaded();
        due.releases.retain(|id| !self.changing.contains(id));
        self.decided_version = version;
        self.wake_ms = due.wake_ms;
        let is_requested = |ledgers: &Vec<LedgerId>| rules.before.is_none_or(|end| ledgers[0] < end);
        let awaits_abandoned =
            due.unfinished.iter().any(is_requested) && self.abandoned.wait(rules.before).is_none();
        self.resolve_abandoned(topic, due.unfinished, now_ms);
        let is_busy = rules.uploading.is_some() || !due.upload.is_empty();
        if is_busy && now_ms < self.releases.gather_until_ms {
            self.wake_at(self.releases.gather_until_ms);
        } else {
            self.check_releases(topic, &due.releases, now_ms);
        }
        self.uploads.blocked = due.upload.last().and_then(|last| obstacle(topic, *last));
        if rules.uploading.is_none() && self.update_side_objects(topic, now_ms) {
            return;
        }
        if due.upload.is_empty() {
            if rules.before.is_some() && rules.uploading.is_none() && !awaits_abandoned && !due.awaits_pages {
                self.finish_manual(first_not_offloaded, now_ms);
            }
        } else if self.uploads.blocked.is_some() {
            self.wake_at(now_ms + BLOCKED_POLL_MS);
        } else if now_ms >= self.uploads.not_before_ms || rules.before.is_some() {
            // A manual offload (`rules.before` is set) does not wait for the backoff after a failed upload.
            self.start_upload(topic, &due.upload);
        } else {
            self.wake_at(self.uploads.not_before_ms);
        }
    }

    /// Starts to update the side objects if that is due. Returns whether an update is running.
    fn update_side_objects(&mut self, topic: &mut TopicState, now_ms: u64) -> bool {
        if self.side.running.is_some() {
            return true;
        }
        let due_ms = self.side.due_ms(topic);
        let is_requested = std::mem::take(&mut self.side.is_requested);
        match due_ms.and_then(|ms| Some((ms, Copier::new(topic)?))) {
            Some((ms, _)) if ms > now_ms => self.wake_at(ms),
            Some((_, copier)) => {
                let resume = self.resume.clone();
                let has_ledgers = topic.log.offloaded_bytes() > 0;
                let start = self.side.start_step(topic, is_requested);
                let update = async move {
                    let result = copier.update(is_requested, start).await;
                    resume.run(move |this, topic| {
                        this.side.had_ledgers &= has_ledgers || result.is_err();
                        this.side.finished(topic, result);
                        this.reconsider();
                    });
                };
                self.side.running = Some(topic.spawn_guarded("copy derived state".to_owned(), update));
            }
            None => self.side.failure = None,
        }
        self.side.running.is_some()
    }

    /// Starts a manual offload of every closed ledger before a position.
    pub(crate) fn request(&mut self, topic: &mut TopicState, to: Position) -> Result<(), TopicError> {
        let Some(ledger) = topic.log.ledgers() else {
            return Err(TopicError::NotAllowed("the topic has no ledgers to offload".to_owned()));
        };
        if self.uploads.manual_end.is_some() {
            return Err(TopicError::Conflict("Offload already in progress".to_owned()));
        }
        // The open ledger does not count towards the reported offload progress, even if it is closed later.
        let end = ledger.open_ledger().map_or(to.ledger, |open| open.min(to.ledger));
        self.requested = Some((end, ledger.not_offloaded_before(end)));
        self.uploads.manual_end = Some(to.ledger);
        self.uploads.manual_status = OffloadStatus::Running;
        self.side.is_requested = true;
        self.uploads.skipped.retry_now();
        self.abandoned.retry_now();
        self.reconsider();
        Ok(())
    }

    /// Records the result of a manual offload, after each of its ledgers has been tried.
    fn finish_manual(&mut self, first_not_offloaded: Option<LedgerId>, now_ms: u64) {
        let end = self.uploads.manual_end.take();
        let problem = self.uploads.skipped.wait(end).or_else(|| self.abandoned.wait(end).cloned());
        let problem = problem.or_else(|| self.side.failure.clone());
        self.uploads.manual_status =
            problem.map_or(OffloadStatus::Success(first_not_offloaded), OffloadStatus::Error);
        // Automatic uploads of later ledgers were paused during the manual offload and can start now.
        self.reconsider();
        self.wake_at(now_ms);
    }

    pub(crate) fn status(&self, topic: &mut TopicState) -> (OffloadStatus, OffloadProgress) {
        let progress =
            self.requested.map_or_else(OffloadProgress::default, |(end, requested)| OffloadProgress {
                requested,
                left: topic.log.ledgers().map(|ledger| ledger.not_offloaded_before(end)).unwrap_or_default(),
                wait: self.snapshot(topic).wait,
            });
        (self.uploads.manual_status.clone(), progress)
    }

    pub(crate) fn snapshot(&self, topic: &mut TopicState) -> OffloadSnapshot {
        let (releases_waiting, release_wait) = self.releases.waiting();
        let failure = release_wait.or(self.uploads.store_failure.as_ref()).or(self.abandoned.wait(None));
        let failure = failure.or(self.side.failure.as_ref()).map(String::as_str).or(self.uploads.blocked);
        // If nothing has failed, report a slow object store as the wait reason. `uploading` is checked too,
        // because a topic's first upload can be waiting before the topic record refers to the store.
        let slow_store = || {
            let uses_store =
                self.uploading.is_some() || topic.log.ledgers().is_some_and(|ledger| ledger.uses_store());
            let tier = topic.context.tier.as_ref().filter(|_| uses_store)?;
            let tenant = topic.name.tenant().as_str();
            tier.throttled_reason(tenant).or_else(|| tier.waiting_reason(tenant, topic.log.topic_id()))
        };
        OffloadSnapshot {
            last_ledger: self.uploads.last_ledger,
            last_success_ms: self.uploads.last_success_ms,
            last_failure_ms: self.uploads.last_failure_ms,
            wait: failure.map(str::to_owned).or_else(|| self.uploads.skipped.wait(None)).or_else(slow_store),
            releases_waiting,
        }
    }

    fn start_upload(&mut self, topic: &mut TopicState, ledgers: &[LedgerId]) {
        let Some(tier) = topic.context.tier.clone() else { return };
        let jobs: Option<Vec<_>> = ledgers.iter().map(|id| footers::job(topic, *id)).collect();
        let (Some(jobs), Some(&first), Some(&last)) = (jobs, ledgers.first(), ledgers.last()) else { return };
        let record = Record(self.resume.clone());
        let copier = Copier::new(topic);
        let name = topic.name.clone();
        // The upload is cancelled when the topic is unloaded. The next owner cleans up the incomplete upload.
        let guard = topic.spawn_guarded(format!("offload of ledger {first}"), async move {
            let upload = async {
                if let Some(copier) = copier {
                    copier.check_store()?;
                    copier.copy_schemas().await?;
                }
                tier.offloader(name.tenant().as_str()).offload(jobs, &record).await
            };
            let result = upload.await;
            record.0.run(move |this, topic| this.uploaded(topic, first, last, result));
        });
        self.uploading = Some(((first, last), guard));
    }

    fn uploaded(
        &mut self,
        topic: &TopicState,
        first: LedgerId,
        last: LedgerId,
        result: Result<Vec<ObjectRef>, OffloadError>,
    ) {
        self.uploading = None;
        self.reconsider();
        let name = &topic.name;
        let now_ms = topic.wall_ms();
        match result {
            Ok(objects) => {
                self.uploads.succeeded(first, last, now_ms);
                self.side.store_answered(now_ms);
                let ledgers = objects.len();
                let bytes = objects.first().map_or(0, ObjectRef::whole);
                tracing::info!(topic = %name, %first, %last, ledgers, bytes, "offloaded ledgers to the object store");
            }
            Err(error) if !topic.log.has_closed(first) => {
                tracing::info!(topic = %name, %first, %last, %error, "offload stopped: the ledger was trimmed during its upload");
            }
            Err(error) => {
                let pause = self.uploads.failed(first, &error, now_ms);
                tracing::warn!(topic = %name, %first, %last, %error, pause, "offload failed; the ledgers keep their first copies");
            }
        }
    }

    /// Starts verifying that the object store has the `due` ledgers, so that their bookie copies can be
    /// deleted.
    fn check_releases(&mut self, topic: &mut TopicState, due: &[LedgerId], now_ms: u64) {
        if !self.releases.should_check(due, now_ms) {
            if !due.is_empty() && self.releases.checking.is_none() {
                self.wake_at(self.releases.not_before_ms);
            }
            return;
        }
        let (Some(tier), Some(ledger)) = (topic.context.tier.clone(), topic.log.ledgers()) else { return };
        let copies = |id| self.releases.is_last_chance(id).then(|| ledger.bookie_reader(id)).flatten();
        let objects =
            due.iter().filter_map(|id| Some((ledger.offloaded_object(*id)?, copies(*id)))).collect();
        let last = ledger.last_entry_reader(due);
        let resume = self.resume.clone();
        let report = move |event| resume.run(|this, topic| this.release_event(topic, event));
        let check = release::check_objects(tier, objects, last, report);
        self.releases.checking = Some(topic.spawn_guarded("check offloaded ledgers".to_owned(), check));
    }

    fn release_event(&mut self, topic: &mut TopicState, event: CheckEvent) {
        let name = topic.name.clone();
        let now_ms = topic.wall_ms();
        match event {
            // A known batch size tells readers that they get the entry.
            CheckEvent::LastEntry(entry) if topic.context.formats.is_for_another(&entry, None) => {}
            CheckEvent::LastEntry(entry) => {
                topic.log.set_batch(entry.position, topic.context.formats.batch_size(&entry))
            }
            CheckEvent::Checked(results) => {
                let rules = topic.policies.offload;
                let mut changes = Vec::new();
                for (ledger, result) in results {
                    // One ledger that was trimmed during the check would fail the whole change.
                    let lag_ms = topic.log.ledgers().and_then(|it| it.deletion_lag_ms(ledger, &rules));
                    let Some(lag_ms) = lag_ms else { continue };
                    self.releases.checked(ledger, &result);
                    match result {
                        Ok(seen) => changes.push((ledger, Change::Release { seen, now_ms, lag_ms })),
                        Err(error) => {
                            tracing::debug!(topic = %name, %ledger, code = %error.code(), %error, "cannot verify the offloaded ledger's object; keeping its first copy");
                        }
                    }
                }
                self.change_once(topic, changes);
            }
            CheckEvent::Missing(ledger, gone) => {
                tracing::warn!(topic = %name, %ledger, "an offloaded ledger's object is missing from the store; uploading it again from bookies");
                let grace_ms = topic.log.ledgers().map_or(0, |ledger| ledger.removal_grace_ms());
                self.reupload_through = self.reupload_through.max(Some(ledger));
                self.change_once(topic, vec![(ledger, Change::Return { gone, now_ms, grace_ms })]);
            }
            CheckEvent::Finished => {
                let (ledgers, _) = self.releases.waiting();
                match self.releases.finished(now_ms) {
                    Some(Some(reason)) => tracing::warn!(
                        topic = %name, ledgers, reason,
                        "keeping the first copies of offloaded ledgers until their objects are verified in the store"
                    ),
                    Some(None) => {
                        tracing::info!(topic = %name, "no object check is failing any longer; deletion of offloaded ledgers' first copies resumes")
                    }
                    None => {}
                }
                self.reconsider();
            }
        }
    }

    /// Completes or aborts the uploads that an earlier owner left incomplete. Each is given as its list of
    /// ledgers.
    fn resolve_abandoned(&mut self, topic: &mut TopicState, mut uploads: Vec<Vec<LedgerId>>, now_ms: u64) {
        if self.abandoned.resolving.is_some() {
            return;
        }
        if uploads.is_empty() {
            self.abandoned = AbandonedUploads::default();
        }
        uploads.retain(|ledgers| !ledgers.iter().any(|id| self.changing.contains(id)));
        if uploads.is_empty() {
            return;
        }
        if now_ms < self.abandoned.not_before_ms {
            return self.wake_at(self.abandoned.not_before_ms);
        }
        let (Some(tier), Some(ledger)) = (topic.context.tier.clone(), topic.log.ledgers()) else { return };
        let uploads: Vec<_> = uploads.iter().filter_map(|ledgers| ledger.unfinished(ledgers)).collect();
        let resume = self.resume.clone();
        let resolve = async move {
            let apply = |changes| resume.run(|this, topic| this.change_once(topic, changes));
            let blocked = abandoned_uploads::resolve(&tier, uploads, apply).await;
            resume.run(|this, topic| {
                if let Some((first, why)) = this.abandoned.finished(blocked, topic.wall_ms()) {
                    tracing::warn!(topic = %topic.name, %first, why, "cannot yet complete or abort an upload that the topic's previous owner started");
                }
                this.reconsider();
            });
        };
        self.abandoned.resolving =
            Some(topic.spawn_guarded("resolve incomplete uploads".to_owned(), resolve));
    }

    /// Changes the offload state in the topic's metadata record, unless the offloader is already changing one
    /// of the same ledgers.
    fn change_once(&mut self, topic: &mut TopicState, changes: Vec<(LedgerId, Change)>) {
        if !changes.is_empty() && !changes.iter().any(|(ledger, _)| self.changing.contains(ledger)) {
            self.changing.extend(changes.iter().map(|(ledger, _)| *ledger));
            self.change(topic, changes, None);
        }
    }

    fn change(
        &mut self,
        topic: &mut TopicState,
        changes: Vec<(LedgerId, Change)>,
        reply: Option<ChangeReply>,
    ) {
        let Some(ledger) = topic.log.ledgers() else { return };
        let ledgers = changes.iter().map(|(ledger, _)| *ledger).collect();
        self.changes.insert(ledger.change_offload(changes), (ledgers, reply));
    }

    /// Whether `token` identifies a metadata change that the offloader started and is waiting for.
    pub(crate) fn awaits(&self, token: Token) -> bool {
        self.changes.contains_key(&token)
    }

    pub(crate) fn record_changed(
        &mut self,
        topic: &TopicState,
        token: Token,
        result: Result<(), ml::ChangeError>,
    ) {
        let Some((ledgers, reply)) = self.changes.remove(&token) else { return };
        let result = result.map_err(|error| match error {
            ml::ChangeError::Offload(refused) => ChangeError::Refused(refused),
            ml::ChangeError::Dead => ChangeError::Unknown(error.to_string()),
            other => ChangeError::NotWritten(other.to_string()),
        });
        if let Some(reply) = reply {
            // The send fails if the upload was cancelled. That is harmless: the offloader's next run takes
            // the state from the topic's metadata record.
            return drop(reply.send(result));
        }
        self.changing.retain(|ledger| !ledgers.contains(ledger));
        if let Err(error) = result {
            tracing::debug!(topic = %topic.name, ?ledgers, %error, "cannot change the offload state; retrying");
            self.wake_at(topic.wall_ms() + RECORD_RETRY_MS);
        }
    }
}

/// Why the ledgers up to `last` cannot be uploaded yet.
fn obstacle(topic: &TopicState, last: LedgerId) -> Option<&'static str> {
    topic.context.tier.as_ref()?;
    // An object must say which of its entries are aborted.
    let stable = topic.stable_end();
    (stable < topic.log.end() && stable.ledger <= last).then_some("waiting for an open transaction to end")
}

/// Lets an upload change the topic's metadata record through the topic's task.
struct Record(Resume<Offloader>);

impl TopicRecord for Record {
    fn change(&self, changes: Vec<(LedgerId, Change)>) -> BoxFuture<'_, Result<(), ChangeError>> {
        let (reply, result) = oneshot::channel();
        self.0.run(|offloader, topic| offloader.change(topic, changes, Some(reply)));
        let unloaded =
            |_| Err(ChangeError::Unknown("the topic is no longer loaded on this broker".to_owned()));
        result.map(move |result| result.unwrap_or_else(unloaded)).boxed()
    }
}

impl Part for Offloader {
    fn finish_turn(&mut self, turn: &mut Turn<'_>) -> Option<Effect> {
        self.run(turn.topic);
        None
    }

    fn deadline(&self, turn: &Turn<'_>, now: Now) -> Option<Mono> {
        turn.wall_deadline(self.wake_ms(), now)
    }

    fn is_busy(&self, turn: &mut Turn<'_>) -> bool {
        let topic = &mut *turn.topic;
        let ledgers = topic.log.ledgers().filter(|_| topic.context.tier.is_some());
        let due = ledgers.map(|it| it.offload_due(&topic.policies.offload, |_| None)).unwrap_or_default();
        self.is_copying()
            || due.awaits_pages
            || !(due.unfinished.is_empty() && due.releases.is_empty() && due.upload.is_empty())
    }
}
