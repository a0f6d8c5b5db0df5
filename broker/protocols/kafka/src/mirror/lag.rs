//! Compares mirror topics with their source. Markers and aborted records at the end of the source are no lag.

use super::batches;
use super::connection::{Connection, check};
use super::link::{Link, local_end};
use super::source::{self, EARLIEST, LATEST, Remote, Source};
use crate::catalog::TopicInfo;
use anyhow::Result;
use futures::StreamExt as _;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most fetches that look for a committed record beyond the copy.
const PROBES_MAX: usize = 100;
const PROBE_BYTES_MAX: i32 = 256 << 10;
const CONCURRENCY: usize = 16;

/// The offsets of one partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Offsets {
    /// The source's first offset.
    pub(super) first: u64,
    /// The source's high watermark.
    pub(super) end: u64,
    /// No committed record below it is missing here.
    pub(super) reached: u64,
}

/// For each topic, its partitions in order, or why they cannot be compared or copied.
pub(super) type Measurement = BTreeMap<StrBytes, Result<Vec<Offsets>, String>>;

pub(super) async fn measure(
    link: &Link,
    source: &mut Source<'_>,
    topics: &[Arc<TopicInfo>],
) -> Result<Measurement> {
    let found = source.topics(Some(topics.iter().map(|it| it.name.clone()).collect())).await?;
    let mut by_topic = Measurement::new();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for topic in topics {
        let Some(remote) = found.get(&topic.name).filter(|it| it.error_code == 0) else {
            by_topic.insert(topic.name.clone(), Err("the source does not offer it".to_owned()));
            continue;
        };
        by_topic.insert(topic.name.clone(), Ok(Vec::new()));
        for (partition, leader) in source::partitions_of(remote) {
            by_leader.entry(leader).or_default().push((topic.as_ref(), partition));
        }
    }
    let mut by_partition = BTreeMap::new();
    for (leader, partitions) in by_leader {
        let compared = async { compare(link, source.broker(leader).await?, &partitions).await }.await;
        let remotes = partitions.into_iter().map(|(_, remote)| remote);
        match compared {
            Ok(all) => by_partition.extend(remotes.zip(all.into_iter().map(|it| it.map_err(describe)))),
            Err(error) => {
                source.disconnect(leader);
                let reason = describe(error);
                by_partition.extend(remotes.map(|remote| (remote, Err(reason.clone()))));
            }
        }
    }
    for (remote, offsets) in by_partition {
        by_topic.entry(remote.topic).and_modify(|topic| match (topic.as_mut(), offsets) {
            (Ok(partitions), Ok(offsets)) => partitions.push(offsets),
            (Ok(_), Err(reason)) => *topic = Err(reason),
            (Err(_), _) => {}
        });
    }
    Ok(by_topic)
}

fn describe(error: anyhow::Error) -> String {
    format!("{error:#}")
}

async fn copied_end(link: &Link, topic: &TopicInfo, index: i32) -> Result<u64> {
    if index as u32 >= topic.partitions { Ok(0) } else { local_end(&link.shared, topic, index).await }
}

/// The results are in the order of the partitions.
async fn compare(
    link: &Link,
    leader: &mut Connection,
    partitions: &[(&TopicInfo, Remote)],
) -> Result<Vec<Result<Offsets>>> {
    let copied: Vec<_> =
        partitions.iter().map(|(topic, remote)| copied_end(link, topic, remote.index)).collect();
    let copied: Vec<_> = futures::stream::iter(copied).buffered(CONCURRENCY).collect().await;
    let remotes: Vec<_> = partitions.iter().map(|(_, remote)| remote).collect();
    let firsts = source::list_offsets(leader, &remotes, EARLIEST).await?;
    let ends = source::list_offsets(leader, &remotes, LATEST).await?;
    let mut all = Vec::new();
    let mut unsure = Vec::new();
    for (nth, ((copied, first), end)) in copied.into_iter().zip(firsts).zip(ends).enumerate() {
        let offsets = first.and_then(|first| Ok(Offsets { first, end: end?, reached: copied?.max(first) }));
        unsure.extend(offsets.as_ref().ok().filter(|it| it.reached < it.end).map(|it| (nth, *it)));
        all.push(offsets);
    }
    for _ in 0..PROBES_MAX {
        if unsure.is_empty() {
            break;
        }
        let positions: Vec<_> = unsure.iter().map(|(nth, it)| (remotes[*nth], it.reached)).collect();
        let answers = source::fetch(leader, &positions, PROBE_BYTES_MAX, 0).await?;
        let mut has_changed = false;
        for ((nth, mut offsets), data) in std::mem::take(&mut unsure).into_iter().zip(answers) {
            match next_without_records(link, data.unwrap_or_default(), offsets.reached).await {
                Ok(Some(next)) => {
                    has_changed |= next > offsets.reached;
                    offsets.reached = next.min(offsets.end);
                    all[nth] = Ok(offsets);
                    unsure.extend((next < offsets.end).then_some((nth, offsets)));
                }
                Ok(None) => has_changed = true,
                Err(error) => all[nth] = Err(error.context(format!("partition {}", remotes[nth].index))),
            }
        }
        // An open transaction holds back the rest.
        if !has_changed {
            break;
        }
    }
    Ok(all)
}

/// The offset of the next fetch, unless the response has committed records. Fails if the first cannot be copied.
async fn next_without_records(link: &Link, data: PartitionData, from: u64) -> Result<Option<u64>> {
    check(data.error_code)?;
    let fetched = batches::committed(data, from)?;
    let Some(first) = fetched.batches.into_iter().next() else { return Ok(Some(fetched.next)) };
    let bytes_max = link.shared.core.config().max_message();
    if first.whole(from, bytes_max).is_none() {
        link.shared.background.run(async move { first.split(from, bytes_max) }).await??;
    }
    Ok(None)
}
