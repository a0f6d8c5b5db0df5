//! Reports how far a mirror has come, and what it cannot copy.

use super::lag;
use super::link::{Link, local_topics};
use super::progress::Progress;
use super::source::Source;
use super::topics::{Counterpart, counterpart};
use crate::catalog::TopicInfo;
use anyhow::Result;
use geminga_api::mirrors::{
    MirrorItem, MirrorItemKind, MirrorSchemas, MirrorState, MirrorStatus, MirrorTopic,
};
use std::collections::BTreeMap;
use std::sync::Arc;

type Rows = BTreeMap<String, MirrorTopic>;

fn add(rows: &mut Rows, name: &str, state: MirrorState, reason: Option<String>) {
    let row = MirrorTopic { name: name.to_owned(), state, reason, lag: None, partition_lags: Vec::new() };
    rows.insert(name.to_owned(), row);
}

/// Adds the topics that only the source has, and the lag of the `active` ones.
async fn compare(link: &Link, rows: &mut Rows, active: &[Arc<TopicInfo>]) -> Result<()> {
    let mut source = Source::connect(link).await?;
    for name in source.topics(None).await?.keys().filter(|it| link.selects(it)) {
        match counterpart(link, name).await? {
            Counterpart::Mirror(..) if rows.contains_key(name.as_str()) => {}
            // It may have been created since the topics were listed.
            Counterpart::Missing | Counterpart::Mirror(..) => add(rows, name, MirrorState::Pending, None),
            Counterpart::Blocked(reason) => add(rows, name, MirrorState::Failed, Some(reason.to_owned())),
        }
    }
    for (name, measured) in lag::measure(link, &mut source, active).await? {
        let Some(row) = rows.get_mut(name.as_str()) else { continue };
        match measured {
            Ok(partitions) => {
                row.partition_lags = partitions.iter().map(|it| it.end.saturating_sub(it.reached)).collect();
                row.lag = Some(row.partition_lags.iter().sum());
            }
            Err(reason) => row.reason = Some(reason),
        }
    }
    Ok(())
}

pub(super) async fn status(link: &Link, progress: &Progress) -> Result<MirrorStatus> {
    link.shared.catalog.refresh(link.namespace(), None).await;
    let mut rows = Rows::new();
    let mut active = Vec::new();
    for (info, mirror) in local_topics(&link.shared, link.namespace()).await? {
        if mirror.is_promoted() {
            add(&mut rows, &info.name, MirrorState::Promoted, None);
        } else if mirror.is_active() {
            add(&mut rows, &info.name, MirrorState::Mirroring, None);
            active.push(info);
        } else {
            add(&mut rows, &info.name, MirrorState::Failed, mirror.failure);
        }
    }
    let error = compare(link, &mut rows, &active).await.err().map(|error| format!("{error:#}"));
    for (name, reason) in progress.topic_failures.lock().iter() {
        if let Some(row) = rows.get_mut(name).filter(|it| it.state != MirrorState::Promoted) {
            row.reason.get_or_insert_with(|| reason.clone());
        }
    }
    let offsets = progress.offsets.report.lock().clone();
    let schemas = progress.schemas.report();
    let item = |kind| move |(name, reason)| MirrorItem { kind, name, reason };
    let failed_groups = offsets.failures.into_iter().map(item(MirrorItemKind::Group));
    let failed_subjects = schemas.failures.into_iter().map(item(MirrorItemKind::Subject));
    let contexts =
        schemas.other_contexts.into_iter().map(|name| (name, "it needs a namespace of its own".to_owned()));
    let counts = MirrorSchemas { subjects: schemas.subjects, pending: schemas.pending };
    Ok(MirrorStatus {
        bootstrap_servers: link.stored.settings.bootstrap_servers.clone(),
        error: error.or(offsets.error).or(schemas.error),
        topics: rows.into_values().collect(),
        schemas: link.stored.settings.schema_registry.as_ref().map(|_| counts),
        failures: failed_groups.chain(failed_subjects).collect(),
        skipped: contexts.map(item(MirrorItemKind::Context)).collect(),
    })
}
