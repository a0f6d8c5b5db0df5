//! Plans a rebuild: reads the bucket, assembles its ledgers into topics, and compares them with the metadata.

use super::derived::SideObjects;
use super::error::RebuildError;
use super::finding::Finding;
use super::objects::{self, Found, Read};
use super::plan::{Options, Plan, Topic};
use crate::adoption::Adoption;
use crate::fsck::{FsckError, bucket};
use crate::lists::Lists;
use crate::store::{Store, blobs_of};
use futures::StreamExt as _;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::ids::{LedgerId, Position, TopicId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore};
use geminga_common::names::TopicName;
use geminga_offload::blob::BlobError;
use geminga_offload::identity::{IdentityRecord, InBucket, Step, StoreMismatch, decide, read_identity};
use geminga_offload::key::ParsedKey;
use std::collections::{BTreeMap, BTreeSet};

/// Number of objects that are read concurrently.
const CONCURRENT_READS: usize = 8;

/// Reads the stores and plans the rebuild, without writing anything.
/// `progress` receives the number of objects read and the total.
///
/// # Errors
/// See [`RebuildError`].
pub async fn plan(
    meta: &dyn MetadataStore,
    cluster: &str,
    stores: &[Store],
    options: &Options,
    progress: &(dyn Fn(usize, usize) + Sync),
) -> Result<Plan, RebuildError> {
    let mut plan = Plan::default();
    let mut objects = Vec::new();
    let mut is_claimed = false;
    for store in stores {
        let is_own = check_identity(meta, cluster, store, &mut plan).await?;
        let (mut listed, mut uploads) = bucket(&*store.blobs, cluster).await?;
        // Tables are not rebuilt. Their files stay, and engines can still read them.
        let tables = geminga_offload::key::tables_prefix(cluster);
        listed.retain(|key, _| !key.starts_with(&tables));
        uploads.retain(|(key, _)| !key.starts_with(&tables));
        if !is_own && !listed.is_empty() {
            return Err(RebuildError::Unclaimed(store.place.clone(), cluster.to_owned()));
        }
        is_claimed |= is_own;
        plan.unused.extend((!is_own).then(|| store.place.clone()));
        plan.findings.extend(uploads.into_iter().map(|(key, id)| Finding::Upload { key, id: id.0 }));
        objects.extend(listed.into_iter().map(|(key, size)| (store, key, size)));
    }
    if !is_claimed {
        return Err(RebuildError::Unclaimed(plan.unused.join(", "), cluster.to_owned()));
    }
    let total = objects.len();
    let reads =
        objects.into_iter().map(|(store, key, size)| objects::read(store, cluster, key, size, options));
    let mut reads = futures::stream::iter(reads).buffered(CONCURRENT_READS).enumerate();
    let mut read = Inventory::default();
    while let Some((nth, outcome)) = reads.next().await {
        outcome?.into_iter().for_each(|one| read.take(one, &mut plan));
        progress(nth + 1, total);
    }
    drop(reads);
    read.topics(stores, options, &mut plan).await?;
    for topic in &mut plan.topics {
        topic.attached = match existing(&Lists::new(meta, cluster, stores), topic).await? {
            Existing::Nothing => false,
            Existing::Same => true,
            Existing::Other(why) => {
                plan.findings.push(Finding::NotAttached { topic: topic.name.clone(), why });
                continue;
            }
        };
    }
    let left = |topic: &Topic| {
        plan.findings.iter().any(|f| matches!(f, Finding::NotAttached { topic: t, .. } if *t == topic.name))
    };
    let left: BTreeSet<_> =
        plan.topics.iter().filter(|topic| left(topic)).map(|topic| topic.name.clone()).collect();
    plan.topics.retain(|topic| !left.contains(&topic.name));
    Ok(plan)
}

/// Checks that the metadata names this bucket, or names none and can therefore take this one over.
/// Returns `false` for a store that was never used.
async fn check_identity(
    meta: &dyn MetadataStore,
    cluster: &str,
    Store { name, place, blobs }: &Store,
    plan: &mut Plan,
) -> Result<bool, RebuildError> {
    let key = name.identity_key(&Keys::new(cluster));
    let stored = meta.get(&key).await?;
    let recorded = stored.as_ref().map(|record| IdentityRecord::decode(&record.value)).transpose();
    let recorded = recorded.map_err(|why| FsckError::Identity(key, why))?;
    let bucket = read_identity(&**blobs, cluster).await?;
    match (decide(cluster, place, recorded.as_ref(), &bucket), bucket) {
        (Step::Good, _) => {}
        // The metadata is not bound to another bucket, so this one can be adopted.
        (Step::Confirm | Step::Refuse(StoreMismatch::Taken { .. }), InBucket::Is(tag)) => {
            plan.adoptions.push(Adoption { name: *name, place: place.clone(), stored, identity: tag });
        }
        (Step::Refuse(refusal), _) => return Err(FsckError::Wrong(refusal).into()),
        _ => return Ok(false),
    }
    Ok(true)
}

/// Whether the metadata already has a topic with the name of one to rebuild, and whether it is the same
/// topic.
pub(super) enum Existing {
    Nothing,
    /// The same topic, with all ledgers in the same objects.
    Same,
    /// A different topic, with the reason why it is left unchanged.
    Other(String),
}

pub(super) async fn existing(lists: &Lists<'_>, topic: &Topic) -> Result<Existing, MetaError> {
    let Some(stored) = lists.meta.get(&lists.keys.topic(&topic.name)).await? else {
        return Ok(Existing::Nothing);
    };
    let state = match record::decode(&stored.value) {
        Ok((state, _)) => state,
        Err(error) => return Ok(Existing::Other(format!("its record cannot be read: {error}"))),
    };
    if state.topic_id != topic.state.topic_id {
        let is = state.topic_id;
        let was = topic.state.topic_id;
        return Ok(Existing::Other(format!(
            "another topic has this name (id {is}; the id in the bucket is {was}). Delete it and run the \
             command again"
        )));
    }
    let ledgers = match lists.of(state.list_id()).all(&state.list).await {
        Ok((ledgers, _)) => ledgers,
        Err(error) => return Ok(Existing::Other(format!("its list of ledgers cannot be read: {error}"))),
    };
    for segment in topic.state.segments() {
        let known = ledgers.binary_search_by_key(&segment.id(), |known| known.id()).ok();
        let known = known.and_then(|at| ledgers[at].offload.attempt());
        if known != segment.offload.attempt() {
            return Ok(Existing::Other(format!(
                "a topic with this name and id exists, but does not refer to the object of ledger {}. It \
                 has changed since, or is a different topic",
                segment.id()
            )));
        }
    }
    Ok(Existing::Same)
}

/// The offloaded ledgers found in the bucket, by topic and ledger id.
#[derive(Default)]
struct Inventory {
    ledgers: BTreeMap<TopicId, BTreeMap<LedgerId, Vec<Found>>>,
    side: BTreeMap<TopicId, SideObjects>,
    bad: Vec<(ParsedKey, Finding)>,
}

impl Inventory {
    fn take(&mut self, read: Read, plan: &mut Plan) {
        match read {
            Read::Found(found) => {
                plan.record_ids(found.ledger(), found.topic);
                if let Some(view) = &found.view {
                    plan.record_ids(view.horizon.ledger, found.topic);
                    return self.side.entry(found.topic).or_default().views.push(*found);
                }
                let topic = self.ledgers.entry(found.topic).or_default();
                topic.entry(found.ledger()).or_default().push(*found);
            }
            Read::Small(small) => {
                plan.record_ids(small.named.ledger, small.named.topic);
                self.side.entry(small.named.topic).or_default().small.push(*small);
            }
            Read::Unusable(named, finding) => {
                plan.record_ids(named.ledger, named.topic);
                self.bad.push((named, finding));
            }
            Read::InvalidKey(finding) => plan.findings.push(finding),
            Read::Log(size) => match plan.findings.first_mut() {
                Some(Finding::Logs { bytes }) => *bytes += size,
                _ => plan.findings.insert(0, Finding::Logs { bytes: size }),
            },
            Read::Gone => {}
        }
    }

    /// Groups the ledgers found in the bucket into the topics to rebuild.
    async fn topics(mut self, stores: &[Store], options: &Options, plan: &mut Plan) -> Result<(), BlobError> {
        let with_view = self.side.iter().filter(|(_, side)| !side.views.is_empty());
        let mut chosen: BTreeMap<TopicId, Vec<Found>> = with_view.map(|(id, _)| (*id, Vec::new())).collect();
        for (topic, ledgers) in self.ledgers {
            for (_, attempts) in ledgers {
                chosen.entry(topic).or_default().extend(choose(stores, attempts, options, plan).await?);
            }
        }
        for (named, finding) in self.bad {
            let ledgers = chosen.get(&named.topic);
            let whole = ledgers.is_some_and(|found| found.iter().any(|found| found.ledger() == named.ledger));
            plan.findings.push(match finding {
                Finding::Damaged { key, .. } if whole => Finding::Spare {
                    key,
                    size: 0,
                    why: "it is corrupt, and another upload of its ledger is intact",
                },
                finding => finding,
            });
        }
        let mut by_name: BTreeMap<TopicName, Vec<Topic>> = BTreeMap::new();
        for (id, found) in chosen {
            let side = self.side.remove(&id).unwrap_or_default();
            match name_of(id, &found, &side.views, options) {
                Ok(name) => {
                    by_name.entry(name.clone()).or_default().extend(chain(id, &name, &found, side, plan))
                }
                Err(finding) => plan.findings.push(finding),
            }
        }
        for topics in by_name.into_values() {
            plan.topics.extend(latest(topics, &mut plan.findings));
        }
        for small in self.side.into_values().flat_map(|side| side.small) {
            let size = small.object.shape.size;
            let why = "its topic has no messages in the bucket";
            plan.findings.push(Finding::Spare { key: small.key, size, why });
        }
        Ok(())
    }
}

/// Picks one intact upload of a ledger. If there are several, prefers the latest owner's, and verifies all of
/// its checksums first.
async fn choose(
    stores: &[Store],
    mut attempts: Vec<Found>,
    options: &Options,
    plan: &mut Plan,
) -> Result<Option<Found>, BlobError> {
    attempts.sort_by_key(|found| (found.epoch, found.segment.offload.attempt()));
    let several = attempts.len() > 1;
    let mut chosen = None;
    for found in attempts.into_iter().rev() {
        let key = found.key.clone();
        let size = found.object.shape.size;
        if chosen.is_some() {
            plan.findings.push(Finding::Spare { key, size, why: "another upload of its ledger is intact" });
        } else if several
            && !options.read_back
            && !found.is_intact(blobs_of(stores, found.object.store)?).await?
        {
            let what = "a data block failed verification".to_owned();
            plan.findings.push(Finding::Damaged { key, what });
        } else {
            chosen = Some(found);
        }
    }
    Ok(chosen)
}

/// The topic's name from its objects, or else from the options.
fn name_of(id: TopicId, found: &[Found], views: &[Found], options: &Options) -> Result<TopicName, Finding> {
    let stored =
        found.iter().chain(views).rev().find_map(|found| TopicName::parse(found.name.as_ref()?).ok());
    stored.or_else(|| options.names.get(&id).cloned()).ok_or_else(|| Finding::Nameless {
        topic: id,
        ledgers: found.len(),
        bytes: found.iter().map(|found| found.segment.bytes()).sum(),
    })
}

/// Builds a topic's chain of ledgers and reports its gaps. Returns `None` if message indexes overlap.
fn chain(
    id: TopicId,
    name: &TopicName,
    found: &[Found],
    side: SideObjects,
    plan: &mut Plan,
) -> Option<Topic> {
    for pair in found.windows(2) {
        let end = pair[0].end;
        let next = pair[1].segment.first_index;
        let after = pair[0].ledger();
        let before = pair[1].ledger();
        if next < end {
            let why =
                format!("ledger {before} begins at message {next}, before ledger {after} ends at {end}");
            plan.findings.push(Finding::NotAttached { topic: name.clone(), why });
            return None;
        }
        if next > end && !side.starts_at_or_after(before) {
            let messages = next.0 - end.0;
            plan.findings.push(Finding::Hole { topic: name.clone(), after, before, messages });
        }
    }
    let first = found.first().or(side.views.first())?;
    let mut state = State::new(id, BTreeMap::new(), first.segment.closed_ms);
    if let Some(last) = found.last() {
        state.next_index = last.end;
        state.last = Some(Position::new(last.ledger(), last.segment.last()));
    }
    state.next_ordinal = found.len() as u64;
    state.last_stamp_ms = found.iter().map(|found| found.last_stamp_ms).max().unwrap_or_default();
    let rises = state.set_chain(found.iter().map(|found| found.segment.clone()).collect(), None);
    debug_assert!(rises, "they come in the order of their ids");
    let mut topic = Topic {
        name: name.clone(),
        attached: false,
        state,
        schemas: None,
        restored: None,
        obsolete: Vec::new(),
    };
    side.add_to(&mut topic, found, &mut plan.findings);
    Some(topic)
}

/// Of several topics with the same name, picks the one that was written last.
fn latest(mut topics: Vec<Topic>, findings: &mut Vec<Finding>) -> Option<Topic> {
    topics.sort_by_key(|it| (it.state.last_stamp_ms, it.state.topic_id));
    let topic = topics.pop()?;
    findings.extend(topics.iter().map(|Topic { state: older, .. }| Finding::Older {
        topic: topic.name.clone(),
        id: older.topic_id,
        by: topic.state.topic_id,
        ledgers: older.segments().len(),
        bytes: older.segments().iter().map(|segment| segment.bytes()).sum(),
    }));
    Some(topic)
}
