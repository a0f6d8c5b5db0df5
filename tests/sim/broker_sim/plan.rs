//! The cluster, workloads and faults of a run. A seed draws them, and the words of a variant override them.

use crate::shared::child::Case;
use geminga_broker_rules::Config;
use geminga_common::config::ByteSize;
use geminga_common::rng::Rng;
use std::fmt::Debug;

/// Defines an enum with a list of its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$each:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum $name { $($(#[$each])* $variant,)* }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}
pub(crate) use listed;

listed! {
    Workload {
        Log,
        History,
        Transactions,
        Queue,
        Leases,
        Delays,
        Groups,
        Mqtt,
    }
}

listed! {
    /// In the order of severity. The checks are stricter if a plan has only mild faults.
    Fault {
        /// An administrator unloads one topic.
        Unload,
        Move,
        Split,
        /// The connections of all streams between brokers break.
        Reset,
        Stop,
        Crash,
        CrashAll,
        /// A [`StepFault`] at one of the next requests, often of a move, split or stop.
        AtStep,
        /// Many requests or their responses are lost.
        Lossy,
        /// Some messages from and to one host take seconds, and others overtake them.
        Slow,
        Freeze,
        /// A crash after which the host does not refuse connections.
        PowerOff,
        CutBrokers,
        CutBookies,
        CutMetadata,
        /// The first broker loses all bookies or all brokers, for long enough to isolate itself.
        LongCut,
        /// No broker reaches one bookie.
        BookieOutage,
        MetadataOutage,
    }
}

listed! {
    /// What happens to one request of a broker.
    StepFault {
        CrashBefore,
        CrashAfter,
        RequestLost,
        ResponseLost,
    }
}

listed! {
    /// An operation that meets a [`StepFault`].
    #[allow(clippy::enum_variant_names)] // a variant of a run lists these names together with those of faults
    Operation {
        HandOverSteps,
        SplitSteps,
        StopSteps,
        BalancerSteps,
        TransactionSteps,
    }
}

listed! {
    /// A fault that lasts until the cluster has had time to react.
    Outage {
        OneLosesBookies,
        OneLosesBrokers,
        OneFreezes,
        AllLoseBookies,
        AllLoseBrokers,
        AllFreeze,
        NoFault,
    }
}

/// Replaces the random faults.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Script {
    Steps(Operation),
    Outage(Outage),
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) brokers: usize,
    pub(crate) bookies: usize,
    pub(crate) bundles: u32,
    pub(crate) latency_max_ms: u64,
    /// The start of each fault, in milliseconds.
    pub(crate) schedule: Vec<(u64, Fault)>,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) step_faults: Vec<StepFault>,
    pub(crate) script: Option<Script>,
    pub(crate) config: Config,
}

/// The values that a variant names, if there are any.
pub(crate) fn named<T: Copy + Debug>(variant: &str, all: &[T]) -> Option<Vec<T>> {
    let is_named = |it: &T| variant.split(',').any(|word| word == format!("{it:?}"));
    Some(all.iter().copied().filter(is_named).collect::<Vec<_>>()).filter(|it| !it.is_empty())
}

fn one_of<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

/// About a third of the values, and at least the one whose turn it is.
fn subset<T: Copy + PartialEq>(rng: &mut Rng, all: &[T], turn: u64) -> Vec<T> {
    all.iter().copied().filter(|it| rng.below(3) == 0 || *it == all[turn as usize % all.len()]).collect()
}

impl Plan {
    pub(crate) fn new(Case { seed, variant }: &Case) -> Self {
        let rng = &mut Rng::seeded(*seed);
        let worst = [Fault::Stop, Fault::CrashAll].get(*seed as usize % 6);
        let allowed = worst.map_or(Fault::ALL, |worst| &Fault::ALL[..=*worst as usize]);
        let steps = named(variant, Operation::ALL).map(|it| Script::Steps(it[0]));
        let mut plan = Self {
            seed: *seed,
            brokers: one_of(rng, &[2, 3, 3, 4]),
            bookies: one_of(rng, &[3, 4]),
            bundles: one_of(rng, &[1, 2, 4]),
            latency_max_ms: one_of(rng, &[1, 4, 12]),
            schedule: Vec::new(),
            workloads: named(variant, Workload::ALL).unwrap_or(subset(rng, Workload::ALL, *seed)),
            faults: named(variant, Fault::ALL).unwrap_or(subset(rng, allowed, *seed)),
            step_faults: named(variant, StepFault::ALL).unwrap_or(StepFault::ALL.to_vec()),
            script: steps.or(named(variant, Outage::ALL).map(|it| Script::Outage(it[0]))),
            config: Config {
                ledger_entries: one_of(rng, &[1, 2, 20, 1000]),
                cursor_ledger_size: ByteSize(one_of(rng, &[4 << 10, 1 << 20])),
                cache: ByteSize(one_of(rng, &[0, 32 << 20])),
                cursor_write_ms: one_of(rng, &[50, 1000]),
                idle_timeout_ms: one_of(rng, &[2000, 600_000]),
                delay_buffer_entries: 16,
                ..Config::default()
            },
        };
        plan.config.balancer.cooldown_ms = one_of(rng, &[0, 60_000]);
        if plan.script.is_some() {
            let faults = Fault::ALL.to_vec();
            let config = Config::default();
            let brokers = if steps.is_none() && seed % 2 == 1 { 5 } else { 3 };
            return Self { brokers, bookies: 3, bundles: 1, latency_max_ms: 2, faults, config, ..plan };
        }
        // Among many other faults, all brokers are usually affected alike.
        if seed % 7 == 2 && variant.is_empty() {
            plan.brokers = plan.brokers.max(3);
            plan.faults = vec![Fault::Move, Fault::LongCut];
        }
        let end_ms = one_of(rng, &[10_000, 20_000, 30_000]);
        let gap_ms = one_of(rng, &[400, 1500, 3000]);
        plan.schedule =
            (0..end_ms / gap_ms).map(|_| (rng.below(end_ms), one_of(rng, &plan.faults))).collect();
        plan
    }

    /// Whether every change of a bundle's owner is a hand-over.
    pub(crate) fn is_orderly(&self) -> bool {
        self.faults.iter().all(|it| *it <= Fault::Stop)
    }

    /// Whether a broker can serve reads from a bundle that it has lost without knowing it.
    pub(crate) fn has_stale_owners(&self) -> bool {
        self.faults.iter().any(|it| *it > Fault::CrashAll)
    }
}
