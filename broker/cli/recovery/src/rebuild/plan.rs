//! The options and the plan of a rebuild.

use super::finding::Finding;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_common::error::Coded as _;
use geminga_common::ids::{LedgerId, TopicId};
use geminga_common::metadata::Record;
use geminga_common::names::TopicName;
use geminga_offload::identity::{IdentityObject, StoreId};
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
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segments = self.state.segments();
        let first = segments.first().map_or(self.state.next_index, |segment| segment.first_index);
        let entries: u64 = segments.iter().map(|segment| segment.entries()).sum();
        let bytes: u64 = segments.iter().map(|segment| segment.bytes()).sum();
        let (ledgers, end) = (segments.len(), self.state.next_index);
        write!(
            f,
            "{}: {ledgers} ledgers, {entries} entries, {bytes} bytes, message indexes {first}..{end}",
            self.name
        )
    }
}

/// The planned rebuild. Applying it updates it with the results.
#[derive(Debug, Default)]
pub struct Plan {
    /// The topics that can be rebuilt, ordered by name.
    pub topics: Vec<Topic>,
    /// Objects and topics that are not restored.
    pub findings: Vec<Finding>,
    /// The bucket's identity, if the metadata has no record of this bucket yet and must take it over.
    pub to_adopt: Option<StoreId>,
    /// The highest ledger id and topic id found in the bucket.
    pub(super) highest: Option<(LedgerId, TopicId)>,
    /// The metadata's current record of its bucket, and this bucket's identity. Set only if the metadata does
    /// not name this bucket yet.
    pub(super) identity: Option<(Option<Record>, IdentityObject)>,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for topic in &self.topics {
            writeln!(f, "{} {topic}", if topic.attached { "=" } else { "+" })?;
        }
        for finding in &self.findings {
            writeln!(f, "! {} {finding}", finding.code())?;
        }
        let attached = self.topics.iter().filter(|topic| topic.attached).count();
        let (topics, findings) = (self.topics.len(), self.findings.len());
        write!(f, "{topics} topics, {attached} of them attached, {findings} findings")
    }
}

impl Plan {
    /// Raises the highest ledger id and topic id found in the bucket to at least `ledger` and `topic`.
    pub(super) fn record_ids(&mut self, ledger: LedgerId, topic: TopicId) {
        let (ledgers, topics) = self.highest.get_or_insert((ledger, topic));
        (*ledgers, *topics) = ((*ledgers).max(ledger), (*topics).max(topic));
    }
}
