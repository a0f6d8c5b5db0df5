//! The plan of one simulation run: cluster, load and faults, all chosen at random from the seed in advance.

use geminga_bookie_client::quorum::QuorumSpec;
use geminga_common::rng::Rng;

/// Simulated time in microseconds.
pub(crate) type Us = u64;

pub(crate) const MS: Us = 1000;
pub(crate) const SECOND: Us = 1_000_000;

/// The quorums (ensemble, write, ack) to choose from at random. Repeated ones are chosen more often.
const QUORUMS: [(u32, u32, u32); 9] =
    [(3, 3, 2), (3, 3, 2), (3, 3, 2), (3, 2, 2), (4, 3, 2), (3, 3, 3), (2, 2, 1), (2, 2, 2), (5, 3, 2)];

/// A fault that is injected at one point in time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fault {
    /// A bookie loses power, keeping any part of what was not synced.
    Crash,
    /// All bookies lose power at once.
    PowerCut,
    /// A bookie pauses and later resumes.
    Pause,
    /// A bookie's disk is replaced by a blank one: new incarnation.
    Wipe,
    /// One bit of a journal or segment file flips.
    Flip,
    /// A store crashes and loses files.
    FileLost,
    /// A bookie's disk is wiped while another store is damaged. The wiped entries are still readable
    /// elsewhere.
    SecondLoss,
    /// A bookie's disk sync fails.
    SyncFails,
    /// The disk is full for a while.
    DiskFull,
    /// The disk is a hundred times slower for a while.
    SlowDisk,
    /// A broker dies and starts again.
    BrokerCrash,
    /// A broker pauses, possibly for longer than its lease.
    BrokerPause,
    /// Requests, responses or both are lost between a bookie and one or all processes.
    Partition,
    /// One process cannot reach the metadata store.
    MetaCut,
    /// The metadata store is down.
    MetaDown,
    /// A process recovers the open ledger without owning the topic.
    Stray,
    /// Metadata is copied to a new metadata store, which resets revisions. The brokers and the repair process
    /// (`controller`) restart.
    MetaRestore,
    /// A metadata backup is taken.
    Backup,
    /// An old metadata backup is restored, and the newest metadata is restored a few seconds later.
    OlderMeta,
    /// Ledger clients treat a bookie as slow for a while, whether or not its disk is slow.
    SlowVerdict,
}

pub(crate) const FAULTS: [Fault; 15] = [
    Fault::Crash,
    Fault::PowerCut,
    Fault::Pause,
    Fault::Wipe,
    Fault::Flip,
    Fault::FileLost,
    Fault::SyncFails,
    Fault::DiskFull,
    Fault::SlowDisk,
    Fault::BrokerCrash,
    Fault::BrokerPause,
    Fault::Partition,
    Fault::MetaCut,
    Fault::MetaDown,
    Fault::Stray,
];

/// Rates of network and metadata faults during one time interval, per 1000 messages.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct NetFaults {
    pub(crate) drop: u64,
    pub(crate) duplicate: u64,
    pub(crate) delay: u64,
    pub(crate) overtake: u64,
    /// Metadata requests that never arrive, or whose answer is lost.
    pub(crate) meta_loss: u64,
    /// Watch events that are lost, delayed or duplicated.
    pub(crate) hints: u64,
    /// Entries that are corrupted in transit.
    pub(crate) flips: u64,
    /// Metadata listings that omit keys.
    pub(crate) holes: u64,
}

/// A time interval of the simulation and the faults that are injected during it.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    pub(crate) start: Us,
    pub(crate) net: NetFaults,
    /// Each fault with its time.
    pub(crate) faults: Vec<(Us, Fault)>,
}

/// The cluster, load and faults of one simulation run, derived from its seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) quorum: QuorumSpec,
    pub(crate) bookies: usize,
    pub(crate) brokers: usize,
    /// Number of entries at which a ledger rolls over.
    pub(crate) roll_entries: u64,
    /// Number of closed ledgers that the topic keeps. Older ones are trimmed.
    pub(crate) keep: usize,
    pub(crate) payload_max: u64,
    /// Mean time between the producer's bursts.
    pub(crate) turn: Us,
    /// Maximum acknowledged bytes that an ensemble member may lack before the writer replaces it.
    pub(crate) lag_bytes_max: usize,
    pub(crate) fragments_max: usize,
    pub(crate) windows: Vec<Window>,
    /// The simulated time at which all temporary faults end.
    pub(crate) heal: Us,
    /// Stores in `DataLoss` keep their data and restart under a new incarnation, instead of getting a blank
    /// disk.
    pub(crate) let_go: bool,
    /// Number of attempts to wipe another bookie's disk after a store reports data loss.
    pub(crate) second_losses: u32,
    /// One bookie stays hung after all other faults end. It must not block progress.
    pub(crate) hung_after: bool,
}

impl Plan {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let (e, w, a) = QUORUMS[rng.below(QUORUMS.len() as u64) as usize];
        let quorum = QuorumSpec::new(e, w, a).expect("the table holds quorums");
        let spares = rng.below(4) as usize;
        let enabled: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.below(5) < 2).collect();
        let weather: [bool; 6] = std::array::from_fn(|_| rng.below(2) == 0);
        let mut windows = Vec::new();
        let mut at = 0;
        for _ in 0..3 + rng.below(6) {
            let length = SECOND + rng.below(7 * SECOND);
            windows.push(Self::window(rng, at, length, &enabled, weather));
            at += length;
        }
        let plan = Self {
            quorum,
            bookies: e as usize + spares,
            brokers: 2 + rng.below(2) as usize,
            roll_entries: 3 + rng.below(14),
            keep: 2 + rng.below(6) as usize,
            payload_max: 20 + rng.below(600),
            turn: (20 + rng.below(150)) * MS,
            lag_bytes_max: [600, 4000, 1 << 20][rng.below(3) as usize],
            fragments_max: 4 + rng.below(12) as usize,
            windows,
            heal: at,
            let_go: false,
            second_losses: 0,
            hung_after: spares > 0 && rng.below(4) == 0,
        };
        plan.with_late_faults(rng)
    }

    /// Adds further kinds of fault to the plan. Draw the random numbers for a new kind last, so that existing
    /// seeds keep the rest of their plans.
    fn with_late_faults(mut self, rng: &mut Rng) -> Self {
        let flips = rng.below(3) == 0;
        let holes = rng.below(3) == 0;
        let restores = rng.below(6) == 0;
        for window in
            self.windows.iter_mut().filter(|w| w.net != NetFaults::default() || !w.faults.is_empty())
        {
            window.net.flips = if flips { rng.below(30) } else { 0 };
            window.net.holes = if holes { rng.below(400) } else { 0 };
            if restores && rng.below(3) == 0 {
                window.faults.push((window.start + rng.below(SECOND), Fault::MetaRestore));
            }
        }
        self.let_go = rng.below(3) > 0;
        if self.let_go && rng.below(2) == 0 {
            for window in &mut self.windows {
                window.faults.push((window.start + rng.below(2 * SECOND), Fault::FileLost));
            }
            self.second_losses = 4;
        }
        if rng.below(2) == 0 {
            for window in &mut self.windows {
                for _ in 0..rng.below(3) {
                    window.faults.push((window.start + rng.below(4 * SECOND), Fault::SlowVerdict));
                }
            }
        }
        if rng.below(4) == 0 {
            for window in &mut self.windows {
                window.faults.push((window.start + rng.below(SECOND), Fault::Backup));
                window.faults.push((window.start + 3 * SECOND + rng.below(4 * SECOND), Fault::OlderMeta));
            }
        }
        self
    }

    fn window(rng: &mut Rng, start: Us, length: Us, enabled: &[Fault], weather: [bool; 6]) -> Window {
        if rng.below(4) == 0 {
            return Window { start, net: NetFaults::default(), faults: Vec::new() };
        }
        let mut rate = |on: bool, max: u64| if on { rng.below(max + 1) } else { 0 };
        let net = NetFaults {
            drop: rate(weather[0], 60),
            duplicate: rate(weather[1], 150),
            delay: rate(weather[2], 150),
            overtake: rate(weather[3], 150),
            meta_loss: rate(weather[4], 300),
            hints: rate(weather[5], 500),
            ..NetFaults::default()
        };
        let mut faults = Vec::new();
        for fault in enabled {
            for _ in 0..rng.below(3) {
                faults.push((start + rng.below(length), *fault));
            }
        }
        Window { start, net, faults }
    }
}
