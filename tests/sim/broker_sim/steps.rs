//! Runs one operation with one fault. The seed is the number of the step at which the fault happens.

use crate::broker::NAMESPACE;
use crate::cluster::{running, topic, until};
use crate::faults::{move_bundle, split_bundle};
use crate::metadata::{KEYS, STORE, owner_of};
use crate::network::{self, Step};
use crate::plan::{Operation, StepFault};
use crate::shared::seed_runner::{Test, Totals, run_while, test};
use crate::sim::{ms, plan, sleep_ms};
use crate::workloads::transactions;
use geminga_broker_catalog::{IsolationPolicy, PlacementPolicies, encode};
use geminga_broker_cluster::placement::SplitAt;
use geminga_common::metadata::{MetadataStore as _, Op, Txn};

pub(crate) fn tests() -> Vec<Test> {
    // The numbers of steps are lower bounds, which show that the operation has run.
    let cases = [
        ("a_hand_over", "HandOverSteps,Log", 5),
        ("a_split", "SplitSteps,Log", 8),
        ("a_shutdown", "StopSteps,Log", 4),
        ("a_move_by_the_balancer", "BalancerSteps,Log", 4),
        ("a_transaction", "TransactionSteps,Transactions", 15),
    ];
    let each = |(name, variant, steps_min)| {
        test(&format!("{name}_survives_a_fault_at_every_step"), move || every_step(variant, steps_min))
    };
    cases.map(each).into()
}

fn every_step(variant: &str, steps_min: u64) -> Vec<String> {
    let mut totals = Totals::default();
    for fault in StepFault::ALL {
        let mut steps = 0;
        run_while(0..u64::MAX, &format!("{variant},{fault:?}"), |case, report| {
            totals.add(case, &report);
            steps = case.seed;
            report.counts.get("StepHit") == Some(&1)
        });
        totals.violations.extend((steps < steps_min).then(|| format!("{fault:?} hit only {steps} steps")));
    }
    totals.violations
}

/// Makes the balancer move the namespace to a broker.
async fn isolate(broker: &str) {
    let namespaces = vec![NAMESPACE.to_owned()];
    let primary = vec![broker.trim_end_matches(":1").to_owned()];
    let policy = IsolationPolicy {
        namespaces,
        primary,
        secondary: vec![".*".into()],
        min_available: 1,
        usage_threshold: 100,
    };
    let policies = PlacementPolicies { isolation: [("p".into(), policy)].into(), ..Default::default() };
    let ops = vec![Op::put(KEYS.cfg("placement"), encode(&policies))];
    STORE.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
}

pub(crate) async fn run(operation: Operation) {
    sleep_ms(500).await;
    // The namespace has one bundle.
    let (bundle, before) = owner_of(&topic("any")).unwrap();
    let mut brokers = running();
    brokers.sort_by_key(|it| it.process.id != before.process);
    let [owner, successor, third] = &brokers[..] else { unreachable!("a script has three brokers") };
    let kind = if operation == Operation::TransactionSteps {
        transactions::BEGINS.notified().await;
        Step::Data
    } else {
        Step::Control
    };
    network::arm(plan().step_faults[0], kind, plan().seed);
    match operation {
        Operation::HandOverSteps => _ = move_bundle(third, &bundle, Some(&successor.id)).await,
        Operation::SplitSteps => _ = split_bundle(third, &bundle, SplitAt::Middle).await,
        Operation::StopSteps => owner.stop().await,
        Operation::BalancerSteps => {
            isolate(&successor.id).await;
            let has_moved = || owner_of(&topic("any")).is_some_and(|(_, it)| it.process != before.process);
            let _successor_may_have_crashed = tokio::time::timeout(ms(10_000), until(has_moved)).await;
        }
        Operation::TransactionSteps => {
            transactions::ENDED.notified().await;
        }
    }
    network::disarm();
}
