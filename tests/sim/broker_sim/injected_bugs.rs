//! Injects bugs into the brokers. The expected check must detect each one.

use crate::plan::named;
use crate::shared::seed_runner::{Test, detect, test};
use geminga_broker_queue::injected_bugs::InjectedBug as Queue;
use geminga_broker_rpc::injected_bugs::InjectedBug as Rpc;
use geminga_broker_rules::injected_bugs::InjectedBug as Core;
use geminga_common::museum::{self, InjectionGuard};

const SEEDS_MAX: u64 = 40;

/// Each bug with the workloads and faults to which its plans are narrowed, and the property that it breaks.
const BUGS: [(&str, &str, &str); 5] = [
    ("FramesNotRepeated", "Queue,Reset", "loss"),
    ("OneDeliveryTooMany", "Queue,Move", "delivery limit"),
    ("SequencesNotReplayed", "Log,AtStep,CrashAfter", "duplicate"),
    ("AbortWithoutScan", "Transactions,Move", "atomicity"),
    ("SplitDropsTables", "Groups,Split", "loss"),
];

/// Enables, on this thread, the bug that a variant names.
pub(crate) fn inject(variant: &str) -> Option<InjectionGuard> {
    let core = named(variant, &[Core::SequencesNotReplayed, Core::AbortWithoutScan, Core::SplitDropsTables]);
    core.map(|it| museum::inject(it[0]))
        .or_else(|| Some(museum::inject(named(variant, &[Rpc::FramesNotRepeated])?[0])))
        .or_else(|| Some(museum::inject(named(variant, &[Queue::OneDeliveryTooMany])?[0])))
}

pub(crate) fn tests() -> [Test; 5] {
    BUGS.map(|(bug, plan, label)| {
        test(&format!("injected_bugs::{bug}"), move || detect(&format!("{bug},{plan}"), SEEDS_MAX, label))
    })
}
