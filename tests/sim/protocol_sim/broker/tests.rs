//! Tests of an owner's first commit racing with other writers of the topic record.

use super::*;
use crate::plan::Plan;
use crate::world::Sim;
use geminga_common::rng::Rng;

/// Simulates a new owner (epoch 2) that reads the topic record of epoch 1, which is then overwritten with
/// `other`. Returns the epoch that the owner commits, or `None` if it gives up.
fn first_commit_over(other: Topic) -> Option<u64> {
    let plan = Plan { windows: Vec::new(), ..Plan::new(&mut Rng::seeded(1)) };
    let sim = Sim::new(1, plan.clone(), false);
    let outcome = Rc::new(Cell::new(None));
    let told = outcome.clone();
    sim.start(0, move |cx| async move {
        let put = async |key: &str, value: Bytes| {
            let txn = Txn { compares: Vec::new(), ops: vec![Op::put(key, value)] };
            assert!(matches!(cx.meta(MetaOp::Txn(txn)).await, Ok(MetaReply::Txn(TxnOutcome::Committed(_)))));
            get_patiently(&cx, key).await.expect("just written").mod_revision
        };
        let me = Bytes::from_static(b"me");
        put(OWNER, me.clone()).await;
        let topic = Topic { epoch: 1, op_id: 11, ..Topic::default() };
        let revision = put(TOPIC, topic.encode()).await;
        put(TOPIC, other.encode()).await;
        let guard = Compare::ValueIs(OWNER.into(), me);
        let mut owner = Owner { topic, revision, ..Owner::new(&cx, 2, guard, no_bookies(&cx)) };
        let next = owner.topic.clone();
        let done = owner.commit(next, Vec::new(), Vec::new()).await;
        told.set(Some(done.map(|()| owner.topic.epoch)));
    });
    while outcome.get().is_none() && sim.step(10 * SECOND) {}
    let outcome = outcome.get().expect("the commit ends");
    assert_eq!(sim.w.borrow().check.broken, None);
    sim.clear();
    outcome
}

/// Repair rewrites the topic record with the previous owner's epoch. A new owner must not mistake that for a
/// takeover (regression seed 1002305).
#[test]
fn first_commit_is_retried_after_a_concurrent_repair() {
    assert_eq!(first_commit_over(Topic { epoch: 1, op_id: 12, ..Topic::default() }), Some(2));
}

#[test]
fn first_commit_is_abandoned_after_a_takeover() {
    assert_eq!(first_commit_over(Topic { epoch: 3, op_id: 12, ..Topic::default() }), None);
}
