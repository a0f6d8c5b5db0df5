//! Pings other brokers: always the next two in the directory, and the rest in rotation. A broker that is involved
//! in a fault pings all, so that the reports show which side of the fault is smaller.

use super::probes::Probes;
use futures::FutureExt as _;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::placement::Assigner;
use geminga_broker_cluster::placement::requests::{Request, Status};
use geminga_broker_cluster::reachability::{Node, Ping, Probe, Report};
use geminga_broker_rpc::{CallError, Rpc};
use geminga_common::clock::Mono;
use geminga_common::metadata::LeaseId;
use geminga_common::tasks::TaskGroup;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The number of brokers that each broker watches.
const WATCHED: usize = 2;
/// How long a silent broker is still reported after it has left. Its host may have been removed.
const REPORT_DEPARTED: Duration = Duration::from_secs(300);

pub(super) struct Brokers<'a> {
    assigner: &'a Assigner,
    own: Node,
    members: BTreeSet<Node>,
    /// The members other than this broker.
    peers: BTreeMap<Node, Arc<Peer>>,
    probes: Probes<Node>,
    /// Since when each unreachable broker has had neither a registration nor a report.
    departed: BTreeMap<Node, Mono>,
}

impl<'a> Brokers<'a> {
    pub(super) fn new(assigner: &'a Assigner, own: Node, tasks: &TaskGroup, changed: Arc<Notify>) -> Self {
        Self {
            assigner,
            own,
            members: Default::default(),
            peers: Default::default(),
            probes: Probes::new(tasks, changed),
            departed: Default::default(),
        }
    }

    /// The registered brokers.
    pub(super) fn members(&self) -> &BTreeSet<Node> {
        &self.members
    }

    /// Reads the directory, and chooses the brokers to watch.
    pub(super) fn read_members(&mut self) {
        let mut all: Vec<_> =
            self.assigner.peers.all().into_iter().map(|it| (Node::from(&*it), it)).collect();
        self.members = all.iter().map(|(node, _)| node.clone()).collect();
        let own_index = all.iter().position(|(node, _)| *node == self.own);
        all.rotate_left(own_index.unwrap_or(0));
        all.retain(|(node, _)| node.name != self.own.name);
        let watched = &all[..all.len().min(WATCHED)];
        self.probes.retain(|node, probe| {
            probe.is_watched = watched.iter().any(|(it, _)| it == node);
            // A broker that registers again has a new lease.
            probe.lease.take_if(|_| !self.members.contains(node));
            let has_restarted = all.iter().any(|(it, _)| it.name == node.name && it != node);
            probe.is_watched || (probe.is_unreachable() && !has_restarted)
        });
        watched.iter().for_each(|(node, peer)| start(&mut self.probes, self.assigner, node, peer, true));
        self.peers = all.into_iter().collect();
    }

    /// Starts and stops pings, and fills in the part of `report` that is about brokers.
    pub(super) fn check(&mut self, stored: &[Arc<Report>], report: &mut Report, now: Mono) {
        self.assigner.set_reports(stored);
        let observers = || stored.iter().filter(|it| it.unreachable_brokers.contains(&self.own));
        report.reported_by = observers().map(|it| it.broker.process).collect();
        // One observer is not enough, or a single broker that is cut off would make all ping all.
        let pings_all = observers().filter(|it| self.members.contains(&it.broker)).count() > 1
            || self.probes.select(Probe::is_unreachable).any(|node| self.members.contains(node));
        let mut departed = std::mem::take(&mut self.departed);
        self.probes.retain(|node, probe| {
            if self.members.contains(node) {
                return pings_all || probe.is_watched || !probe.answers() || probe.is_failing();
            } else if stored.iter().any(|it| it.broker == *node) {
                return probe.is_unreachable();
            }
            let since = departed.remove(node).unwrap_or(now);
            self.departed.insert(node.clone(), since);
            probe.is_unreachable() && !probe.is_refused() && now < since + REPORT_DEPARTED
        });
        for node in self.probes.due(&self.members, pings_all, now) {
            if let Some(peer) = self.peers.get(node) {
                start(&mut self.probes, self.assigner, node, peer, false);
            }
        }
        report.unreachable_brokers = self.probes.select(Probe::is_unreachable).cloned().collect();
        report.is_checking =
            pings_all && self.probes.select(|it| !it.answers() && !it.is_unreachable()).next().is_some();
    }

    /// Whether another broker is in contact with the metadata store.
    pub(super) fn any_holds_lease(&self) -> bool {
        self.probes.select(|it| it.holds_lease).next().is_some()
    }

    /// The watched brokers whose process has died.
    pub(super) fn dead(&self) -> impl Iterator<Item = Node> {
        self.probes.select(|it| it.is_watched && it.is_refused() && it.lease.is_some()).cloned()
    }

    /// The record and lease of a registered broker that has answered before, but no longer does.
    pub(super) fn lease_of(&self, node: &Node) -> Option<(&Peer, LeaseId)> {
        let probe = self.probes.get(node);
        Some((self.peers.get(node)?, probe.lease.filter(|_| probe.is_failing() && !probe.answers())?))
    }
}

fn start(probes: &mut Probes<Node>, assigner: &Assigner, node: &Node, peer: &Arc<Peer>, is_watched: bool) {
    let link = assigner.link.clone();
    let peer = peer.clone();
    probes.start(node, is_watched, move || ping(link.clone(), peer.clone()).boxed());
}

async fn ping(link: Arc<Rpc>, peer: Arc<Peer>) -> Ping {
    match Request::Ping.try_send::<Status>(&link, &peer).await {
        Ok(Ok(status)) if status.process == peer.process => Ping::Answered(status.lease.map(LeaseId)),
        // A new process on the same port shows as well that the old one has died.
        Err(CallError::Refused) | Ok(Ok(_)) => Ping::Refused,
        _ => Ping::Missed,
    }
}
