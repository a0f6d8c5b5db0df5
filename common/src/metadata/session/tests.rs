//! Tests of a session on the in-memory store: renewal, loss and recovery of its lease.

use super::*;
use crate::clock::{ManualClock, SystemClock};
use crate::metadata::memory::MemoryStore;

const SECOND: Duration = Duration::from_secs(1);

fn settings(ttl: Duration) -> Settings {
    Settings { ttl, keys: vec![("live/r/me".into(), "here".into())] }
}

#[tokio::test]
async fn a_renewed_lease_outlives_its_ttl() {
    let clock = SystemClock::shared();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let tasks = TaskGroup::new();
    let ttl = Duration::from_millis(200);
    let session = Session::start(store.clone(), clock, settings(ttl), &tasks).await.unwrap();
    tokio::time::sleep(ttl * 5).await;
    assert_eq!(session.lease_status(), LeaseStatus::Held);
    assert!(store.get("live/r/me").await.unwrap().is_some());
    session.end().await;
    assert_eq!(store.get("live/r/me").await.unwrap(), None, "ending a session deletes its keys");
    assert_eq!((session.lease_status(), session.held()), (LeaseStatus::Lost, None));
    tasks.stop();
}

#[tokio::test]
async fn a_lost_lease_is_reported_and_a_new_generation_begins() {
    // Renewal uses real timers but expiry uses the manual clock, so advancing it expires the lease.
    let clock = Arc::new(ManualClock::default());
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let tasks = TaskGroup::new();
    let session = Session::start(store.clone(), clock.clone(), settings(SECOND), &tasks).await.unwrap();
    let (_, first) = session.held().unwrap();
    let mut generations = session.generations();
    generations.mark_unchanged();
    clock.advance(SECOND * 2);
    generations.wait_for(|generation| *generation == 0).await.unwrap();
    generations.wait_for(|generation| *generation > first).await.unwrap();
    assert!(session.held().is_some_and(|(_, generation)| generation > first));
    assert!(store.get("live/r/me").await.unwrap().is_some(), "the keys come back with it");
    tasks.stop();
}

#[tokio::test]
async fn a_suspended_session_takes_no_lease_until_it_is_resumed() {
    let clock = Arc::new(ManualClock::default());
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let session = Session::start(store.clone(), clock, settings(SECOND), &tasks).await.unwrap();
    session.suspend().await;
    session.shared.renew(None, Mono::ZERO).await.unwrap();
    assert_eq!((session.held(), store.get("live/r/me").await.unwrap()), (None, None));
    session.resume();
    session.generations().wait_for(|generation| *generation == 2).await.unwrap();
    assert!(store.get("live/r/me").await.unwrap().is_some());
    tasks.stop();
}

/// Keeps each transaction, and reports its outcome as unknown.
struct Delaying {
    store: Arc<MemoryStore>,
    kept: Mutex<Vec<Txn>>,
}

impl MetadataStore for Delaying {
    crate::delegate_store!(store: get list watch leases pace);

    fn txn(&self, txn: Txn) -> crate::metadata::MetaFuture<'_, TxnOutcome> {
        self.kept.lock().push(txn);
        Box::pin(async { Err(MetaError::Unknown("timed out".into())) })
    }
}

#[tokio::test]
async fn a_late_write_of_an_earlier_attempt_does_not_take_the_keys() {
    let clock = Arc::new(ManualClock::default());
    let tasks = TaskGroup::new();
    let store = Arc::new(MemoryStore::new(clock.clone()));
    let delaying = Arc::new(Delaying { store: store.clone(), kept: Mutex::default() });
    Session::start(delaying.clone(), clock.clone(), settings(SECOND), &tasks).await.unwrap_err();
    Session::start(store.clone(), clock.clone(), settings(SECOND * 60), &tasks).await.unwrap();
    let late = delaying.kept.lock().remove(0);
    store.txn(late).await.unwrap();
    clock.advance(SECOND * 2);
    assert!(store.get("live/r/me").await.unwrap().is_some(), "the key has expired with the abandoned lease");
    tasks.stop();
}
