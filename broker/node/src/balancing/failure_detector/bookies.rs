//! Pings the bookies in rotation. A broker pings all while one fails, or while it is a witness: one of the brokers
//! that check their own quorums because another has none. It pings a bookie at once when that starts.

use super::probes::Probes;
use crate::balancing::service::Balancing;
use futures::FutureExt as _;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::View;
use geminga_bookie_client::rpc::BookieRef;
use geminga_broker_catalog::Namespaces;
use geminga_broker_cluster::bookies::reachable::{Requirements, writable};
use geminga_broker_cluster::reachability::{Ping, Probe, Quorums, Report};
use geminga_broker_storage::repair::BookieAccess;
use geminga_common::clock::Mono;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The number of witnesses that keep checking during a long fault.
const WITNESSES: usize = 2;
/// The interval at which persistence policies are collected during a fault.
const POLICY_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Bookies<'a> {
    access: &'a BookieAccess,
    namespaces: &'a Namespaces,
    default_quorum: QuorumSpec,
    view: Arc<View>,
    writable: BTreeSet<BookieRef>,
    /// With the time at which they were computed.
    requirements: Option<(Requirements, Mono)>,
    probes: Probes<BookieRef>,
}

impl<'a> Bookies<'a> {
    /// `None` if the broker has no registry of bookies.
    pub(super) fn new(balancing: &'a Balancing, changed: Arc<Notify>) -> Option<Self> {
        Some(Self {
            access: balancing.cluster.repair.as_ref()?,
            namespaces: &balancing.topics.bundles.namespaces,
            default_quorum: balancing.cluster.bookie_admin()?.default_quorum,
            view: Arc::default(),
            writable: BTreeSet::new(),
            requirements: None,
            probes: Probes::new(&balancing.topics.context.tasks, changed),
        })
    }

    /// Pings each bookie until it answers.
    pub(super) fn ping_all(&mut self) {
        self.writable.iter().for_each(|bookie| ping(&mut self.probes, self.access, bookie));
    }

    /// Starts and stops pings, and fills in the part of `report` that is about bookies.
    pub(super) fn check(&mut self, stored: &[Arc<Report>], report: &mut Report, now: Mono) {
        let view = self.access.registry.view();
        if !Arc::ptr_eq(&view, &self.view) {
            let writable = writable(&view);
            self.requirements.take_if(|_| writable != self.writable);
            let process = |view: &View, id| Some(view.bookies.get(id)?.live.as_ref()?.process);
            let before = std::mem::replace(&mut self.view, view.clone());
            for bookie in writable.iter().filter(|it| process(&before, &it.id) != process(&view, &it.id)) {
                self.probes.retain(|other, _| other != bookie);
                ping(&mut self.probes, self.access, bookie);
            }
            self.writable = writable;
        }
        let with = |quorums: Quorums| stored.iter().filter(move |it| it.quorums == quorums);
        let is_witness = with(Quorums::Unreachable).any(|it| it.broker != report.broker)
            && with(Quorums::Reachable).filter(|it| it.broker < report.broker).count() < WITNESSES;
        let pings_all = is_witness || self.probes.select(Probe::is_failing).next().is_some();
        self.probes.retain(|bookie, probe| self.writable.contains(bookie) && (pings_all || !probe.answers()));
        for bookie in self.probes.due(&self.writable, pings_all, now) {
            ping(&mut self.probes, self.access, bookie);
        }
        if let Some(health) = self.access.rpc.measured_health() {
            let silent = self.probes.select(|it| it.is_refused() || (it.is_unreachable() && !it.answers()));
            health.set_unreachable(silent.map(|it| it.id.clone()).collect());
        }
        report.unreachable_bookies =
            self.probes.select(Probe::is_unreachable).map(|it| it.id.to_string()).collect();
        if report.unreachable_bookies.is_empty() && !is_witness {
            return;
        }
        self.requirements.take_if(|(_, at)| now >= *at + POLICY_INTERVAL);
        let (requirements, _) = self.requirements.get_or_insert_with(|| {
            let policies = self.namespaces.quorums();
            (Requirements::new(&self.view, &self.writable, self.default_quorum, &policies), now)
        });
        if !requirements.are_met(|it| !self.probes.get(it).is_unreachable()) {
            report.quorums = Quorums::Unreachable;
        } else if is_witness && requirements.are_met(|it| self.probes.get(it).answers()) {
            report.quorums = Quorums::Reachable;
        }
    }
}

fn ping(probes: &mut Probes<BookieRef>, access: &BookieAccess, bookie: &BookieRef) {
    let rpc = access.rpc.clone();
    let to = bookie.clone();
    let result = |answers| if answers { Ping::Answered(None) } else { Ping::Refused };
    probes.start(bookie, false, move || rpc.ping(&to).map(result).boxed());
}
