//! Three members, of which one is frozen or killed.

use super::super::local::Admin;
use super::*;

/// Long enough that a call which waits for it fails the test. A call is slow after an eighth of it.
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

    async fn connect(&self) -> EtcdStore {
        let endpoints = self.members.iter().map(LocalEtcd::url).collect();
        let config = Config { call_timeout: CALL_TIMEOUT, ..Config::plain(endpoints) };
        EtcdStore::connect(config, &self.tasks).await.unwrap()
    }

    fn in_use(&self, store: &EtcdStore) -> usize {
        let url = &store.calls.members.member(store.calls.members.route()).url;
        self.members.iter().position(|member| member.url() == *url).unwrap()
    }

    /// A store that sends its calls to a follower.
    async fn connect_to_follower(&self) -> EtcdStore {
        loop {
            let store = self.connect().await;
            if self.in_use(&store) != self.leader {
                return store;
            }
        }
    }
}

/// Makes calls of every kind. None may wait for the call timeout, and only writes during the failover may fail.
async fn keeps_working(store: &EtcdStore, lease: LeaseId, watch: &mut WatchStream) {
    let put = |n: usize| store.txn(Txn { compares: vec![], ops: vec![Op::put(format!("w/{n}"), "x")] });
    while let Err(error) = put(0).await {
        assert!(matches!(&error, MetaError::Unknown(why) if !why.contains("no answer within")), "{error}");
    }
    for n in 1..20 {
        put(n).await.unwrap();
        assert!(store.get(&format!("w/{n}")).await.unwrap().is_some());
        store.lease_keep_alive(lease).await.unwrap();
    }
    while !matches!(next(watch).await, WatchEvent::Put(record) if record.key == "w/19") {}
}

#[tokio::test]
async fn calls_and_watches_leave_a_frozen_follower() {
    let Some(three) = Three::start("a frozen etcd follower").await else { return };
    let store = three.connect_to_follower().await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    let frozen = three.in_use(&store);
    three.members[frozen].signal("-STOP");
    keeps_working(&store, lease, &mut watch).await;
    assert_ne!(three.in_use(&three.connect().await), frozen, "a new node starts without it");
    three.tasks.stop();
}

#[tokio::test]
async fn a_write_forwarded_to_a_frozen_leader_is_abandoned_after_the_election() {
    let Some(three) = Three::start("a frozen etcd leader").await else { return };
    let store = three.connect_to_follower().await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    three.members[three.leader].signal("-STOP");
    keeps_working(&store, lease, &mut watch).await;
    three.tasks.stop();
}

#[tokio::test]
async fn calls_leave_a_killed_member_and_fail_without_a_quorum() {
    let Some(mut three) = Three::start("killed etcd members").await else { return };
    let store = three.connect_to_follower().await;
    let lease = store.lease_grant(Duration::from_secs(60)).await.unwrap();
    let mut watch = store.watch("w/").await.unwrap();
    three.members[three.in_use(&store)].kill();
    keeps_working(&store, lease, &mut watch).await;

    let endpoints = three.members.iter().map(LocalEtcd::url).collect();
    let config = Config { call_timeout: Duration::from_millis(500), ..Config::plain(endpoints) };
    let impatient = EtcdStore::connect(config, &three.tasks).await.unwrap();
    three.members[three.leader].kill();
    let read = impatient.get("w/1").await;
    assert!(matches!(&read, Err(MetaError::Unavailable(why)) if why.contains("no etcd member")), "{read:?}");
    three.members[three.leader].resume();
    let recovered = async { while impatient.get("w/1").await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(60), recovered).await.expect("calls succeed again");
    three.tasks.stop();
}
