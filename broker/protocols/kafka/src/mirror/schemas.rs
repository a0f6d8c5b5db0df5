//! Decides which subjects of the source's registry to copy next.
//!
//! A pass compares every subject, which takes minutes in a large registry. Between and during passes, changes are
//! found with a few requests: a new subject by the list of names, and a new schema by asking for the next ids.
//! That misses a version which reuses or skips ids, so a promotion compares the latest versions instead.

use super::link::Link;
use super::registry::{Latest, Listing, Pace, Registry};
use super::subject::{SubjectCopy, copy_level};
use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use geminga_broker_schema::subjects::Subjects;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause between searches for changes.
const ROUND_PAUSE: Duration = Duration::from_secs(5);
/// The pause between passes is at least this, and else a multiple of the time that a pass takes.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(10);
const PASS_PAUSE_FACTOR: u32 = 4;
const CONCURRENCY: usize = 4;
/// A subject that has failed is tried again after this time, with at most `RETRIED_MAX` in a round.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const RETRIED_MAX: usize = 10;
/// The most unknown ids that one search asks for. The next pass covers a larger gap.
const PROBES_MAX: usize = 100;
/// The newest ids may have been deleted, so a search ends only after this many unused ones.
const UNUSED_IDS: u32 = 3;
/// A promotion that needs at most this many subjects reads each. Among more, the list of all schemas shows the changes.
const PROMOTION_CHECKS_MAX: usize = 100;
/// A promotion is refused at once if it would have to copy more subjects.
const PROMOTION_COPIES_MAX: usize = 200;
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(12);

enum Outcome {
    Pending,
    Copied(Option<Latest>),
    Failed { reason: String, at: Instant },
}

#[derive(Default)]
struct State {
    /// The subjects of the source's last listing.
    subjects: BTreeMap<String, Outcome>,
    other_contexts: BTreeSet<String>,
    /// Why the last search has failed.
    error: Option<String>,
    /// The ids that have been met at the source.
    ids: BTreeSet<u32>,
    /// The subjects that the current pass has still to compare, last first.
    pass: Vec<String>,
    highest_id_before_pass: u32,
    /// All lower ids have been met, or are unused. `None` before the end of the first pass.
    next_id: Option<u32>,
}

/// What the broker knows of the source's subjects. A broker that takes over starts with a pass.
#[derive(Default)]
pub(super) struct SchemaProgress {
    pace: Pace,
    state: Mutex<State>,
}

/// A summary of [`SchemaProgress`].
pub(super) struct SchemaReport {
    pub(super) subjects: usize,
    pub(super) pending: usize,
    /// Each subject with its reason.
    pub(super) failures: Vec<(String, String)>,
    pub(super) other_contexts: BTreeSet<String>,
    pub(super) error: Option<String>,
}

impl SchemaProgress {
    pub(super) fn report(&self) -> SchemaReport {
        let state = self.state.lock();
        let failure = |(name, outcome): (&String, &Outcome)| match outcome {
            Outcome::Failed { reason, .. } => Some((name.clone(), reason.clone())),
            _ => None,
        };
        SchemaReport {
            subjects: state.subjects.len(),
            pending: state.subjects.values().filter(|it| matches!(it, Outcome::Pending)).count(),
            failures: state.subjects.iter().filter_map(failure).collect(),
            other_contexts: state.other_contexts.clone(),
            error: state.error.clone(),
        }
    }
}

/// The topic of a subject by Confluent's naming strategies: `TOPIC-key`, `TOPIC-value` or `TOPIC-RECORD`.
pub(super) fn topic_of(subject: &str) -> Option<&str> {
    Some(subject.rsplit_once('-')?.0)
}

/// Whether the records of any topic may use the subject.
fn is_shared(subject: &str) -> bool {
    !subject.ends_with("-key") && !subject.ends_with("-value")
}

impl State {
    /// Returns the new subjects.
    fn replace_subjects(&mut self, listing: Listing) -> BTreeSet<String> {
        let Listing { mut subjects, other_contexts } = listing;
        self.other_contexts = other_contexts;
        self.subjects.retain(|name, _| subjects.remove(name));
        self.subjects.extend(subjects.iter().map(|name| (name.clone(), Outcome::Pending)));
        subjects
    }

    /// Shared subjects come first, because the promotion of any topic may wait for them.
    fn start_pass(&mut self) {
        self.pass = self.subjects.keys().rev().cloned().collect();
        self.pass.sort_by_key(|name| is_shared(name));
        self.highest_id_before_pass = self.ids.last().copied().unwrap_or(0);
    }

    /// Ids rise, so one that the pass has missed is above all that existed when it started.
    fn finish_pass(&mut self) {
        let oldest = self.ids.first().copied().unwrap_or(0);
        let next = self.highest_id_before_pass.max(oldest).saturating_add(1);
        self.next_id = self.next_id.max(Some(next));
    }

    /// The subjects that the records of some topics may use.
    fn needed_by(&self, topics: &BTreeSet<&str>) -> BTreeSet<String> {
        let is_own = |name: &str| topic_of(name).is_some_and(|topic| topics.contains(topic));
        // Otherwise the serializers name their subjects after the topic, and references are copied with a schema.
        let needs_shared = topics.iter().any(|topic| !self.subjects.contains_key(&format!("{topic}-value")));
        self.subjects
            .keys()
            .filter(|name| is_own(name) || (needs_shared && is_shared(name)))
            .cloned()
            .collect()
    }

    /// Marks the needed subjects as pending unless their `latest` version is copied, and returns them.
    fn outdated(&mut self, needed: &BTreeSet<String>, latest: &HashMap<String, Latest>) -> Vec<String> {
        let mut due = Vec::new();
        for (name, outcome) in self.subjects.iter_mut().filter(|(name, _)| needed.contains(*name)) {
            if !matches!(outcome, Outcome::Copied(Some(copy)) if latest.get(name) == Some(copy)) {
                *outcome = Outcome::Pending;
                due.push(name.clone());
            }
        }
        due
    }

    fn due_for_retry(&self) -> Vec<String> {
        let mut failed = Vec::new();
        for (name, outcome) in &self.subjects {
            if let Outcome::Failed { at, .. } = outcome
                && at.elapsed() >= RETRY_PAUSE
            {
                failed.push((*at, name));
            }
        }
        failed.sort_unstable();
        failed.into_iter().take(RETRIED_MAX).map(|(_, name)| name.clone()).collect()
    }
}

struct Schemas<'a> {
    link: &'a Link,
    registry: Registry<'a>,
    state: &'a Mutex<State>,
}

impl Schemas<'_> {
    async fn own(&self) -> Result<Subjects> {
        let (_, admin) = self.link.creator().await?;
        Ok(admin.schemas().subjects(admin.namespaces(), self.link.namespace()))
    }

    async fn copy_subject(&self, own: &Subjects, name: &str) {
        let checks_latest = !matches!(self.state.lock().subjects.get(name), Some(Outcome::Copied(_)));
        let mut copy = SubjectCopy::new(&self.registry, own);
        let outcome = match copy.run(name, checks_latest).await {
            Ok(latest) => Outcome::Copied(latest),
            Err(error) => {
                let reason = format!("{error:#}");
                self.link.report(error.context(format!("subject {name:?}")));
                Outcome::Failed { reason, at: Instant::now() }
            }
        };
        let mut state = self.state.lock();
        state.ids.extend(copy.ids);
        state.subjects.insert(name.to_owned(), outcome);
    }

    async fn copy(&self, names: &[String]) -> Result<()> {
        let own = self.own().await?;
        let copies: Vec<_> = names.iter().map(|name| self.copy_subject(&own, name)).collect();
        futures::stream::iter(copies).buffer_unordered(CONCURRENCY).count().await;
        Ok(())
    }

    /// Marks the subjects that have new schemas as pending.
    async fn probe_ids(&self) -> Result<()> {
        let Some(mut id) = self.state.lock().next_id else { return Ok(()) };
        let mut probes = 0;
        while probes < PROBES_MAX {
            let highest = self.state.lock().ids.last().copied().unwrap_or(0);
            if id > highest.saturating_add(UNUSED_IDS) || id == u32::MAX {
                break;
            }
            if !self.state.lock().ids.contains(&id) {
                probes += 1;
                let subjects = self.registry.subjects_of(id).await?;
                let mut state = self.state.lock();
                state.ids.extend((!subjects.is_empty()).then_some(id));
                state.subjects.extend(subjects.into_iter().map(|name| (name, Outcome::Pending)));
            }
            id += 1;
            // An id above `highest` may be given out after it was asked for.
            let mut state = self.state.lock();
            state.next_id = state.next_id.max(Some(id.min(highest.saturating_add(1))));
        }
        Ok(())
    }

    async fn copy_changes(&self) -> Result<()> {
        let listing = self.registry.list().await?;
        copy_level(&self.registry, &self.own().await?, None).await?;
        let is_first = self.state.lock().subjects.is_empty();
        let mut due = self.state.lock().replace_subjects(listing);
        self.probe_ids().await.unwrap_or_else(|error| self.link.report(error));
        {
            let state = self.state.lock();
            if state.next_id.is_some() {
                due.extend(
                    state
                        .subjects
                        .iter()
                        .filter(|it| matches!(it.1, Outcome::Pending))
                        .map(|it| it.0.clone()),
                );
            } else if is_first {
                return Ok(());
            }
            due.extend(state.due_for_retry());
        }
        self.copy(&Vec::from_iter(due)).await
    }

    async fn search(&self) -> bool {
        let outcome = self.copy_changes().await;
        self.state.lock().error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        outcome.map_err(|error| self.link.report(error)).is_ok()
    }

    /// Continues a pass that was interrupted, or else starts one.
    async fn pass(&self) -> Result<()> {
        if self.state.lock().pass.is_empty() {
            self.state.lock().start_pass();
        }
        loop {
            let next: Vec<_> = self.state.lock().pass.iter().rev().take(4 * CONCURRENCY).cloned().collect();
            self.copy(&next).await?;
            let mut state = self.state.lock();
            let left = state.pass.len().saturating_sub(next.len());
            state.pass.truncate(left);
            if left == 0 {
                state.finish_pass();
                return Ok(());
            }
        }
    }

    /// Copies what the records of some topics may use. Returns the names of those subjects.
    async fn catch_up(&self, topics: &BTreeSet<&str>) -> Result<BTreeSet<String>> {
        let listing = self.registry.list().await?;
        self.state.lock().replace_subjects(listing);
        copy_level(&self.registry, &self.own().await?, None).await?;
        let needed = self.state.lock().needed_by(topics);
        let mut latest = HashMap::new();
        if needed.len() > PROMOTION_CHECKS_MAX {
            match self.registry.latest_versions().await {
                Ok(listed) => latest = listed,
                Err(error) => ensure!(
                    needed.len() <= PROMOTION_COPIES_MAX,
                    "cannot check {} subjects for new versions: {error:#}. Allow that request, or promote by force",
                    needed.len()
                ),
            }
        }
        let due = self.state.lock().outdated(&needed, &latest);
        ensure!(
            due.len() <= PROMOTION_COPIES_MAX,
            "{} subjects are still to be compared. Try again later",
            due.len()
        );
        self.copy(&due).await?;
        Ok(needed)
    }
}

/// Follows the source's registry, if the mirror has one, until it is cancelled.
pub(super) async fn follow(link: &Link, progress: &SchemaProgress) -> Result<()> {
    let Some(registry) = Registry::of(link, Some(&progress.pace))? else { return Ok(()) };
    let schemas = Schemas { link, registry, state: &progress.state };
    while !schemas.search().await {
        sleep(ROUND_PAUSE).await;
    }
    let searches = async {
        loop {
            sleep(ROUND_PAUSE).await;
            schemas.search().await;
        }
    };
    let passes = async {
        loop {
            let started = Instant::now();
            schemas.pass().await.unwrap_or_else(|error| link.report(error));
            sleep(PASS_PAUSE_MIN.max(started.elapsed() * PASS_PAUSE_FACTOR)).await;
        }
    };
    tokio::select! { never = searches => never, never = passes => never }
}

/// Copies the subjects that the records of some topics may use, while all other reads wait. Returns their names.
pub(super) async fn catch_up(
    link: &Link,
    progress: &SchemaProgress,
    topics: &BTreeSet<&str>,
) -> Result<BTreeSet<String>> {
    let Some(registry) = Registry::of(link, None)? else { return Ok(BTreeSet::new()) };
    let schemas = Schemas { link, registry, state: &progress.state };
    let copy = async {
        let _others_wait = progress.pace.lock().await;
        schemas.catch_up(topics).await
    };
    timeout(PROMOTION_TIMEOUT, copy).await.context("the schemas are still being copied. Try again later")?
}
