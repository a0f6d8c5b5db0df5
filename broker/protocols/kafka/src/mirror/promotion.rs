//! Ends the copy of topics, so that they take producers. New records continue after the source's last offset.

use super::lag::{self, Measurement, Offsets};
use super::link::{Failures, Link, local_end, local_topics, update};
use super::offsets::Committed;
use super::progress::Progress;
use super::source::Source;
use super::{schemas, share_groups, topics};
use crate::catalog::TopicInfo;
use crate::context::Shared;
use anyhow::{Result, bail, ensure};
use geminga_common::names::NamespaceName;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long the source must have no new record.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The most times that the two sides are compared, which keeps the request below the timeouts of clients.
const ROUNDS_MAX: usize = 10;

/// The named topics, or all, unless they are promoted already.
pub(super) async fn select(
    shared: &Shared,
    namespace: &NamespaceName,
    names: &[String],
) -> Result<Vec<Arc<TopicInfo>>> {
    ensure!(shared.catalog.refresh(namespace, None).await, "the metadata store is unavailable");
    let mut all = local_topics(shared, namespace).await?;
    if let Some(name) = names.iter().find(|name| all.iter().all(|(it, _)| it.name.as_str() != *name)) {
        bail!("{name:?} is not a mirror topic");
    }
    all.retain(|(it, mirror)| {
        !mirror.is_promoted() && (names.is_empty() || names.iter().any(|name| it.name.as_str() == name))
    });
    Ok(all.into_iter().map(|(it, _)| it).collect())
}

/// Promotes topics as they are.
pub(super) async fn force(shared: &Shared, topics: &[Arc<TopicInfo>]) -> Result<()> {
    for topic in topics {
        let mut ends = Vec::new();
        for index in 0..topic.partitions as i32 {
            ends.push(local_end(shared, topic, index).await?);
        }
        update(shared, topic, |it| it.ends = Some(ends.clone())).await?;
    }
    Ok(())
}

/// The result of a promotion.
#[derive(Default)]
pub(super) struct Promoted {
    pub(super) topics: Vec<String>,
    /// Each topic, group or subject that was left behind, with its reason.
    pub(super) failures: Vec<String>,
}

/// Why a topic cannot be promoted yet, by two measurements of it.
fn obstacle(before: &[Offsets], now: &[Offsets]) -> Option<String> {
    let lag: u64 = now.iter().map(|it| it.end.saturating_sub(it.reached)).sum();
    if before.iter().map(|it| it.end).ne(now.iter().map(|it| it.end)) {
        Some("it still gets records at the source. Stop its producers, and try again".to_owned())
    } else if now.iter().any(|it| it.reached > it.end) {
        Some("it is longer than at the source. Promote it by force".to_owned())
    } else {
        (lag > 0).then(|| {
            format!("it lags by {lag} offsets, or has an open transaction at the source. Try again later")
        })
    }
}

struct Promotion<'a> {
    link: &'a Link,
    source: Source<'a>,
    /// The topics that nothing has held up so far.
    topics: Vec<Arc<TopicInfo>>,
    refused: Failures,
    measured: Measurement,
}

impl Promotion<'_> {
    fn refuse(&mut self, name: &str, reason: String) {
        if let Some(at) = self.topics.iter().position(|it| it.name.as_str() == name) {
            self.topics.remove(at);
            self.refused.insert(name.to_owned(), reason);
        }
    }

    /// Measures the topics again. Returns those that are not ready.
    async fn measure(&mut self) -> Result<Failures> {
        let now = lag::measure(self.link, &mut self.source, &self.topics).await?;
        let mut waiting = Failures::new();
        for (name, measured) in &now {
            match measured {
                Ok(partitions) => {
                    let before = self.measured.get(name).and_then(|it| it.as_deref().ok());
                    waiting.extend(
                        obstacle(before.unwrap_or_default(), partitions).map(|it| (name.to_string(), it)),
                    );
                }
                Err(reason) => self.refuse(name, format!("{reason}. Try again, or promote it by force")),
            }
        }
        self.measured = now;
        Ok(waiting)
    }

    async fn wait_until_caught_up(&mut self) -> Result<()> {
        let mut waiting = self.measure().await?;
        for _ in 0..ROUNDS_MAX {
            if waiting.is_empty() {
                break;
            }
            tokio::time::sleep(QUIET_TIME).await;
            waiting = self.measure().await?;
        }
        waiting.into_iter().for_each(|(name, reason)| self.refuse(&name, reason));
        Ok(())
    }

    /// Refuses the topics whose copy has failed permanently.
    async fn refuse_failed(&mut self) -> Result<()> {
        for topic in select(&self.link.shared, self.link.namespace(), &[]).await? {
            if let Some(reason) = topic.record.mirror.as_ref().and_then(|it| it.failure.as_ref()) {
                self.refuse(
                    &topic.name,
                    format!("{reason}. Delete it to copy it again, or promote it by force"),
                );
            }
        }
        Ok(())
    }

    /// Returns the subjects that the topics may use.
    async fn copy_schemas(&mut self, progress: &Progress) -> Result<BTreeSet<String>> {
        let names: BTreeSet<_> = self.topics.iter().map(|it| it.name.as_str()).collect();
        let needed = schemas::catch_up(self.link, &progress.schemas, &names).await?;
        for (subject, reason) in progress.schemas.report().failures {
            if let Some(topic) = schemas::topic_of(&subject) {
                self.refuse(topic, format!("subject {subject:?}: {reason}"));
            }
        }
        Ok(needed)
    }

    /// Refuses the topics of the groups whose offsets are not stored here.
    fn refuse_without_offsets(&mut self, committed: &Committed) {
        for (group, reason) in &committed.report.failures {
            for topic in committed.topics_of(group).into_iter().flatten() {
                self.refuse(topic, format!("group {group:?}: {reason}"));
            }
        }
    }

    /// Lets the remaining topics take producers, and returns their names.
    async fn switch(&mut self) -> Result<Vec<String>> {
        for (name, reason) in self.measure().await? {
            self.refuse(&name, reason);
        }
        self.refuse_failed().await?;
        let mut promoted = Vec::new();
        for topic in std::mem::take(&mut self.topics) {
            let Some(Ok(partitions)) = self.measured.get(&topic.name) else { continue };
            let updated = update(&self.link.shared, &topic, |mirror| {
                mirror.firsts = partitions.iter().map(|it| it.first).collect();
                mirror.ends = Some(partitions.iter().map(|it| it.end).collect());
            });
            match updated.await {
                Ok(()) => promoted.push(topic.name.to_string()),
                Err(error) => drop(self.refused.insert(topic.name.to_string(), format!("{error:#}"))),
            }
        }
        Ok(promoted)
    }
}

/// Promotes those of the topics that catch up in time, after it has copied everything else once more. Without topics,
/// it does only that.
pub(super) async fn promote(link: &Link, progress: &Progress, names: &[String]) -> Result<Promoted> {
    let mut source = Source::connect(link).await?;
    let only = (!names.is_empty()).then(|| names.iter().map(|it| it.clone().into()).collect());
    let refused = topics::copy(link, &mut source, only).await?;
    let usable: Vec<_> = names.iter().filter(|it| !refused.contains_key(*it)).cloned().collect();
    let mut topics = select(&link.shared, link.namespace(), &usable).await?;
    let repeats_all = names.is_empty() && topics.is_empty();
    topics.retain(|it| !refused.contains_key(it.name.as_str()) && usable.is_empty() == names.is_empty());
    let mut this = Promotion { link, source, topics, refused, measured: Measurement::new() };
    this.refuse_failed().await?;
    this.wait_until_caught_up().await?;
    let needed = this.copy_schemas(progress).await?;

    let mut copied = progress.offsets.copied.lock().await;
    let mut committed = Committed::read(link, &mut this.source).await;
    if let Some(error) = &committed.report.error {
        bail!("{error}");
    }
    committed.store(link, &mut copied, &|name| repeats_all || names.iter().any(|it| it == name)).await?;
    this.refuse_without_offsets(&committed);
    for (name, reason) in
        share_groups::copy(link, &mut this.source, &committed.share_groups, &this.topics).await
    {
        this.refuse(&name, reason);
    }
    let topics = this.switch().await?;
    // A group may have passed aborted records at the end. Its offset is valid here only now.
    link.shared.catalog.refresh(link.namespace(), None).await;
    let stored = committed.store(link, &mut copied, &|name| topics.iter().any(|it| it == name)).await;

    let mut failures: Vec<_> =
        this.refused.iter().map(|(name, reason)| format!("topic {name}: {reason}")).collect();
    failures.extend(stored.err().map(|error| format!("group offsets: {error:#}")));
    let is_affected = |group: &str| {
        let read = committed.topics_of(group);
        names.is_empty() || read.is_none_or(|mut all| all.any(|topic| topics.iter().any(|it| it == topic)))
    };
    let groups = committed.report.failures.iter().filter(|(group, _)| is_affected(group));
    failures.extend(groups.map(|(group, reason)| format!("group {group:?}: {reason}")));
    for (subject, reason) in progress.schemas.report().failures {
        let is_named = schemas::topic_of(&subject).is_some_and(|it| this.refused.contains_key(it));
        if !is_named && (names.is_empty() || needed.contains(&subject)) {
            failures.push(format!("subject {subject:?}: {reason}"));
        }
    }
    Ok(Promoted { topics, failures })
}
