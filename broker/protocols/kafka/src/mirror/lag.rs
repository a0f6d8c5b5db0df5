//! Compares mirror topics with their source. Markers and aborted records at the end of the source are no lag.

use super::batches;
use super::connection::{Connection, check};
use super::link::{Link, local_end, local_topics};
use super::source::{self, EARLIEST, LATEST, Remote, Source};
use super::topics::{Counterpart, counterpart};
use crate::catalog::TopicInfo;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _};
use geminga_broker_catalog::mirrors::{MirrorState, MirrorStatus, MirrorTopic};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most fetches that look for a committed record beyond the copy.
const PROBES_MAX: usize = 100;
const PROBE_BYTES_MAX: i32 = 256 << 10;
const CONCURRENCY: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    /// The source's high watermark.
    pub(super) end: u64,
    /// No committed record below it is missing here.
    pub(super) reached: u64,
}

/// For each topic, its partitions in order. A topic is left out if the source does not have it any more.
pub(super) type Measurement = BTreeMap<StrBytes, Vec<Progress>>;

pub(super) async fn measure(
    link: &Link,
    source: &mut Source<'_>,
    topics: &[Arc<TopicInfo>],
) -> Result<Measurement> {
    let found = source.topics(Some(topics.iter().map(|it| it.name.clone()).collect())).await?;
    let (mut by_leader, mut measured) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for (topic, remote) in
        topics.iter().filter_map(|it| Some((it, found.get(&it.name).filter(|it| it.error_code == 0)?)))
    {
        source::partitions_of(remote)
            .into_iter()
            .for_each(|(it, leader)| by_leader.entry(leader).or_default().push((topic, it)));
    }
    for (leader, partitions) in by_leader {
        let copied = async |(topic, it): &(&Arc<TopicInfo>, Remote)| match it.index as u32 >= topic.partitions
        {
            true => Ok(0),
            false => local_end(&link.shared, topic, it.index).await,
        };
        let copied: Vec<_> = partitions.iter().map(copied).collect();
        let copied: Vec<_> = futures::stream::iter(copied).buffered(CONCURRENCY).try_collect().await?;
        let remotes: Vec<_> = partitions.iter().map(|(_, it)| it).collect();
        let progress = compare(source.broker(leader).await?, &remotes, copied).await?;
        measured.extend(remotes.into_iter().cloned().zip(progress));
    }
    let mut by_topic = Measurement::new();
    measured
        .into_iter()
        .for_each(|(remote, progress)| by_topic.entry(remote.topic).or_default().push(progress));
    Ok(by_topic)
}

async fn compare(leader: &mut Connection, partitions: &[&Remote], copied: Vec<u64>) -> Result<Vec<Progress>> {
    let firsts = source::list_offsets(leader, partitions, EARLIEST).await?;
    let ends = source::list_offsets(leader, partitions, LATEST).await?;
    let starts = copied.into_iter().zip(firsts).map(|(copied, first)| copied.max(first));
    let mut all: Vec<_> = starts.zip(ends).map(|(reached, end)| Progress { end, reached }).collect();
    let mut unsure: Vec<_> = (0..all.len()).filter(|it| all[*it].reached < all[*it].end).collect();
    for _ in 0..PROBES_MAX {
        let positions: Vec<_> = unsure.iter().map(|it| (partitions[*it], all[*it].reached)).collect();
        let answers = if unsure.is_empty() {
            break;
        } else {
            source::fetch(leader, &positions, PROBE_BYTES_MAX, 0).await?
        };
        let (mut remaining, mut has_changed) = (Vec::new(), false);
        for (nth, data) in unsure.into_iter().zip(answers.into_iter().map(Option::unwrap_or_default)) {
            check(data.error_code)?;
            let (batches, next) = batches::committed(data, all[nth].reached)?;
            has_changed |= next > all[nth].reached;
            if batches.is_empty() {
                all[nth].reached = next.min(all[nth].end);
                remaining.extend((next < all[nth].end).then_some(nth));
            }
        }
        // An open transaction holds back the rest.
        unsure = if has_changed { remaining } else { Vec::new() };
    }
    Ok(all)
}

pub(super) async fn status(link: &Link) -> Result<MirrorStatus> {
    link.shared.catalog.refresh(link.namespace(), None).await;
    let (mut topics, mut active) = (BTreeMap::new(), Vec::new());
    let row = |name: &StrBytes, state, reason| {
        (
            name.clone(),
            MirrorTopic { name: name.to_string(), state, reason, lag: None, partition_lags: Vec::new() },
        )
    };
    for (info, mirror) in local_topics(&link.shared, link.namespace()).await? {
        let state = match &mirror {
            it if it.is_promoted() => MirrorState::Promoted,
            it if it.is_active() => MirrorState::Mirroring,
            _ => MirrorState::Failed,
        };
        topics.extend([row(&info.name, state, mirror.failure.filter(|_| state == MirrorState::Failed))]);
        active.extend((state == MirrorState::Mirroring).then_some(info));
    }
    let compared = async {
        let mut source = Source::connect(link).await?;
        for name in source.topics(None).await?.keys().filter(|it| link.selects(it)) {
            match counterpart(link, name).await? {
                Counterpart::Mirror(..) if topics.contains_key(name) => {}
                // It may have been created since the topics were listed.
                Counterpart::Missing | Counterpart::Mirror(..) => {
                    topics.extend([row(name, MirrorState::Pending, None)])
                }
                Counterpart::Blocked(reason) => {
                    topics.extend([row(name, MirrorState::Failed, Some(reason.to_owned()))])
                }
            }
        }
        let measured = measure(link, &mut source, &active).await?;
        for (name, topic) in topics.iter_mut().filter(|(_, it)| it.state == MirrorState::Mirroring) {
            topic.partition_lags = measured
                .get(name)
                .into_iter()
                .flatten()
                .map(|it| it.end.saturating_sub(it.reached))
                .collect();
            topic.lag = measured.contains_key(name).then(|| topic.partition_lags.iter().sum());
            topic.reason = topic.lag.is_none().then(|| "the source does not offer it".to_owned());
        }
        anyhow::Ok(())
    };
    let error = compared.await.err().map(|error| format!("{error:#}"));
    Ok(MirrorStatus {
        bootstrap_servers: link.stored.settings.bootstrap_servers.clone(),
        error,
        topics: topics.into_values().collect(),
    })
}
