//! Copies the committed offsets of the source's groups, never beyond the records that are here.

use super::connection::check;
use super::link::{Failures, Link, local_end, local_topics};
use super::source::Source;
use crate::catalog::TopicInfo;
use crate::groups::CopiedOffset;
use crate::groups::state::limits::{ID_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use geminga_broker_catalog::mirrors::TopicMirror;
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseTopic;
use kafka_protocol::messages::{BrokerId, GroupId, ListGroupsRequest, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use std::collections::HashMap;
use std::sync::Arc;
use uuid::Uuid;

/// The most requests that wait for one broker of the source, and the most groups that are written at a time.
const PIPELINED_MAX: usize = 100;
const CONCURRENCY: usize = 16;

/// The offsets of the previous copy, by group, topic id and partition. `None` before the first.
pub(super) type Copied = Option<HashMap<(String, Uuid, i32), i64>>;

#[derive(Clone, Default)]
pub(super) struct OffsetReport {
    /// Why some brokers of the source could not be asked.
    pub(super) error: Option<String>,
    pub(super) failures: Failures,
}

#[derive(Default)]
pub(super) struct OffsetProgress {
    /// Locked during a copy, so that an older one cannot overwrite the offsets of a promotion.
    pub(super) copied: tokio::sync::Mutex<Copied>,
    pub(super) report: parking_lot::Mutex<OffsetReport>,
}

/// The committed offsets at the source.
#[derive(Default)]
pub(super) struct Committed {
    groups: Vec<(String, Vec<OffsetFetchResponseTopic>)>,
    /// Each with its coordinator. Their positions are read only at a promotion.
    pub(super) share_groups: Vec<(GroupId, BrokerId)>,
    pub(super) report: OffsetReport,
}

type Topics = HashMap<StrBytes, (Arc<TopicInfo>, TopicMirror)>;

impl Committed {
    pub(super) async fn read(link: &Link, source: &mut Source<'_>) -> Self {
        let mut this = Self::default();
        for id in source.brokers.keys().copied().collect::<Vec<_>>() {
            if let Err(error) = this.read_broker(link, source, id).await {
                source.disconnect(id);
                this.report.error =
                    Some(format!("cannot read the groups of the source's broker {}: {error:#}", id.0));
            }
        }
        this
    }

    async fn read_broker(&mut self, link: &Link, source: &mut Source<'_>, id: BrokerId) -> Result<()> {
        let broker = source.broker(id).await?;
        let listed = broker.call(&ListGroupsRequest::default(), 0..=4).await?;
        let mut requests = Vec::new();
        for group in listed.groups.into_iter().filter(|it| link.groups.is_match(&it.group_id)) {
            let name = group.group_id.to_string();
            if &*group.protocol_type == "share" {
                self.share_groups.push((group.group_id, id));
            } else if (1..=ID_BYTES_MAX).contains(&name.len()) {
                requests.push(OffsetFetchRequest::default().with_group_id(group.group_id).with_topics(None));
            } else {
                self.report.failures.insert(name, format!("its name must have 1 to {ID_BYTES_MAX} bytes"));
            }
        }
        for some in requests.chunks(PIPELINED_MAX) {
            for (request, response) in some.iter().zip(broker.call_each(some, 2..=7).await?) {
                let name = request.group_id.to_string();
                match check(response.error_code) {
                    Ok(()) => self.groups.push((name, response.topics)),
                    Err(error) => drop(self.report.failures.insert(name, error.to_string())),
                }
            }
        }
        check(listed.error_code).context("the list of groups is incomplete")
    }

    /// The names of the topics that a group has offsets for. `None` if they could not be read.
    pub(super) fn topics_of(&self, group: &str) -> Option<impl Iterator<Item = &str>> {
        let (_, topics) = self.groups.iter().find(|(name, _)| name == group)?;
        Some(topics.iter().map(|it| it.name.as_str()))
    }

    /// Commits the offsets here, and adds the groups for which that fails to the report. An offset of a promoted
    /// topic is copied only if it has changed or `is_asked` selects the topic, so that a reset or deletion here stays.
    pub(super) async fn store(
        &mut self,
        link: &Link,
        copied: &mut Copied,
        is_asked: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<()> {
        let topics = local_topics(&link.shared, link.namespace()).await?.into_iter();
        let topics = topics.filter(|(_, mirror)| mirror.failure.is_none() || mirror.is_promoted());
        let topics: Topics = topics.map(|it| (it.0.name.clone(), it)).collect();
        let ends = self.ends(link, &topics).await;
        let mut writes = Vec::new();
        for (group, committed) in &self.groups {
            let mut offsets = Vec::new();
            let mut found = Vec::new();
            for topic in committed {
                let Some((info, mirror)) = topics.get(&topic.name.0) else { continue };
                for partition in topic.partitions.iter().filter(|it| it.committed_offset >= 0) {
                    let index = partition.partition_index;
                    let end = match ends.get(&(info.id, index)) {
                        Some(Ok(end)) => *end,
                        Some(Err(reason)) => {
                            self.report.failures.insert(group.clone(), reason.clone());
                            continue;
                        }
                        None => continue,
                    };
                    let offset = partition.committed_offset.min(end as i64);
                    let key = (group.clone(), info.id, index);
                    let is_old = copied.as_ref().is_none_or(|all| all.get(&key) == Some(&offset));
                    found.push((key, offset));
                    if mirror.is_promoted() && is_old && !is_asked(&info.name) {
                        continue;
                    }
                    let metadata =
                        partition.metadata.as_deref().filter(|it| it.len() <= OFFSET_METADATA_BYTES_MAX);
                    offsets.push(CopiedOffset {
                        partition: (info.name.to_string(), index),
                        topic_id: info.id.into_bytes(),
                        offset,
                        metadata: metadata.unwrap_or_default().to_owned(),
                    });
                }
            }
            writes.push(async move {
                if offsets.is_empty() {
                    return (group, Ok(found));
                }
                (
                    group,
                    link.shared.groups.copy_offsets(link.namespace(), group, offsets).await.map(|()| found),
                )
            });
        }
        let written: Vec<_> = futures::stream::iter(writes).buffer_unordered(CONCURRENCY).collect().await;
        let copied = copied.get_or_insert_default();
        for (group, outcome) in written {
            match outcome {
                // A change counts as copied only now, so that a failed copy is repeated.
                Ok(found) => copied.extend(found),
                Err(error) => drop(self.report.failures.insert(group.clone(), error.to_string())),
            }
        }
        Ok(())
    }

    /// The highest offset that may be committed, for each partition here that a group has an offset for.
    async fn ends(&self, link: &Link, topics: &Topics) -> HashMap<(Uuid, i32), Result<u64, String>> {
        let mut wanted = HashMap::new();
        for topic in self.groups.iter().flat_map(|(_, committed)| committed) {
            let Some(local) = topics.get(&topic.name.0) else { continue };
            let indexes = topic.partitions.iter().map(|it| it.partition_index);
            wanted.extend(
                indexes.filter(|it| (*it as u32) < local.0.partitions).map(|it| ((local.0.id, it), local)),
            );
        }
        let mut lookups = Vec::new();
        for (key, (info, mirror)) in wanted {
            lookups.push(async move {
                if mirror.is_promoted() {
                    return (key, Ok(mirror.end_of(key.1 as u32).unwrap_or(0)));
                }
                (key, local_end(&link.shared, info, key.1).await.map_err(|error| error.to_string()))
            });
        }
        futures::stream::iter(lookups).buffer_unordered(CONCURRENCY).collect().await
    }
}
