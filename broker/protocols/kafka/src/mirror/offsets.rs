//! Copies the committed offsets of the source's consumer groups, never beyond the records that are here.

use super::connection::check;
use super::link::{Link, local_end, local_topics};
use super::source::Source;
use crate::catalog::TopicInfo;
use crate::groups::CopiedOffset;
use crate::groups::state::limits::{ID_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use anyhow::{Context as _, Result};
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponsePartition;
use kafka_protocol::messages::{ListGroupsRequest, OffsetFetchRequest};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use uuid::Uuid;

/// The source's offsets at the previous copy, by group, topic id and partition.
pub(super) type Seen = Option<HashMap<(String, Uuid, i32), i64>>;

fn limited(topic: &TopicInfo, committed: &OffsetFetchResponsePartition, end: u64) -> CopiedOffset {
    let metadata = committed.metadata.as_deref().filter(|it| it.len() <= OFFSET_METADATA_BYTES_MAX);
    CopiedOffset {
        partition: (topic.name.to_string(), committed.partition_index),
        topic_id: topic.id.into_bytes(),
        offset: committed.committed_offset.min(end as i64),
        metadata: metadata.unwrap_or_default().to_owned(),
    }
}

/// The inner error concerns single groups. An offset of a promoted topic is copied only if it has changed at the source
/// or `is_asked` selects the topic, so that a reset or a deletion here stays.
pub(super) async fn copy(
    link: &Link,
    source: &mut Source<'_>,
    seen: &mut Seen,
    is_asked: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Result<()>> {
    let topics =
        local_topics(&link.shared, link.namespace()).await?.into_iter().filter(|it| it.1.failure.is_none());
    let topics: HashMap<_, _> = topics.map(|it| (it.0.name.clone(), it)).collect();
    let (mut ends, mut outcome) = (HashMap::new(), Ok(()));
    let mut now = seen.clone().unwrap_or_default();
    for id in source.brokers.keys().copied().collect::<Vec<_>>() {
        let broker = source.broker(id).await?;
        let listed = broker.call(&ListGroupsRequest::default(), 0..=4).await?;
        outcome = outcome.and(check(listed.error_code).context("cannot list the groups"));
        let is_wanted = |name: &str| (1..=ID_BYTES_MAX).contains(&name.len()) && link.groups.is_match(name);
        for group in listed
            .groups
            .into_iter()
            .filter(|it| matches!(&*it.protocol_type, "" | "consumer") && is_wanted(&it.group_id))
        {
            let request =
                OffsetFetchRequest::default().with_group_id(group.group_id.clone()).with_topics(None);
            let committed = broker.call(&request, 2..=7).await?;
            let copied = async {
                check(committed.error_code)?;
                let (mut offsets, mut found) = (Vec::new(), Vec::new());
                for (topic, (info, mirror)) in
                    committed.topics.iter().filter_map(|it| Some((it, topics.get(&it.name.0)?)))
                {
                    for it in topic.partitions.iter().filter(|it| {
                        it.committed_offset >= 0 && (it.partition_index as u32) < info.partitions
                    }) {
                        let index = it.partition_index;
                        let key = (group.group_id.to_string(), info.id, index);
                        let is_old = seen.is_none() || now.get(&key) == Some(&it.committed_offset);
                        found.push((key, it.committed_offset));
                        if mirror.is_promoted() && is_old && !is_asked(&info.name) {
                            continue;
                        }
                        let end = match (mirror.is_promoted(), ends.entry((info.id, index))) {
                            (true, _) => mirror.end_of(index as u32).unwrap_or(0),
                            (false, Entry::Occupied(known)) => *known.get(),
                            (false, Entry::Vacant(new)) => {
                                *new.insert(local_end(&link.shared, info, index).await?)
                            }
                        };
                        offsets.push(limited(info, it, end));
                    }
                }
                if !offsets.is_empty() {
                    link.shared.groups.copy_offsets(link.namespace(), &group.group_id, offsets).await?;
                }
                // A change counts as seen only now, so that a failed copy is repeated.
                now.extend(found);
                anyhow::Ok(())
            };
            outcome =
                outcome.and(copied.await.with_context(|| format!("group {:?}", group.group_id.as_str())));
        }
    }
    *seen = Some(now);
    Ok(outcome)
}
