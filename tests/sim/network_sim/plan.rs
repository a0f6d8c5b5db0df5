//! The plan of one simulation run: cluster, load and faults, all chosen at random from the seed in advance.

use geminga_bookie_client::quorum::QuorumSpec;
use geminga_common::rng::Rng;
use std::time::Duration;

/// The quorums (ensemble, write, ack) to choose from at random. Repeated ones are chosen more often.
const QUORUMS: [(u32, u32, u32); 6] = [(3, 3, 2), (3, 3, 2), (3, 3, 2), (3, 2, 2), (4, 3, 2), (3, 3, 3)];

/// A fault that is injected at one point in time. At most one `Wipe`, `Flip` or `Garble`
/// takes effect per seed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// A bookie loses power, keeping any part of what was not synced.
    Crash,
    /// All bookies lose power at once.
    PowerCut,
    /// A bookie gets a blank disk, and therefore a new incarnation.
    Wipe,
    /// One bit of a segment flips.
    Flip,
    /// From now on, one bookie's read responses are corrupted in transit.
    Garble,
    /// A disk sync fails, and the store stops serving.
    SyncFails,
    /// The disk is full for a while.
    DiskFull,
    /// The disk is a hundred times slower for a while.
    SlowDisk,
    /// A topic owner (a simulated broker) dies and starts again.
    OwnerCrash,
    /// Two hosts are partitioned for a while.
    Partition,
    /// Traffic from one host to another is dropped for a while.
    OneWay,
    /// Traffic between two hosts is held and delivered later.
    Hold,
    /// The network link between two hosts is slow for a while.
    SlowLink,
    /// For a while, the metadata store is down or loses responses for all hosts.
    Metadata,
    /// A bookie's disk is a hundred times slower until all faults end, so that clients mark it as slow and
    /// avoid it.
    SlowBookie,
}

const FAULTS: [Fault; 14] = [
    Fault::Crash,
    Fault::PowerCut,
    Fault::Wipe,
    Fault::Flip,
    Fault::Garble,
    Fault::SyncFails,
    Fault::DiskFull,
    Fault::SlowDisk,
    Fault::OwnerCrash,
    Fault::Partition,
    Fault::OneWay,
    Fault::Hold,
    Fault::SlowLink,
    Fault::Metadata,
];

/// The cluster, load and faults of one simulation run, derived from its seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) quorum: QuorumSpec,
    pub(crate) bookies: usize,
    pub(crate) owners: usize,
    /// Number of entries at which a ledger rolls over.
    pub(crate) roll_entries: u64,
    pub(crate) payload_max: u64,
    /// Mean pause between bursts of appends.
    pub(crate) turn: Duration,
    /// Maximum message latency on a healthy network.
    pub(crate) latency_max: Duration,
    /// Metadata calls per 1000 with an unknown outcome, from the first metadata fault until all faults end.
    pub(crate) meta_unknown: u64,
    /// Each fault with its time, sorted by time.
    pub(crate) faults: Vec<(Duration, Fault)>,
    /// The simulated time at which all temporary faults end.
    pub(crate) heal: Duration,
}

impl Plan {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let (e, w, a) = QUORUMS[rng.below(QUORUMS.len() as u64) as usize];
        let quorum = QuorumSpec::new(e, w, a).expect("the table holds quorums");
        let spares = rng.below(3) as usize;
        let enabled: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.below(5) < 2).collect();
        let heal = Duration::from_millis(6000 + rng.below(9000));
        let mut faults = Vec::new();
        for fault in enabled {
            for _ in 0..1 + rng.below(3) {
                faults.push((Duration::from_millis(500 + rng.below(heal.as_millis() as u64 - 500)), fault));
            }
        }
        let mut plan = Self {
            quorum,
            bookies: e as usize + spares,
            owners: 2,
            roll_entries: 5 + rng.below(60),
            payload_max: 20 + rng.below(2000),
            turn: Duration::from_millis(2 + rng.below(60)),
            latency_max: Duration::from_millis(1 + rng.below(20)),
            meta_unknown: if rng.below(2) == 0 { rng.below(150) } else { 0 },
            faults,
            heal,
        };
        // Draw the random numbers for new fault kinds last, so that existing seeds keep the rest of their
        // plans.
        if rng.below(3) == 0 {
            plan.faults.push((Duration::from_millis(500 + rng.below(1500)), Fault::SlowBookie));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}
