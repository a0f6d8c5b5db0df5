//! Decides from all reports which brokers must be outside the cluster. Every broker computes the same verdict.
//!
//! Isolated brokers count like registered ones. So one rule decides both leaving and rejoining, and a wrong choice
//! is replaced instead of being followed by a second one.

use super::report::{Node, Quorums, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of brokers that must agree that another is unresponsive, if the cluster has that many others.
const AGREEING: usize = 2;

/// Why a broker must isolate itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe them
pub enum Cause {
    #[error("it reaches too few bookies, and another broker reaches enough")]
    Bookies,
    #[error("its links to other brokers are broken")]
    Brokers,
    /// Only the broker itself can find this.
    #[error("it reaches neither the metadata store nor any other broker")]
    Alone,
    /// Only the broker itself can find this.
    #[error("it cannot reach the metadata store, and another broker can")]
    Metadata,
}

/// The brokers that must be outside the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Verdict {
    /// Those that answer neither pings nor reports. Their peers evict them.
    pub unresponsive: BTreeSet<Node>,
    /// Those that run, and must isolate themselves or stay isolated.
    pub cut_off: BTreeMap<Node, Cause>,
}

type Reports<'a> = BTreeMap<&'a Node, &'a Report>;

impl Verdict {
    /// Computes the verdict. `members` are the registered brokers.
    #[must_use]
    pub fn of(members: &BTreeSet<Node>, reports: &[Arc<Report>]) -> Self {
        let current = reports.iter().filter(|it| it.is_isolated || members.contains(&it.broker));
        let mut reports: Reports<'_> = current.map(|it| (&it.broker, &**it)).collect();
        let total = members.len() + reports.keys().filter(|node| !members.contains(node)).count();
        let unresponsive = unresponsive(members, &reports);
        reports.retain(|node, _| !unresponsive.contains(node));

        let mut cut_off = BTreeMap::new();
        if reports.values().any(|it| it.quorums == Quorums::Reachable) {
            let lacking = reports.values().filter(|it| it.quorums == Quorums::Unreachable);
            cut_off.extend(lacking.map(|it| (it.broker.clone(), Cause::Bookies)));
        }
        reports.retain(|node, _| !cut_off.contains_key(node));

        let mut chosen = cover_broken_links(&reports);
        let is_minority = 2 * chosen.len() < total - unresponsive.len() - cut_off.len();
        if !is_minority || reports.values().any(|it| it.is_checking && !it.is_isolated) {
            chosen.retain(|node| reports[node].is_isolated);
        }
        cut_off.extend(chosen.into_iter().map(|node| (node.clone(), Cause::Brokers)));
        Self { unresponsive, cut_off }
    }
}

/// Whether `target` has seen that `observer` reports it.
fn has_replied(reports: &Reports<'_>, target: &Node, observer: &Node) -> bool {
    reports.get(target).is_some_and(|it| it.reported_by.contains(&observer.process))
}

fn unresponsive(members: &BTreeSet<Node>, reports: &Reports<'_>) -> BTreeSet<Node> {
    let mut votes = BTreeMap::<&Node, usize>::new();
    for report in reports.values().filter(|it| !it.is_isolated) {
        let targets = report.unreachable_brokers.intersection(members);
        for target in targets.filter(|target| !has_replied(reports, target, &report.broker)) {
            *votes.entry(target).or_default() += 1;
        }
    }
    votes.retain(|_, count| *count >= AGREEING.min(members.len() - 1));
    votes.into_keys().cloned().collect()
}

/// Chooses brokers without which no link between running brokers is broken, in either direction. It takes the one
/// with the most broken links first, and among equals one that is isolated already.
fn cover_broken_links<'a>(reports: &Reports<'a>) -> Vec<&'a Node> {
    let mut links = BTreeMap::<&Node, BTreeSet<&Node>>::new();
    for (&observer, &report) in reports {
        for target in report.unreachable_brokers.iter().filter(|it| has_replied(reports, it, observer)) {
            links.entry(observer).or_default().insert(target);
            links.entry(target).or_default().insert(observer);
        }
    }
    let mut chosen = Vec::new();
    while let Some((&worst, _)) = links.iter().max_by_key(|(node, to)| (to.len(), reports[*node].is_isolated))
    {
        links.retain(|node, to| {
            to.remove(worst);
            *node != worst && !to.is_empty()
        });
        chosen.push(worst);
    }
    chosen
}

#[cfg(test)]
mod tests;
