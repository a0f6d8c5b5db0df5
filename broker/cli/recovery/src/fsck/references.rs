//! Finds the objects that the metadata refers to.

use super::report::{Finding, FsckError, Owner, Report};
use crate::lists::Lists;
use geminga_broker_storage::managed_ledger::history::{ArchiveGarbage, ListError};
use geminga_broker_storage::managed_ledger::record;
use geminga_common::ids::TopicId;
use geminga_common::metadata::{Record, list_all};
use geminga_offload::blob::BlobError;
use geminga_offload::state::{Garbage, ObjectRef, OffloadState};
use geminga_offload::verify::ObjectError;
use geminga_offload::writer::LedgerTotals;
use geminga_offload::{StoreName, key};
use std::collections::BTreeMap;

/// The most reads of a ledger list that a broker keeps changing.
const ATTEMPTS: usize = 20;

/// How the metadata refers to an object key.
pub(super) enum Reference {
    /// The object holds these ledgers of a topic. Small ledgers may share one object.
    Object(Vec<StoredLedger>),
    UnderWay,
    ToBeRemoved,
}

/// A ledger that an object holds.
pub(super) struct StoredLedger {
    pub(super) owner: Owner,
    /// `None` for a side object.
    pub(super) closed: Option<LedgerTotals>,
    pub(super) object: ObjectRef,
    pub(super) on_bookies: bool,
}

pub(super) type References = BTreeMap<String, Reference>;
pub(super) type ByStore = BTreeMap<StoreName, References>;

/// Collects all object keys that the metadata refers to. Topics are read before the records of pending
/// deletions, so that an object whose deletion is scheduled in between is seen at least once.
pub(super) async fn references(lists: &Lists<'_>, report: &mut Report) -> Result<ByStore, FsckError> {
    let &Lists { meta, cluster, ref keys, .. } = lists;
    let mut names = ByStore::new();
    for prefix in [keys.all_topics_prefix(), keys.archive_garbage_prefix()] {
        for stored in list_all(meta, &prefix).await? {
            let record = stored.key.clone();
            match of_record(lists, stored, &mut names).await {
                Ok(()) => {}
                Err(ListError::Metadata(error)) => return Err(error.into()),
                Err(ListError::Node(ObjectError::Blob(error)))
                    if !matches!(error, BlobError::NotFound(_) | BlobError::Truncated(_)) =>
                {
                    return Err(error.into());
                }
                Err(error) => report.findings.push(Finding::Unreadable { record, why: error.to_string() }),
            }
        }
    }
    for stored in list_all(meta, &keys.object_garbage_prefix()).await? {
        match Garbage::decode(&stored.value) {
            Ok((garbage, topic, ledger)) => {
                let key = key::object(cluster, garbage.begun_ms, topic, ledger, garbage.attempt);
                let names = names.entry(garbage.store).or_default();
                match names.get(&key) {
                    Some(Reference::Object(ledgers)) => {
                        let condemned = |held: &StoredLedger| Finding::Condemned {
                            owner: held.owner.clone(),
                            key: garbage.store.label(&key),
                        };
                        report.findings.extend(ledgers.iter().map(condemned));
                    }
                    _ => drop(names.insert(key, Reference::ToBeRemoved)),
                }
            }
            Err(error) => {
                let why = error.to_string();
                report.findings.push(Finding::Unreadable { record: stored.key, why });
            }
        }
    }
    Ok(names)
}

/// Adds the objects of a topic record or of a trimmed range. A failure counts only if that record is still current.
async fn of_record(lists: &Lists<'_>, mut stored: Record, names: &mut ByStore) -> Result<(), ListError> {
    let is_trimmed = stored.key.starts_with(&lists.keys.archive_garbage_prefix());
    let mut attempts = 1..ATTEMPTS;
    loop {
        let result = if is_trimmed {
            of_trimmed(lists, &stored, names).await
        } else {
            of_topic(lists, &stored, names).await
        };
        let Err(error) = result else { return Ok(()) };
        match lists.meta.get(&stored.key).await? {
            Some(now) if now != stored && attempts.next().is_some() => stored = now,
            Some(_) => return Err(error),
            None => return Ok(()),
        }
    }
}

async fn of_topic(lists: &Lists<'_>, stored: &Record, names: &mut ByStore) -> Result<(), ListError> {
    let (state, _) = record::decode(&stored.value)?;
    let topic = lists.keys.topic_of_key(&stored.key).map_or(stored.key.clone(), |name| name.to_string());
    let (ledgers, nodes) = lists.of(state.list_id()).all(&state.list).await?;
    let mut add = |ledger, offload: &OffloadState, closed| {
        refer(lists.cluster, state.topic_id, Owner { topic: topic.clone(), ledger }, offload, closed, names);
    };
    ledgers.iter().for_each(|it| add(it.id(), &it.offload, Some(it.closed())));
    state.side_objects.iter().for_each(|it| add(it.ledger, &it.offload, None));
    let upload = state.list.layout().upload.clone().map(OffloadState::Prepared);
    for node in nodes.iter().map(|it| OffloadState::Released(it.object)).chain(upload) {
        add(key::ARCHIVE_NODE, &node, None);
    }
    Ok(())
}

async fn of_trimmed(lists: &Lists<'_>, stored: &Record, names: &mut ByStore) -> Result<(), ListError> {
    let ArchiveGarbage { topic, numbers, roots, .. } = ArchiveGarbage::decode(&stored.value)?;
    let (ledgers, nodes) = lists.of((topic, 0)).archived(&roots, numbers).await?;
    let objects = ledgers.iter().filter_map(|it| Some((it.id(), it.offload.object()?)));
    for (ledger, object) in objects.chain(nodes.iter().map(|it| (key::ARCHIVE_NODE, &it.object))) {
        // The remaining ledgers may share an object or a node with the trimmed ones.
        let key = object.key(lists.cluster, topic, ledger);
        names.entry(object.store).or_default().entry(key).or_insert(Reference::ToBeRemoved);
    }
    Ok(())
}

/// Adds the key that an offload state refers to.
fn refer(
    cluster: &str,
    id: TopicId,
    owner: Owner,
    offload: &OffloadState,
    closed: Option<LedgerTotals>,
    names: &mut ByStore,
) {
    match offload {
        OffloadState::Bookies => {}
        OffloadState::Prepared(attempt) => {
            let key =
                key::object(cluster, attempt.begun_ms, id, offload.key_ledger(owner.ledger), attempt.id);
            names.entry(attempt.store).or_default().insert(key, Reference::UnderWay);
        }
        OffloadState::Committed(object, _) | OffloadState::Released(object) => {
            let entry = names.entry(object.store).or_default().entry(object.key(cluster, id, owner.ledger));
            let held = StoredLedger { owner, closed, object: *object, on_bookies: offload.on_bookies() };
            match entry.or_insert_with(|| Reference::Object(Vec::new())) {
                Reference::Object(ledgers) => ledgers.push(held),
                other => *other = Reference::Object(vec![held]),
            }
        }
    }
}
