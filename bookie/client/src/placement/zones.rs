//! Zone-aware placement over the registry. It considers only live bookies in the `ReadWrite` state. It
//! prefers the namespace's primary bookie groups, then the least used zone, then bookies that are neither slow
//! nor nearly full, then the least used rack.
//! A full bookie comes last regardless of its zone: it rejects messages, but it accepts cursor log entries,
//! which must be written before messages can be deleted.
//!
//! The policy is that each write quorum spans at least min(zones, Qw) zones. An ensemble that violates it is
//! still used, and [`Placement::degraded`] reports the shortfall until a later ensemble complies. Consecutive
//! bookies are in different zones where possible, so that the policy also holds for striped ledgers.
//!
//! [`pick`] is pure. It breaks ties at random, weighted by free space and load.

use super::{Degraded, Placement, Scope};
use crate::grpc::health::Health;
use crate::registry::record::{DiskSpace, Labels, NodeState};
use crate::registry::settings::Preference;
use crate::registry::{Registry, View};
use crate::rpc::BookieRef;
use geminga_common::ids::BookieId;
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The most by which free space raises a bookie's weight above the median, and by which load lowers it.
/// Without a limit, a new bookie in a nearly full cluster would get all writes.
const SKEW_MAX: f64 = 4.0;
/// Differences in add latency below this say nothing about load.
const LATENCY_FLOOR: Duration = Duration::from_millis(2);

/// A bookie that may be chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// The bookie's id and incarnation.
    pub bookie: BookieRef,
    /// The bookie's zone and rack.
    pub labels: Labels,
    /// How the bookie relates to the namespace's bookie groups.
    pub preference: Preference,
    /// The bookie's free space, or else its configured capacity, if either is known.
    pub free_bytes: Option<u64>,
    /// The bookie's average add latency, if this process has written to it recently.
    pub latency: Option<Duration>,
    /// The bookie is slow or nearly full. It is chosen only if no other bookie gives an equally good zone
    /// spread.
    pub avoided: bool,
    /// The bookie's disk is too full for messages. It is chosen only if no other bookie is available.
    pub full: bool,
}

/// Draws one of `among`, in proportion to its free space and in inverse proportion to its latency.
fn draw(among: &[&Candidate], rng: &mut Rng) -> usize {
    let mut sizes: Vec<u64> = among.iter().filter_map(|c| c.free_bytes).collect();
    sizes.sort_unstable();
    let median = sizes.get(sizes.len().saturating_sub(1) / 2).map_or(1, |size| (*size).max(1));
    let latency = |c: &Candidate| c.latency.map(|latency| latency.max(LATENCY_FLOOR));
    let fastest = among.iter().filter_map(|c| latency(c)).min().unwrap_or(LATENCY_FLOOR);
    let weight = |c: &&Candidate| {
        let space = (c.free_bytes.unwrap_or(median) as f64 / median as f64).min(SKEW_MAX);
        let load = latency(c).map_or(1.0, |own| own.div_duration_f64(fastest).min(SKEW_MAX));
        (space / load * 1024.0) as u64 + 1
    };
    let drawn = rng.below(among.iter().map(weight).sum());
    let mut sum = 0;
    let reaches = |weight| {
        sum += weight;
        drawn < sum
    };
    among.iter().map(weight).position(reaches).unwrap_or(0)
}

/// Chooses up to `count` candidates to join an ensemble. `kept` has the zones and racks of the bookies that
/// stay in it.
#[must_use]
pub fn pick(mut from: Vec<Candidate>, count: usize, kept: &[Labels], rng: &mut Rng) -> Vec<Candidate> {
    let mut zones = BTreeMap::<String, usize>::new();
    let mut racks = BTreeMap::<(String, String), usize>::new();
    let place = |labels: &Labels| (labels.zone.clone(), labels.rack.clone());
    for labels in kept {
        *zones.entry(labels.zone.clone()).or_default() += 1;
        *racks.entry(place(labels)).or_default() += 1;
    }
    let mut picked: Vec<Candidate> = Vec::with_capacity(count);
    while picked.len() < count && !from.is_empty() {
        let cost = |c: &Candidate| {
            let zone = zones.get(&c.labels.zone);
            let rack = racks.get(&place(&c.labels));
            (c.full, c.preference, zone.copied().unwrap_or(0), c.avoided, rack.copied().unwrap_or(0))
        };
        let least = from.iter().map(cost).min().unwrap_or_default();
        let best: Vec<usize> = (0..from.len()).filter(|at| cost(&from[*at]) == least).collect();
        let drawn = draw(&best.iter().map(|at| &from[*at]).collect::<Vec<_>>(), rng);
        let one = from.swap_remove(best[drawn]);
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
    /// Creates a placement. `write_quorum` applies to requests that name no ledger. `health` measures the
    /// bookies' load.
    #[must_use]
    pub fn new(registry: Registry, health: Option<Arc<Health>>, write_quorum: u32, rng: Rng) -> Self {
        let rng = Mutex::new(rng);
        let degraded = Mutex::new(None);
        Self { registry, health, write_quorum: write_quorum as usize, rng, degraded }
    }

    fn candidates(&self, view: &View, ledger: Option<Scope<'_>>, exclude: &[BookieRef]) -> Vec<Candidate> {
        let now = tokio::time::Instant::now();
        let slow = self.health.as_ref().map(|health| health.slow(now)).unwrap_or_default();
        let one = |(id, known): (&BookieId, &crate::registry::BookieEntry)| {
            let record = known.record.as_ref()?;
            let live = known.live.as_ref()?;
            let bookie = BookieRef { id: id.clone(), incarnation: record.incarnation };
            let preference = preference(view, ledger, id);
            let free = view.settings.free_space.get(id).map(|free| free.bytes);
            let capacity = Some(record.capacity_bytes).filter(|bytes| *bytes > 0);
            let good = record.state == NodeState::ReadWrite
                && !(preference == Preference::Outside && ledger.is_some_and(|it| it.is_confined()))
                && live.incarnation == record.incarnation
                && !exclude.contains(&bookie);
            good.then(|| Candidate {
                avoided: slow.contains(id) || record.room == DiskSpace::NoNewLedgers,
                full: record.room > DiskSpace::NoNewLedgers,
                labels: view.labels(id),
                preference,
                free_bytes: free.into_iter().chain(capacity).min(),
                latency: self.health.as_ref().and_then(|health| health.latency(id, now)),
                bookie,
            })
        };
        view.bookies.iter().filter_map(one).collect()
    }

    fn select(
        &self,
        ledger: Option<Scope<'_>>,
        count: usize,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Vec<BookieRef> {
        let view = self.registry.view();
        let mut ensemble: Vec<Labels> = keep.iter().map(|bookie| view.labels(&bookie.id)).collect();
        let mut candidates = self.candidates(&view, ledger, exclude);
        if let Some((health, Scope { quorum, .. })) = self.health.as_ref().zip(ledger) {
            // A dead bookie keeps its lease for some seconds, and would cost each new ledger an ensemble change.
            let answers = |candidate: &Candidate| !health.is_unreachable(&candidate.bookie.id);
            let usable = candidates.iter().filter(|candidate| answers(candidate) && !candidate.full).count();
            if keep.len() + usable >= (quorum.ensemble() - quorum.write() + quorum.ack()) as usize {
                candidates.retain(answers);
            }
        }
        let picked = pick(candidates, count, &ensemble, &mut self.rng.lock());
        // A full bookie accepts only cursor logs, so it does not count towards the required bookies and
        // zones.
        let takes_messages = picked.iter().filter(|candidate| !candidate.full);
        ensemble.extend(takes_messages.map(|candidate| candidate.labels.clone()));
        self.check_policy(&view, ledger, keep.len() + count, &ensemble);
        picked.into_iter().map(|candidate| candidate.bookie).collect()
    }

    fn check_policy(&self, view: &View, ledger: Option<Scope<'_>>, wanted: usize, ensemble: &[Labels]) {
        let in_service = |id: &&BookieId| {
            let retired = |state| matches!(state, NodeState::Draining | NodeState::Gone | NodeState::Lost);
            view.record(id).is_some_and(|record| !retired(record.state))
                && preference(view, ledger, id) == Preference::Primary
        };
        let zones: BTreeSet<String> =
            view.bookies.keys().filter(in_service).map(|id| view.labels(id).zone).collect();
        let used_zones: BTreeSet<&str> = ensemble.iter().map(|labels| labels.zone.as_str()).collect();
        let need = zones.len().min(ledger.map_or(self.write_quorum, |it| it.quorum.write() as usize));
        let short = ensemble.len() < wanted || used_zones.len() < need;
        let now =
            short.then_some(Degraded { bookies: (wanted, ensemble.len()), zones: (need, used_zones.len()) });
        let before = std::mem::replace(&mut *self.degraded.lock(), now);
        match &now {
            Some(degraded) if before != now => {
                tracing::warn!(%degraded, "placement degraded: too few bookies or zones");
            }
            None if before.is_some() => tracing::info!("the newest ensemble has enough bookies and zones"),
            _ => {}
        }
    }
}

fn preference(view: &View, ledger: Option<Scope<'_>>, id: &BookieId) -> Preference {
    ledger.map_or(Preference::Primary, |ledger| view.settings.preference(ledger.namespace(), id))
}

impl Placement for ZonePlacement {
    fn choose(&self, count: usize, exclude: &[BookieRef]) -> Vec<BookieRef> {
        self.replace(count, &[], exclude)
    }

    fn replace(&self, count: usize, keep: &[BookieRef], exclude: &[BookieRef]) -> Vec<BookieRef> {
        self.select(None, count, keep, exclude)
    }

    fn place(
        &self,
        ledger: Scope<'_>,
        count: usize,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Vec<BookieRef> {
        self.select(Some(ledger), count, keep, exclude)
    }

    fn is_draining(&self, bookie: &BookieRef) -> bool {
        let view = self.registry.view();
        view.record(&bookie.id).is_some_and(|record| record.state == NodeState::Draining)
    }

    fn degraded(&self) -> Option<Degraded> {
        *self.degraded.lock()
    }

    fn slow_generation(&self) -> u64 {
        self.health.as_ref().map_or(0, |health| health.generation())
    }

    fn replacement_for_slow(
        &self,
        ledger: Scope<'_>,
        member: &BookieRef,
        keep: &[BookieRef],
        exclude: &[BookieRef],
    ) -> Option<BookieRef> {
        let slow = self.health.as_ref()?.slow(tokio::time::Instant::now());
        if !slow.contains(&member.id) {
            return None;
        }
        let view = self.registry.view();
        let kept: Vec<Labels> = keep.iter().map(|bookie| view.labels(&bookie.id)).collect();
        // Skip a bookie whose old incarnation stays in the ensemble. Its old copies are already lost, so the
        // ensemble still needs the copies on the slow bookie.
        let stays = |c: &Candidate| keep.iter().any(|member| member.id == c.bookie.id);
        let better = |c: &Candidate| !c.avoided && !c.full && !stays(c);
        let better = self.candidates(&view, Some(ledger), exclude).into_iter().filter(better).collect();
        let one = pick(better, 1, &kept, &mut self.rng.lock()).pop()?;
        // Keep the slow bookie if its replacement would reduce the number of zones.
        let zones = |with: &Labels| {
            kept.iter().chain([with]).map(|labels| labels.zone.as_str()).collect::<BTreeSet<_>>().len()
        };
        (zones(&one.labels) >= zones(&view.labels(&member.id))).then_some(one.bookie)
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
