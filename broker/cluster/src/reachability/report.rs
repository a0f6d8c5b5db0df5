//! A broker's report on its broken links: a JSON record under `reach/{broker}`.

use crate::Peer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One process of a broker.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct Node {
    /// The broker's name, as operators see it.
    pub name: String,
    /// The random id of the process.
    pub process: u64,
}

impl From<&Peer> for Node {
    fn from(peer: &Peer) -> Self {
        Self { name: peer.member.name().to_owned(), process: peer.process }
    }
}

/// Whether a broker reaches enough bookies for every quorum that the running bookies could provide.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Quorums {
    /// The broker has no reason to check, or still waits for answers.
    #[default]
    Unchecked,
    /// Enough bookies have just answered.
    Reachable,
    /// Too many bookies are unreachable.
    Unreachable,
}

/// A broker's view of a fault.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The author.
    pub broker: Node,
    /// It has revoked its own lease, and waits for its links to heal.
    pub is_isolated: bool,
    /// The brokers that miss its pings.
    pub unreachable_brokers: BTreeSet<Node>,
    /// It is pinging all brokers, so that list may still grow.
    pub is_checking: bool,
    /// The processes that report it as unreachable. By listing them, it proves that it runs.
    pub reported_by: BTreeSet<u64>,
    /// The ids of the bookies that hold a lease, but miss its pings.
    pub unreachable_bookies: BTreeSet<String>,
    /// Whether the other bookies suffice.
    pub quorums: Quorums,
}

impl Report {
    /// Whether there is nothing to report. Such a report is not stored.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self { broker: self.broker.clone(), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_broker_catalog::{decode, encode};

    #[test]
    fn the_stored_form_does_not_change() {
        let report = Report {
            broker: Node { name: "a:1".into(), process: u64::MAX },
            is_isolated: true,
            unreachable_brokers: [Node { name: "b:1".into(), process: 2 }].into(),
            is_checking: false,
            reported_by: [2].into(),
            unreachable_bookies: ["x".into()].into(),
            quorums: Quorums::Unreachable,
        };
        let stored = concat!(
            r#"{"v":1,"r":{"broker":{"name":"a:1","process":18446744073709551615},"is_isolated":true,"#,
            r#""unreachable_brokers":[{"name":"b:1","process":2}],"is_checking":false,"reported_by":[2],"#,
            r#""unreachable_bookies":["x"],"quorums":"Unreachable"}}"#
        );
        assert_eq!(encode(&report), stored);
        assert_eq!(decode::<Report>(stored.as_bytes()).unwrap(), report);
    }
}
