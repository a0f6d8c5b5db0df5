//! Copies the committed offsets of the source's consumer groups, never beyond the records that are here.

use super::connection::check;
use super::link::{Link, local_end, local_topics};
use super::source::Source;
use crate::groups::CopiedOffset;
use crate::groups::state::limits::{ID_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use anyhow::{Context as _, Result};
use kafka_protocol::messages::{ListGroupsRequest, OffsetFetchRequest};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The inner error concerns single groups.
pub(super) async fn copy(link: &Link, source: &mut Source<'_>) -> Result<Result<()>> {
    let topics = local_topics(&link.shared, link.namespace())
        .await?
        .into_iter()
        .filter(|(_, it)| it.failure.is_none());
    let topics: HashMap<_, _> = topics.map(|it| (it.0.name.clone(), it)).collect();
    let (mut ends, mut outcome) = (HashMap::new(), Ok(()));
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
                let mut offsets = Vec::new();
                for (topic, (info, mirror)) in
                    committed.topics.iter().filter_map(|it| Some((it, topics.get(&it.name.0)?)))
                {
                    for it in topic.partitions.iter().filter(|it| {
                        it.committed_offset >= 0 && (it.partition_index as u32) < info.partitions
                    }) {
                        let index = it.partition_index;
                        let end = match (mirror.is_promoted(), ends.entry((info.id, index))) {
                            (true, _) => mirror.end_of(index as u32).unwrap_or(0),
                            (false, Entry::Occupied(known)) => *known.get(),
                            (false, Entry::Vacant(new)) => {
                                *new.insert(local_end(&link.shared, info, index).await?)
                            }
                        };
                        let metadata =
                            it.metadata.as_deref().filter(|it| it.len() <= OFFSET_METADATA_BYTES_MAX);
                        offsets.push(CopiedOffset {
                            partition: (info.name.to_string(), index),
                            topic_id: info.id.into_bytes(),
                            offset: it.committed_offset.min(end as i64),
                            metadata: metadata.unwrap_or_default().to_owned(),
                        });
                    }
                }
                if !offsets.is_empty() {
                    link.shared.groups.copy_offsets(link.namespace(), &group.group_id, offsets).await?;
                }
                anyhow::Ok(())
            };
            outcome =
                outcome.and(copied.await.with_context(|| format!("group {:?}", group.group_id.as_str())));
        }
    }
    Ok(outcome)
}
