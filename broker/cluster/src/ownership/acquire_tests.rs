//! Brokers race for one bundle while responses are lost and leases expire. At most one owns the bundle at a
//! time, and epochs always rise.

use super::acquire::{Acquisition, BundleKeys, Candidate, Outcome, Step};
use super::record::{Member, Owner};
use futures::FutureExt as _;
use geminga_common::clock::ManualClock;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{LeaseId, MetaError, MetadataStore, Op, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use std::sync::Arc;
use std::time::Duration;

fn now<T>(answer: impl Future<Output = T>) -> T {
    answer.now_or_never().expect("the store in memory answers at once")
}

fn keys() -> BundleKeys {
    BundleKeys { owner: "owner/b".into(), counter: "bd/b".into(), namespace: "ns/n".into() }
}

fn member(n: u64) -> Member {
    Member { id: format!("broker-{n}:1"), pulsar_url: String::new(), http_url: String::new() }
}

struct Player {
    broker: u64,
    lease: LeaseId,
    acquisition: Acquisition,
    /// A transaction that was sent but has not reached the store yet.
    late: Option<Txn>,
}

struct World {
    store: MemoryStore,
    rng: Rng,
    next: u64,
    epochs: Vec<OwnerEpoch>,
}

impl World {
    fn grant(&self) -> LeaseId {
        now(self.store.lease_grant(Duration::from_secs(1000))).unwrap()
    }

    fn player(&mut self, broker: u64) -> Player {
        let lease = self.grant();
        let acquisition = self.begin(broker, lease);
        Player { broker, lease, acquisition, late: None }
    }

    fn begin(&mut self, broker: u64, lease: LeaseId) -> Acquisition {
        self.next += 1;
        // Some attempts are hand-overs, whose offer may be outdated by the time of the commit.
        let predecessor = self.stored().map(|owner| owner.acquisition_id).filter(|_| self.next % 4 == 3);
        let candidate = Candidate {
            member: member(broker),
            process: broker + 100,
            lease,
            acquisition_id: self.next,
            predecessor,
        };
        Acquisition::new(keys(), candidate)
    }

    fn stored(&self) -> Option<Owner> {
        now(self.store.get("owner/b")).unwrap().map(|r| Owner::decode(&r.value).unwrap())
    }

    /// Runs a transaction and records the epoch of each successful acquisition, in order.
    fn run(&mut self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        let outcome = now(self.store.txn(txn));
        if let Ok(TxnOutcome::Committed(_)) = outcome {
            self.epochs.push(self.stored().unwrap().epoch);
        }
        outcome
    }

    fn step(&mut self, p: &mut Player) {
        match p.acquisition.step() {
            Step::ReadOwner => p.acquisition.on_owner_read(now(self.store.get("owner/b"))),
            Step::ReadCounter => p.acquisition.on_counter_read(now(self.store.get("bd/b"))),
            Step::ReadNamespace => {
                p.acquisition
                    .on_namespace_read(Ok(now(self.store.get("ns/n")).unwrap().map(|r| (r.mod_revision, 0))));
            }
            Step::Commit(txn) => {
                let answer = match self.rng.below(4) {
                    0 => {
                        let _lost = self.run(txn);
                        Err(MetaError::Unknown("answer lost".into()))
                    }
                    1 => {
                        p.late = Some(txn);
                        Err(MetaError::Unknown("request on its way".into()))
                    }
                    _ => self.run(txn),
                };
                p.acquisition.on_commit(answer);
            }
            Step::Done(Outcome::Local(owner)) => {
                if let Some(stored) = self.stored()
                    && stored.acquisition_id == owner.acquisition_id
                {
                    assert_eq!(stored, owner, "the value to compare is the one that is stored");
                }
                p.acquisition = self.begin(p.broker, p.lease);
            }
            Step::Done(Outcome::LeaseGone) => {
                p.lease = self.grant();
                p.acquisition = self.begin(p.broker, p.lease);
            }
            Step::Done(_) => p.acquisition = self.begin(p.broker, p.lease),
        }
    }
}

#[test]
fn races_lost_responses_and_expired_leases_leave_one_owner_with_rising_epochs() {
    let mut acquired = 0;
    for seed in 0..3000 {
        let store = MemoryStore::new(Arc::new(ManualClock::default()));
        let mut w = World { store, rng: Rng::seeded(seed), next: 0, epochs: Vec::new() };
        now(w.store.txn(Txn { compares: vec![], ops: vec![Op::put("ns/n", "")] })).unwrap();
        let mut players: Vec<Player> = (0..3).map(|broker| w.player(broker)).collect();
        for _ in 0..120 {
            let n = w.rng.below(3) as usize;
            let p = &mut players[n];
            match w.rng.below(12) {
                0 => drop(now(w.store.lease_revoke(p.lease))),
                1 => {
                    if let Some(txn) = p.late.take() {
                        drop(w.run(txn));
                    }
                }
                _ => w.step(p),
            }
        }
        assert!(w.epochs.windows(2).all(|pair| pair[0] < pair[1]), "seed {seed}: {:?}", w.epochs);
        acquired += w.epochs.len();
    }
    assert!(acquired > 5_000, "only {acquired} acquisitions: too many faults for a meaningful test");
}

#[test]
fn a_broker_overwrites_its_own_stale_owner_key_but_not_another_brokers() {
    let store = MemoryStore::new(Arc::new(ManualClock::default()));
    let mut w = World { store, rng: Rng::seeded(1), next: 0, epochs: Vec::new() };
    let former = Owner { epoch: OwnerEpoch(4), process: 1, acquisition_id: 1, member: member(0) };
    let lease = w.grant();
    let put = Op::Put { key: "owner/b".into(), value: former.encode(), lease: Some(lease) };
    let counter = Op::put("bd/b", super::record::encode_epoch(OwnerEpoch(4)));
    now(w.store.txn(Txn { compares: vec![], ops: vec![put, counter] })).unwrap();
    let mut other = w.player(1);
    w.step(&mut other);
    assert_eq!(other.acquisition.step(), Step::Done(Outcome::Remote(former)));
    let mut same = w.player(0);
    same.acquisition.on_owner_read(now(w.store.get("owner/b")));
    same.acquisition.on_counter_read(now(w.store.get("bd/b")));
    let Step::Commit(txn) = same.acquisition.step() else { panic!() };
    same.acquisition.on_commit(w.run(txn));
    let Step::Done(Outcome::Local(owner)) = same.acquisition.step() else { panic!() };
    assert_eq!((owner.epoch, w.stored()), (OwnerEpoch(5), Some(owner.clone())));
}
