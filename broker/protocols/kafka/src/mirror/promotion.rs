//! Ends the copy of topics, so that they take producers. New records continue after the source's last offset.

use super::lag::{self, Measurement};
use super::link::{Link, local_end, local_topics, update};
use super::schemas::Registry;
use super::source::Source;
use super::{offsets, topics};
use crate::catalog::TopicInfo;
use crate::context::Shared;
use anyhow::{Context as _, Result, bail, ensure};
use geminga_common::names::NamespaceName;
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

/// Why the topics cannot be promoted, if `now` and the measurement before it show that.
fn obstacle(topics: &[Arc<TopicInfo>], before: &Measurement, now: &Measurement) -> Result<()> {
    for TopicInfo { name, .. } in topics.iter().map(Arc::as_ref) {
        let partitions = now
            .get(name)
            .with_context(|| format!("the source does not offer {name}. Promote it by force"))?;
        let is_quiet = before
            .get(name)
            .is_some_and(|old| old.iter().map(|it| it.end).eq(partitions.iter().map(|it| it.end)));
        ensure!(is_quiet, "{name} still gets records at the source. Stop its producers, and try again");
        ensure!(
            partitions.iter().all(|it| it.reached <= it.end),
            "{name} is longer than at the source. Promote it by force"
        );
        let lag: u64 = partitions.iter().map(|it| it.end - it.reached).sum();
        ensure!(
            lag == 0,
            "{name} lags by {lag} offsets, or has an open transaction at the source. Try again later"
        );
    }
    Ok(())
}

/// Waits until the topics have caught up, and copies everything else once more. Without topics, it does only that.
pub(super) async fn promote(link: &Link, names: &[String]) -> Result<Vec<Arc<TopicInfo>>> {
    let mut source = Source::connect(link).await?;
    let only = (!names.is_empty()).then(|| names.iter().map(|it| it.clone().into()).collect());
    topics::copy(link, &mut source, only).await??;
    let topics = select(&link.shared, link.namespace(), names).await?;
    for topic in &topics {
        if let Some(reason) = topic.record.mirror.as_ref().and_then(|it| it.failure.as_ref()) {
            bail!("{} has failed: {reason}. Delete it to copy it again, or promote it by force", topic.name);
        }
    }
    let mut before = lag::measure(link, &mut source, &topics).await?;
    for round in (1..=ROUNDS_MAX).take_while(|_| !topics.is_empty()) {
        tokio::time::sleep(QUIET_TIME).await;
        let now = lag::measure(link, &mut source, &topics).await?;
        let outcome = obstacle(&topics, &before, &now);
        before = now;
        if outcome.is_ok() || round == ROUNDS_MAX {
            outcome?;
            break;
        }
    }
    if let Some(registry) = Registry::of(link)? {
        // A subject that is named after another topic cannot matter.
        let matters = |subject: &str| {
            let owner = subject.strip_suffix("-value").or(subject.strip_suffix("-key"));
            owner.is_none_or(|owner| topics.iter().any(|it| it.name.as_str() == owner))
        };
        registry.copy(link, &matters).await?;
    }
    let is_asked =
        |name: &str| if names.is_empty() { topics.is_empty() } else { names.iter().any(|it| it == name) };
    offsets::copy(link, &mut source, &mut None, &is_asked).await??;
    let now = lag::measure(link, &mut source, &topics).await?;
    obstacle(&topics, &before, &now)?;
    for topic in &topics {
        update(&link.shared, topic, |it| it.ends = Some(now[&topic.name].iter().map(|it| it.end).collect()))
            .await?;
    }
    Ok(topics)
}
