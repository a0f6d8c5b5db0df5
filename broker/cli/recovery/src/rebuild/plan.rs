//! The options and the plan of a rebuild.

use super::finding::Finding;
use crate::adoption::Adoption;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::error::Coded as _;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::names::TopicName;
use geminga_offload::format::derived::StateObject;
use geminga_offload::identity::StoreId;
use geminga_offload::state::ObjectRef;
use geminga_offload::{StoreName, key};
use std::collections::BTreeMap;
use std::fmt;

/// The operator's options for planning a rebuild.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Options {
    /// Read every object completely and verify its checksums.
    pub read_back: bool,
    /// Names for topics whose objects contain no name.
    pub names: BTreeMap<TopicId, TopicName>,
}

/// A topic that can be rebuilt.
#[derive(Clone, Debug)]
pub struct Topic {
    /// The topic's full name.
    pub name: TopicName,
    /// Whether the topic exists in the metadata, because it already did or because this rebuild created it.
    pub attached: bool,
    pub(super) state: State,
    pub(super) schemas: Option<StateObject>,
    /// What the topic's first load needs, and the store to put it in.
    pub(super) restored: Option<(StoreName, StateObject)>,
    /// Archive nodes and superseded side objects, with the ledger ids in their keys.
    pub(super) obsolete: Vec<(LedgerId, ObjectRef)>,
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segments = self.state.segments();
        let first = segments.first().map_or(self.state.next_index, |segment| segment.first_index);
        let entries: u64 = segments.iter().map(|segment| segment.entries()).sum();
        let bytes: u64 = segments.iter().map(|segment| segment.bytes()).sum();
        let ledgers = segments.len();
        let end = self.state.next_index;
        write!(
            f,
            "{}: {ledgers} ledgers, {entries} entries, {bytes} bytes, message indexes {first}..{end}",
            self.name
        )?;
        let start = self.restored.as_ref().and_then(|(_, state)| state.start);
        if let Some(index) =
            start.map(|it| it.index.max(it.deleted_index).min(end.0)).filter(|it| *it > first.0)
        {
            write!(f, " (deleted below {index})")?;
        }
        let has_view = self.state.side_objects.iter().any(|object| object.kind().is_none());
        let parts = [self.schemas.as_ref().map(|_| ", schemas"), has_view.then_some(", compacted view")];
        parts.into_iter().flatten().try_for_each(|part| f.write_str(part))
    }
}

/// The planned rebuild. Applying it updates it with the results.
#[derive(Debug, Default)]
pub struct Plan {
    /// The topics that can be rebuilt, ordered by name.
    pub topics: Vec<Topic>,
    /// Objects and topics that are not restored.
    pub findings: Vec<Finding>,
    /// The highest ledger id and topic id found in the bucket.
    pub(super) highest: Option<(LedgerId, TopicId)>,
    /// The locations of the stores that hold nothing of this cluster.
    pub(super) unused: Vec<String>,
    pub(super) adoptions: Vec<Adoption>,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for topic in &self.topics {
            writeln!(f, "{} {topic}", if topic.attached { "=" } else { "+" })?;
        }
        for place in &self.unused {
            writeln!(f, "- {place} holds no data of this cluster")?;
        }
        for finding in &self.findings {
            writeln!(f, "! {} {finding}", finding.code())?;
        }
        let attached = self.topics.iter().filter(|topic| topic.attached).count();
        let topics = self.topics.len();
        let findings = self.findings.len();
        write!(f, "{topics} topics, {attached} of them attached, {findings} findings")
    }
}

impl Plan {
    /// The identities of the stores that the metadata must take over.
    #[must_use]
    pub fn to_adopt(&self) -> Vec<StoreId> {
        self.adoptions.iter().map(|it| it.identity.id).collect()
    }

    /// Raises the highest ledger id and topic id found in the bucket to at least `ledger` and `topic`.
    pub(super) fn record_ids(&mut self, ledger: LedgerId, topic: TopicId) {
        let ledger = if key::is_ledger(ledger) { ledger } else { LedgerId(0) };
        let (ledgers, topics) = self.highest.get_or_insert((ledger, topic));
        *ledgers = (*ledgers).max(ledger);
        *topics = (*topics).max(topic);
    }
}
