//! Chooses the least loaded eligible broker for a bundle.
//!
//! Every broker makes this choice for itself, so that a take-over never waits for a new leader. It starts from
//! the loads that the leader sent last, and corrects them by the bundles that have changed owner since. If two
//! brokers choose differently, the transaction on the owner key decides.

use super::error::BundleError;
use super::load::relative_size;
use super::requests::{ClusterLoad, LoadSummary};
use super::rules::Rules;
use crate::ownership::Ownership;
use crate::reachability::Report;
use crate::{Assignment, Directory, Peer};
use geminga_broker_catalog::{Namespaces, PlacementPolicies};
use geminga_broker_rpc::Rpc;
use geminga_common::clock::{Clock, Mono};
use geminga_common::metadata::keys::Keys;
use geminga_common::names::{Bundle, NamespaceName};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a choice counts as if the chosen broker owned the bundle. The watch reports the owner by then.
const CHOICE_LIFETIME: Duration = Duration::from_secs(2);

/// The placement policies, the anti-affinity groups, the running brokers and the preferred zones.
type Constraints = (
    Arc<PlacementPolicies>,
    BTreeMap<String, Vec<NamespaceName>>,
    Vec<Arc<Peer>>,
    Arc<BTreeMap<NamespaceName, String>>,
);

#[derive(Default)]
struct Estimates {
    reported: ClusterLoad,
    /// Recent choices by owner key: the broker, and when the choice was made.
    chosen: BTreeMap<String, (String, Mono)>,
    /// The processes that miss several bookies, and so may be unable to recover a ledger.
    impaired: HashSet<u64>,
}

/// Chooses the broker for a bundle.
pub struct Assigner {
    /// The link to the other brokers.
    pub link: Arc<Rpc>,
    /// The running brokers.
    pub peers: Directory,
    own_id: String,
    keys: Arc<Keys>,
    clock: Arc<dyn Clock>,
    namespaces: Namespaces,
    assignment: Arc<Assignment>,
    misplaced: Mutex<(Constraints, Vec<Bundle>)>,
    estimates: Mutex<Estimates>,
}

impl Assigner {
    /// Creates an assigner that knows no loads yet.
    pub fn new(
        link: Arc<Rpc>,
        peers: Directory,
        own_id: String,
        namespaces: Namespaces,
        clock: Arc<dyn Clock>,
        assignment: Arc<Assignment>,
    ) -> Self {
        let keys = peers.keys.clone();
        Self {
            link,
            peers,
            own_id,
            keys,
            clock,
            namespaces,
            assignment,
            misplaced: Default::default(),
            estimates: Default::default(),
        }
    }

    /// The bundles that this broker owns, but may serve at most while others are overloaded. It visits all bundles only
    /// after a change of the rules or the brokers.
    pub fn misplaced(&self, ownership: &Ownership) -> Vec<Bundle> {
        let records = self.namespaces.placement();
        let (known, bundles) = &mut *self.misplaced.lock();
        let current =
            (records.get(), records.anti_affinity_groups(), self.peers.all(), records.preferred_zones());
        if *known != current {
            let rules = Rules::current(&self.namespaces).with_zones(&current.2);
            let peers = &current.2;
            let brokers: Vec<_> = peers.iter().map(|peer| (peer.member.name(), 0.0)).collect();
            *bundles = ownership.bundles();
            bundles.retain(|it| {
                rules.eligible(&it.namespace, &brokers).iter().all(|n| peers[*n].member.id != self.own_id)
            });
            *known = current;
        }
        bundles.retain(|bundle| ownership.held(bundle).is_some());
        bundles.clone()
    }

    /// Stores the loads that the leader has sent.
    pub fn set_loads(&self, loads: ClusterLoad) {
        self.estimates.lock().reported = loads;
    }

    /// Stores the brokers' reports on broken links.
    pub fn set_reports(&self, reports: &[Arc<Report>]) {
        let impaired = reports.iter().filter(|it| it.unreachable_bookies.len() > 1);
        self.estimates.lock().impaired = impaired.map(|it| it.broker.process).collect();
    }

    /// The brokers that may serve a namespace if those in `absent` were not running.
    pub fn eligible(&self, namespace: &NamespaceName, absent: &BTreeSet<String>) -> Vec<Arc<Peer>> {
        let mut peers = self.peers.all();
        peers.retain(|peer| !absent.contains(&peer.member.id));
        let brokers: Vec<(&str, f64)> = {
            let estimates = self.estimates.lock();
            peers.iter().map(|peer| (peer.member.name(), estimates.of(peer).cpu_percent)).collect()
        };
        let eligible = Rules::current(&self.namespaces).with_zones(&peers).eligible(namespace, &brokers);
        eligible.into_iter().map(|index| peers[index].clone()).collect()
    }

    /// Chooses the least loaded of the candidates, and this broker if it is one of several equal ones. Brokers that
    /// miss several bookies come last.
    pub fn choose(&self, bundle: &Bundle, candidates: Vec<Arc<Peer>>) -> Result<Arc<Peer>, BundleError> {
        let key = self.keys.owner(bundle);
        let now = self.clock.mono();
        let mut estimates = self.estimates.lock();
        let owners = &self.assignment.owners;
        let mut counts = self.assignment.counts();
        estimates.chosen.retain(|other, (id, at)| {
            *other != key
                && now < *at + CHOICE_LIFETIME
                && owners.get(other).is_none_or(|it| it.member.id != *id)
        });
        for replaced in estimates.chosen.keys().chain([&key]).filter_map(|key| owners.get(key)) {
            counts.entry(replaced.member.id.clone()).and_modify(|count| *count = count.saturating_sub(1));
        }
        estimates.chosen.values().for_each(|(id, _)| *counts.entry(id.clone()).or_default() += 1);
        let mean = estimates.mean_bundle();
        let size_of = relative_size(estimates.reported.values().map(|load| load.millicores).collect());
        let rank = |peer: &Arc<Peer>| {
            let count = counts.get(peer.member.id.as_str()).copied().unwrap_or(0) as f64;
            let reported = estimates.of(peer);
            let size = size_of(reported.millicores);
            let score = (reported.score + (count - reported.bundles as f64) * mean).max(0.0);
            (
                estimates.impaired.contains(&peer.process),
                (score / size) as u64,
                (count / size) as u64,
                peer.member.id != self.own_id,
            )
        };
        let none = || {
            format!(
                "no running broker may serve namespace {}; check the isolation policies",
                bundle.namespace
            )
        };
        let peer = candidates.into_iter().min_by_key(rank).ok_or_else(|| BundleError::Refused(none()))?;
        estimates.chosen.insert(key, (peer.member.id.clone(), now));
        Ok(peer)
    }
}

impl Estimates {
    /// The last report of this process of the broker.
    fn of(&self, peer: &Peer) -> LoadSummary {
        self.reported
            .get(&peer.member.id)
            .filter(|load| load.process == peer.process)
            .copied()
            .unwrap_or_default()
    }

    fn mean_bundle(&self) -> f64 {
        let bundles: usize = self.reported.values().map(|load| load.bundles).sum();
        (self.reported.values().map(|load| load.score).sum::<f64>() / bundles.max(1) as f64).max(1.0)
    }
}
