//! Chooses the least loaded eligible broker for a bundle.
//!
//! Every broker makes this choice for itself, so that a take-over never waits for a new leader. It starts from
//! the loads that the leader sent last, and corrects them by the bundles that have changed owner since. If two
//! brokers choose differently, the transaction on the owner key decides.

use super::error::BundleError;
use super::requests::{ClusterLoad, LoadSummary};
use super::rules::Rules;
use crate::ownership::Owner;
use crate::{Directory, Peer, PeerLink};
use geminga_broker_catalog::{Namespaces, RecordCache};
use geminga_common::clock::{Clock, Mono};
use geminga_common::metadata::MetaError;
use geminga_common::metadata::keys::Keys;
use geminga_common::names::{Bundle, NamespaceName};
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a choice counts as if the chosen broker owned the bundle. The watch reports the owner by then.
const CHOICE_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Estimates {
    reported: ClusterLoad,
    /// Recent choices by owner key: the broker, and when the choice was made.
    chosen: BTreeMap<String, (String, Mono)>,
}

/// Chooses the broker for a bundle.
pub struct Assigner {
    /// The link to the other brokers.
    pub link: Arc<dyn PeerLink>,
    /// The running brokers.
    pub peers: Directory,
    own_id: String,
    keys: Arc<Keys>,
    clock: Arc<dyn Clock>,
    namespaces: Namespaces,
    owners: Arc<RecordCache<Owner>>,
    estimates: Mutex<Estimates>,
}

impl Assigner {
    /// Loads the owners of all bundles, and follows their changes.
    pub async fn start(
        link: Arc<dyn PeerLink>,
        peers: Directory,
        own_id: String,
        namespaces: Namespaces,
        clock: Arc<dyn Clock>,
        tasks: &TaskGroup,
    ) -> Result<Self, MetaError> {
        let decode = |value: &[u8]| Owner::decode(value).map_err(|error| error.to_string());
        let keys = peers.keys.clone();
        let owners = RecordCache::with_decoder(keys.all_owners_prefix(), decode);
        owners.start(&peers.store, tasks, || ()).await?;
        Ok(Self { link, peers, own_id, keys, clock, namespaces, owners, estimates: Mutex::default() })
    }

    /// Stores the loads that the leader has sent.
    pub fn set_loads(&self, loads: ClusterLoad) {
        self.estimates.lock().reported = loads;
    }

    /// The brokers that may serve a namespace if those in `absent` were not running.
    pub fn eligible(&self, namespace: &NamespaceName, absent: &BTreeSet<String>) -> Vec<Arc<Peer>> {
        let mut peers = self.peers.all();
        peers.retain(|peer| !absent.contains(&peer.member.id));
        let brokers: Vec<(&str, f64)> = {
            let estimates = self.estimates.lock();
            peers.iter().map(|peer| (peer.member.name(), estimates.of(peer).cpu_percent)).collect()
        };
        let eligible = Rules::current(&self.namespaces).eligible(namespace, &brokers);
        eligible.into_iter().map(|index| peers[index].clone()).collect()
    }

    /// Chooses the least loaded of the candidates, and this broker if it is one of several equal ones.
    pub fn choose(&self, bundle: &Bundle, candidates: Vec<Arc<Peer>>) -> Result<Arc<Peer>, BundleError> {
        let (key, now) = (self.keys.owner(bundle), self.clock.mono());
        let mut estimates = self.estimates.lock();
        estimates.chosen.retain(|other, (_, at)| *other != key && now < *at + CHOICE_LIFETIME);
        let counted = |other: &str| other != key && !estimates.chosen.contains_key(other);
        let owners = self.owners.collect_under("", |other, owner| counted(other).then(|| owner.clone()));
        let mut counts = BTreeMap::<&str, f64>::new();
        let chosen = estimates.chosen.values().map(|(id, _)| id);
        owners
            .iter()
            .map(|owner| &owner.member.id)
            .chain(chosen)
            .for_each(|id| *counts.entry(id).or_default() += 1.0);
        let mean = estimates.mean_bundle();
        let rank = |peer: &Arc<Peer>| {
            let (count, reported) =
                (counts.get(peer.member.id.as_str()).copied().unwrap_or(0.0), estimates.of(peer));
            let score = (reported.score + (count - reported.bundles as f64) * mean).max(0.0);
            (score as u64, count as u64, peer.member.id != self.own_id)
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
