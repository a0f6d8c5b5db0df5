//! Tests of the rules that keep enough bookies for every quorum.

use super::*;
use geminga_bookie_client::registry::record::LiveRecord;
use geminga_broker_catalog::{Persistence, Policies, TopicRecord, encode};
use geminga_common::clock::ManualClock;
use geminga_common::ids::Incarnation;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::names::TopicName;
use std::time::Duration;

fn id(n: usize) -> BookieId {
    BookieId::new(&format!("b{n}")).unwrap()
}

fn namespace() -> NamespaceName {
    TopicName::parse("t/n/a").unwrap().namespace().clone()
}

async fn apply(admin: &BookieAdmin, op: Op) {
    admin.metadata.txn(Txn { compares: vec![], ops: vec![op] }).await.unwrap();
}

/// A cluster with `count` running bookies, the default quorum 3/3/2 and the namespace `t/n`.
async fn cluster(count: usize) -> (BookieAdmin, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let keys = Arc::new(Keys::new("c"));
    let metadata = Arc::new(MemoryStore::new(clock.clone()));
    let default_quorum = QuorumSpec::new(3, 3, 2).unwrap();
    let admin = BookieAdmin { metadata, keys: keys.clone(), clock: clock.clone(), default_quorum };
    for n in 0..count {
        let incarnation = Incarnation(1);
        let address = format!("host:{n}");
        let live = LiveRecord { incarnation, address: address.clone(), process: 1 };
        let record = BookieRecord {
            incarnation,
            boot: 1,
            address,
            labels: Default::default(),
            state: NodeState::ReadWrite,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        apply(&admin, Op::put(keys.bookie(&id(n)), record.encode())).await;
        apply(&admin, Op::put(keys.live_bookie(&id(n)), live.encode())).await;
    }
    apply(&admin, Op::put(keys.namespace(&namespace()), encode(&Policies::default()))).await;
    (admin, clock)
}

fn persistence(ensemble: i32) -> Option<Persistence> {
    Some(Persistence {
        ensemble,
        write_quorum: 2,
        ack_quorum: 2,
        mark_delete_rate_max: 0.0,
        storage_class: None,
    })
}

#[track_caller]
fn assert_refused(result: Result<()>, words: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == Code::PRECONDITION_FAILED && error.to_string().contains(words), "{error}");
}

#[tokio::test]
async fn a_drain_needs_enough_writable_bookies_for_every_policy() {
    let (admin, _) = cluster(5).await;
    let mut record = TopicRecord::default();
    record.policies.persistence = persistence(5);
    let key = admin.keys.topic_settings(&TopicName::parse("t/n/a").unwrap());
    apply(&admin, Op::put(key.clone(), encode(&record))).await;
    let before = admin.view().await.unwrap();
    assert_refused(admin.drain("b0").await, "policy in t/n needs 5 bookies, but only 4");
    assert_eq!(admin.drain("b9").await, Err(BookieError::Unknown("b9".into())));
    assert_eq!(admin.view().await.unwrap(), before);

    apply(&admin, Op::delete(key)).await;
    admin.drain("host:0").await.unwrap();
    admin.drain("b0").await.unwrap();
    assert_refused(admin.check_ensemble(&namespace(), Some(5)).await, "only 4");
    apply(&admin, Op::delete(admin.keys.live_bookie(&id(4)))).await;
    assert_refused(admin.drain("b1").await, "default quorum needs 3 bookies, but only 2");
    admin.undrain("b0").await.unwrap();
    admin.drain("b1").await.unwrap();
}

#[tokio::test]
async fn a_change_that_was_checked_before_another_committed_is_not_applied() {
    let (admin, _) = cluster(4).await;
    let Attempt { view, guard } = admin.begin().await.unwrap();
    admin.drain("b0").await.unwrap();
    let txn = admin.set_state(&id(1), view.record(&id(1)).unwrap(), NodeState::Draining).await.unwrap();
    assert!(!admin.commit(guard, txn.unwrap()).await.unwrap());
    assert_eq!(admin.view().await.unwrap().draining().count(), 1);
}

#[tokio::test]
async fn a_drain_without_a_working_leader_says_so() {
    let (admin, clock) = cluster(4).await;
    admin.drain("b0").await.unwrap();
    let view = admin.view().await.unwrap();
    let problem =
        async || admin.progress(&id(0), view.record(&id(0)).unwrap()).await.unwrap().unwrap().problem;
    assert_eq!(problem().await, None);
    clock.advance(Duration::from_secs(31));
    assert!(problem().await.unwrap().contains("leader"));
}

#[tokio::test]
async fn bookie_groups_must_stay_large_enough_for_their_namespaces() {
    let (admin, _) = cluster(5).await;
    let gold = Rack { group: "gold".into(), ..Rack::default() };
    let affinity = Affinity { primary: vec!["gold".into()], secondary: vec![] };
    assert_refused(admin.set_affinity(&namespace(), Some(&affinity)).await, "no bookie is in the group gold");
    for n in 0..2 {
        admin.set_rack(&id(n), Some(&gold)).await.unwrap();
    }
    assert_refused(
        admin.set_affinity(&namespace(), Some(&affinity)).await,
        "needs 3 bookies in the bookie groups",
    );
    let policies = Policies { persistence: persistence(2), ..Policies::default() };
    apply(&admin, Op::put(admin.keys.namespace(&namespace()), encode(&policies))).await;
    admin.set_affinity(&namespace(), Some(&affinity)).await.unwrap();

    assert_refused(admin.set_rack(&id(0), None).await, "b0 cannot leave its group");
    assert_refused(admin.drain("b0").await, "groups of t/n");
    assert_refused(admin.check_ensemble(&namespace(), Some(3)).await, "only 2");
    assert_refused(admin.check_ensemble(&namespace(), None).await, "default quorum");
    admin.drain("b4").await.unwrap();
    admin.set_affinity(&namespace(), None).await.unwrap();
    admin.set_rack(&id(0), None).await.unwrap();
}
