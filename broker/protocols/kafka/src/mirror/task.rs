//! The loops of one mirror. Every broker copies the partitions that it owns, and one broker copies everything else.

use super::copier::Copier;
use super::link::{Link, local_topics};
use super::offsets::Committed;
use super::progress::Progress;
use super::source::Source;
use super::{schemas, topics};
use crate::catalog::TopicInfo;
use anyhow::{Result, anyhow};
use geminga_common::names::{Domain, NamespaceName, TopicName};
use geminga_common::retry::Backoff;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How often a broker checks which partitions it owns.
const OWNERSHIP_INTERVAL: Duration = Duration::from_secs(1);
/// How long the other partitions continue after one has failed. A new run interrupts all of them.
const RESTART: Backoff = Backoff::new(OWNERSHIP_INTERVAL, Duration::from_secs(8));
const OFFSETS_PAUSE: Duration = Duration::from_secs(2);
const TOPICS_PAUSE: Duration = Duration::from_secs(5);

/// The owner of this name copies topics, offsets and schemas. No such topic exists.
pub(super) fn placement(namespace: &NamespaceName) -> TopicName {
    TopicName::new(Domain::Persistent, namespace.clone(), "__mirror").expect("a valid topic name")
}

/// Copies until it is cancelled.
pub(super) async fn run(link: &Link, progress: &Progress) {
    tokio::join!(copy_records(link), copy_the_rest(link, progress));
}

/// For each name, whether this broker owns it.
async fn owns(link: &Link, names: &[TopicName]) -> Vec<bool> {
    let leaders = link.shared.catalog.topology.leaders(link.namespace(), names).await;
    let is_current = link.stored.is_current(&link.shared);
    let nodes = &link.ports.nodes;
    leaders
        .iter()
        .map(|it| is_current && it.as_ref().is_some_and(|it| *it.broker == *nodes.own().broker))
        .collect()
}

async fn owned_partitions(link: &Link) -> Vec<(Arc<TopicInfo>, i32)> {
    let topics = local_topics(&link.shared, link.namespace()).await.unwrap_or_default();
    let active = || topics.iter().filter(|(_, mirror)| mirror.is_active()).map(|(info, _)| info);
    let names: Vec<_> = active().flat_map(|it| it.partition_names()).cloned().collect();
    let owned = owns(link, &names).await;
    let partitions = active().flat_map(|info| (0..info.partitions as i32).map(|index| (info.clone(), index)));
    partitions.zip(owned).filter_map(|(partition, is_owned)| is_owned.then_some(partition)).collect()
}

async fn copy_records(link: &Link) {
    let keys = |all: &[(Arc<TopicInfo>, i32)]| {
        all.iter().map(|(topic, index)| (topic.id, *index)).collect::<Vec<_>>()
    };
    let mut restarts = RESTART.start();
    loop {
        let owned = owned_partitions(link).await;
        let has_failed = AtomicBool::new(false);
        let report = |error| {
            has_failed.store(true, Relaxed);
            link.report(error);
        };
        let copier = Copier { link, stop: CancellationToken::new(), report: &report };
        let started = Instant::now();
        let duration_min = restarts.next_delay();
        let watch = async {
            sleep(OWNERSHIP_INTERVAL).await;
            while !(has_failed.load(Relaxed) && started.elapsed() >= duration_min)
                && keys(&owned_partitions(link).await) == keys(&owned)
            {
                sleep(OWNERSHIP_INTERVAL).await;
            }
            copier.stop.cancel();
        };
        let copy = async {
            if !owned.is_empty() {
                copier.run(&owned).await.unwrap_or_else(report);
            }
        };
        tokio::join!(copy, watch);
        if !has_failed.load(Relaxed) || started.elapsed() > 2 * RESTART.max {
            restarts.reset();
        }
    }
}

async fn copy_the_rest(link: &Link, progress: &Progress) {
    let placement = [placement(link.namespace())];
    loop {
        while !owns(link, &placement).await[0] {
            sleep(OWNERSHIP_INTERVAL).await;
        }
        let copy = async {
            let schemas =
                async { schemas::follow(link, &progress.schemas).await.unwrap_or_else(|it| link.report(it)) };
            tokio::join!(schemas, copy_topics(link, progress), copy_offsets(link, progress));
        };
        let watch = async {
            while owns(link, &placement).await[0] {
                sleep(OWNERSHIP_INTERVAL).await;
            }
        };
        tokio::select! { () = copy => {}, () = watch => {} }
    }
}

/// Takes the connections of the previous round, if it has succeeded, or else opens new ones.
async fn reuse<'a>(link: &'a Link, kept: &mut Option<Source<'a>>) -> Result<Source<'a>> {
    match kept.take() {
        Some(source) => Ok(source),
        None => Source::connect(link).await,
    }
}

async fn copy_topics(link: &Link, progress: &Progress) {
    let mut kept = None;
    loop {
        let round = async {
            let mut source = reuse(link, &mut kept).await?;
            let failures = topics::copy(link, &mut source, None).await?;
            kept = Some(source);
            let first = failures.first_key_value().map(|(name, reason)| anyhow!("topic {name}: {reason}"));
            *progress.topic_failures.lock() = failures;
            first.map_or(Ok(()), Err)
        };
        round.await.unwrap_or_else(|error| link.report(error));
        sleep(TOPICS_PAUSE).await;
    }
}

async fn copy_offsets(link: &Link, progress: &Progress) {
    let mut kept = None;
    loop {
        let round = async {
            let mut source = reuse(link, &mut kept).await?;
            // This finds the brokers.
            source.topics(Some(Vec::new())).await?;
            let mut copied = progress.offsets.copied.lock().await;
            let mut committed = Committed::read(link, &mut source).await;
            kept = Some(source);
            committed.store(link, &mut copied, &|_| false).await?;
            let report = committed.report;
            let first =
                report.failures.first_key_value().map(|(name, reason)| format!("group {name:?}: {reason}"));
            let problem = report.error.clone().or(first);
            *progress.offsets.report.lock() = report;
            problem.map_or(Ok(()), |it| Err(anyhow!(it)))
        };
        round.await.unwrap_or_else(|error| link.report(error));
        sleep(OFFSETS_PAUSE).await;
    }
}
