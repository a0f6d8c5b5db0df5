//! Tests of failover in an etcd cluster of three members, of which one is frozen or killed.

use super::super::local::Admin;
use super::*;

/// The timeout of one etcd call. The tests fail if a call reaches it instead of failing over to another
/// member. A call counts as slow after an eighth of it.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

struct Three {
    members: [LocalEtcd; 3],
    leader: usize,
    tasks: TaskGroup,
}

impl Three {
    async fn start(what: &str) -> Option<Self> {
        let members = LocalEtcd::start_three(&find(what, None)?);
        for leader in (0..3).cycle() {
            if Admin::connect(&members[leader].url()).await.is_leader().await {
                return Some(Self { members, leader, tasks: TaskGroup::new() });
            }
        }
        None
    }

    /// Connects a store to the Raft followers only, so that the test knows that the etcd member in use is not
    /// the leader.
    async fn connect_to_followers(&self, call_timeout: Duration) -> EtcdStore {
        let followers = (0..3).filter(|member| *member != self.leader);
        let endpoints = followers.map(|member| self.members[member].url()).collect();
        EtcdStore::connect(Config { call_timeout, ..Config::plain(endpoints) }, &self.tasks).await.unwrap()
    }

    fn in_use(&self, store: &EtcdStore) -> usize {
        let url = &store.calls.members.member(store.calls.members.route()).url;
        self.members.iter().position(|member| member.url() == *url).unwrap()
    }
}

/// Makes store calls of every kind and checks that none ends in a timeout, whether the store's or etcd's. A
/// write may be abandoned, with an unknown outcome.
async fn keeps_working(store: &EtcdStore, lease: LeaseId, watch: &mut WatchStream) {
    let put = |n: usize| store.txn(Txn { compares: vec![], ops: vec![Op::put(format!("w/{n}"), "x")] });
    let timed_out = |why: &str| why.contains("no answer within") || why.contains("request timed out");
    for n in 0..20 {
        while let Err(error) = put(n).await {
            assert!(matches!(&error, MetaError::Unknown(why) if !timed_out(why)), "{error}");
        }
        assert!(store.get(&format!("w/{n}")).await.unwrap().is_some());
        store.lease_keep_alive(lease).await.unwrap();
    }
    let caught_up =
        async { while !matches!(next(watch).await, WatchEvent::Put(last) if last.key == "w/19") {} };
    tokio::time::timeout(CALL_TIMEOUT, caught_up)
        .await
        .expect("the watch moves before its connection times out");
}

#[tokio::test]
async fn calls_and_watches_leave_a_frozen_follower() {
    let Some(three) = Three::start("a frozen etcd follower").await else { return };
    let store = three.connect_to_followers(CALL_TIMEOUT).await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    let frozen = three.in_use(&store);
    three.members[frozen].signal("-STOP");
    keeps_working(&store, lease, &mut watch).await;
    let started_later = three.connect_to_followers(CALL_TIMEOUT).await;
    assert_ne!(three.in_use(&started_later), frozen, "a new node starts without it");
    three.tasks.stop();
}

#[tokio::test]
async fn a_write_forwarded_to_a_frozen_leader_is_abandoned_after_the_election() {
    let Some(three) = Three::start("a frozen etcd leader").await else { return };
    let store = three.connect_to_followers(CALL_TIMEOUT).await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    three.members[three.leader].signal("-STOP");
    keeps_working(&store, lease, &mut watch).await;
    three.tasks.stop();
}

#[tokio::test]
async fn calls_leave_a_killed_member_and_fail_without_a_quorum() {
    let Some(mut three) = Three::start("killed etcd members").await else { return };
    let store = three.connect_to_followers(CALL_TIMEOUT).await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    three.members[three.in_use(&store)].kill();
    keeps_working(&store, lease, &mut watch).await;

    let impatient = three.connect_to_followers(Duration::from_secs(1)).await;
    three.members[three.leader].kill();
    let read = impatient.get("w/1").await;
    assert!(matches!(&read, Err(MetaError::Unavailable(why)) if why.contains("no etcd member")), "{read:?}");
    three.members[three.leader].resume();
    let recovered = async { while impatient.get("w/1").await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(60), recovered).await.expect("calls succeed again");
    three.tasks.stop();
}
