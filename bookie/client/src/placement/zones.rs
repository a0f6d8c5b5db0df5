//! Zone-aware placement over the registry. It considers only live bookies in the `ReadWrite` state. It
//! prefers the least used zone, then bookies that are neither slow nor nearly full, then the least used rack.
//! A full bookie comes last regardless of its zone: it rejects messages, but it accepts cursor log entries,
//! which must be written before messages can be deleted.
//!
//! The policy is that each write quorum spans at least min(zones, Qw) zones. An ensemble that violates it is
//! still used, and [`Placement::degraded`] reports the shortfall until a later ensemble complies. Consecutive
//! bookies are in different zones where possible, so that the policy also holds for striped ledgers.
//!
//! [`pick`] is pure. It breaks ties by drawing two bookies at random and taking the one with the larger
//! volume.

use super::{Degraded, Placement};
use crate::grpc::health::Health;
use crate::registry::record::{DiskSpace, Labels, NodeState};
use crate::registry::{Registry, View};
use crate::rpc::BookieRef;
use geminga_common::ids::BookieId;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A bookie that may be chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The bookie's id and incarnation.
    pub bookie: BookieRef,
    /// The bookie's zone and rack.
    pub labels: Labels,
    /// Size of the bookie's data volume.
    pub capacity_bytes: u64,
    /// The bookie is slow or nearly full. It is chosen only if no other bookie gives an equally good zone
    /// spread.
    pub avoided: bool,
    /// The bookie's disk is too full for messages. It is chosen only if no other bookie is available.
    pub full: bool,
}

/// Chooses up to `count` candidates to join an ensemble. `kept` has the zones and racks of the bookies that
/// stay in it.
#[must_use]
pub fn pick(mut from: Vec<Candidate>, count: usize, kept: &[Labels], rng: &mut Rng) -> Vec<Candidate> {
    let (mut zones, mut racks) =
        (BTreeMap::<String, usize>::new(), BTreeMap::<(String, String), usize>::new());
    let place = |labels: &Labels| (labels.zone.clone(), labels.rack.clone());
    for labels in kept {
        *zones.entry(labels.zone.clone()).or_default() += 1;
        *racks.entry(place(labels)).or_default() += 1;
    }
    let mut picked: Vec<Candidate> = Vec::with_capacity(count);
    while picked.len() < count && !from.is_empty() {
        let cost = |c: &Candidate| {
            let (zone, rack) = (zones.get(&c.labels.zone), racks.get(&place(&c.labels)));
            (c.full, zone.copied().unwrap_or(0), c.avoided, rack.copied().unwrap_or(0))
        };
        let least = from.iter().map(cost).min().unwrap_or_default();
        let best: Vec<usize> = (0..from.len()).filter(|at| cost(&from[*at]) == least).collect();
        let mut draw = || best[rng.below(best.len() as u64) as usize];
        let (a, b) = (draw(), draw());
        let one = from.swap_remove(if from[a].capacity_bytes >= from[b].capacity_bytes { a } else { b });
        *zones.entry(one.labels.zone.clone()).or_default() += 1;
        *racks.entry(place(&one.labels)).or_default() += 1;
        picked.push(one);
    }
    picked
}

/// Chooses ensembles from the registered bookies, spreading each ensemble over zones and racks.
pub struct ZonePlacement {
    registry: Registry,
    health: Option<Arc<Health>>,
    write_quorum: usize,
    rng: Mutex<Rng>,
    degraded: Mutex<Option<Degraded>>,
}

impl ZonePlacement {
    /// Creates a placement for ledgers with this write quorum. `health` identifies slow bookies.
    #[must_use]
    pub fn new(registry: Registry, health: Option<Arc<Health>>, write_quorum: u32, rng: Rng) -> Self {
        let (rng, degraded) = (Mutex::new(rng), Mutex::new(None));
        Self { registry, health, write_quorum: write_quorum as usize, rng, degraded }
    }

    fn candidates(&self, view: &View, exclude: &[BookieRef]) -> Vec<Candidate> {
        let now = tokio::time::Instant::now();
        let slow = self.health.as_ref().map(|health| health.slow(now)).unwrap_or_default();
        let one = |(id, known): (&BookieId, &crate::registry::BookieEntry)| {
            let (record, live) = (known.record.as_ref()?, known.live.as_ref()?);
            let bookie = BookieRef { id: id.clone(), incarnation: record.incarnation };
            let good = record.state == NodeState::ReadWrite
                && live.incarnation == record.incarnation
                && !exclude.contains(&bookie);
            good.then(|| Candidate {
                avoided: slow.contains(id) || record.room == DiskSpace::NoNewLedgers,
                full: record.room > DiskSpace::NoNewLedgers,
                labels: record.labels.clone(),
                capacity_bytes: record.capacity_bytes,
                bookie,
            })
        };
        view.bookies.iter().filter_map(one).collect()
    }

    fn check_policy(&self, view: &View, wanted: usize, ensemble: &[Labels]) {
        let in_service = |known: &&crate::registry::BookieEntry| {
            known.record.as_ref().is_some_and(|r| !matches!(r.state, NodeState::Gone | NodeState::Lost))
        };
        let known = view.bookies.values().filter(in_service).filter_map(|known| known.record.as_ref());
        let zones: BTreeSet<&str> = known.map(|record| record.labels.zone.as_str()).collect();
        let used_zones: BTreeSet<&str> = ensemble.iter().map(|labels| labels.zone.as_str()).collect();
        let need = zones.len().min(self.write_quorum);
        let short = ensemble.len() < wanted || used_zones.len() < need;
        let now =
            short.then_some(Degraded { bookies: (wanted, ensemble.len()), zones: (need, used_zones.len()) });
        let before = std::mem::replace(&mut *self.degraded.lock(), now);
        match &now {
            Some(degraded) if before != now => {
                tracing::warn!(%degraded, "placement degraded: too few bookies or zones");
            }
            None if before.is_some() => tracing::info!("placement is no longer degraded"),
            _ => {}
        }
    }
}

fn labels_of(view: &View, bookie: &BookieRef) -> Labels {
    let record = view.bookies.get(&bookie.id).and_then(|known| known.record.as_ref());
    record.map(|record| record.labels.clone()).unwrap_or_default()
}

impl Placement for ZonePlacement {
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef> {
        self.replace(count, &[], exclude)
    }

    fn replace(&self, count: usize, keep: &[BookieRef], exclude: &[BookieRef]) -> Vec<BookieRef> {
        let view = self.registry.view();
        let mut ensemble: Vec<Labels> = keep.iter().map(|bookie| labels_of(&view, bookie)).collect();
        let picked = pick(self.candidates(&view, exclude), count, &ensemble, &mut self.rng.lock());
        // A full bookie accepts only cursor logs, so it does not count towards the required bookies and
        // zones.
        let takes_messages = picked.iter().filter(|candidate| !candidate.full);
        ensemble.extend(takes_messages.map(|candidate| candidate.labels.clone()));
        self.check_policy(&view, keep.len() + count, &ensemble);
        picked.into_iter().map(|candidate| candidate.bookie).collect()
    }

    fn degraded(&self) -> Option<Degraded> {
        *self.degraded.lock()
    }

    fn slow_generation(&self) -> u64 {
        self.health.as_ref().map_or(0, |health| health.generation())
    }

    fn replacement_for_slow(
        &self,
        member: &BookieRef,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Option<BookieRef> {
        let slow = self.health.as_ref()?.slow(tokio::time::Instant::now());
        if !slow.contains(&member.id) {
            return None;
        }
        let view = self.registry.view();
        let kept: Vec<Labels> = keep.iter().map(|bookie| labels_of(&view, bookie)).collect();
        // Skip a bookie whose old incarnation stays in the ensemble. Its old copies are already lost, so the
        // ensemble still needs the copies on the slow bookie.
        let stays = |c: &Candidate| keep.iter().any(|member| member.id == c.bookie.id);
        let better = |c: &Candidate| !c.avoided && !c.full && !stays(c);
        let better = self.candidates(&view, exclude).into_iter().filter(better).collect();
        let one = pick(better, 1, &kept, &mut self.rng.lock()).pop()?;
        // Keep the slow bookie if its replacement would reduce the number of zones.
        let zones = |with: &Labels| {
            kept.iter().chain([with]).map(|labels| labels.zone.as_str()).collect::<BTreeSet<_>>().len()
        };
        (zones(&one.labels) >= zones(&labels_of(&view, member))).then_some(one.bookie)
    }

    fn slow_verdicts(&self) -> u64 {
        self.health.as_ref().map_or(0, |health| health.quarantines())
    }

    fn full(&self, bookie: &BookieRef) -> bool {
        let view = self.registry.view();
        let record = view.bookies.get(&bookie.id).and_then(|known| known.record.as_ref());
        record.is_some_and(|record| record.room > DiskSpace::NoNewLedgers)
    }

    fn is_removed(&self, bookie: &BookieRef) -> bool {
        let view = self.registry.view();
        let record = view.bookies.get(&bookie.id).and_then(|known| known.record.as_ref());
        record.is_some_and(|record| matches!(record.state, NodeState::Gone | NodeState::Lost))
    }
}

#[cfg(test)]
mod tests;
