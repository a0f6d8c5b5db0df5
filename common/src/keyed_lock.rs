//! A lock for each name, within this process. Waiters get it in order, and never wait for another name.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

#[derive(Debug, Default)]
struct Lock {
    mutex: Arc<Mutex<()>>,
    /// Its holder and its waiters.
    users: usize,
}

/// The locks that are in use, by the hashes of their names. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct KeyedLock(Arc<parking_lot::Mutex<HashMap<u64, Lock>>>);

/// Counts one user of a lock, also if it stops waiting.
struct User {
    locks: KeyedLock,
    hash: u64,
}

impl Drop for User {
    fn drop(&mut self) {
        let mut locks = self.locks.0.lock();
        let lock = locks.entry(self.hash).or_default();
        lock.users -= 1;
        if lock.users == 0 {
            locks.remove(&self.hash);
        }
    }
}

/// Holds the lock until it is dropped.
pub struct KeyedGuard {
    _held: OwnedMutexGuard<()>,
    _user: User,
}

impl KeyedLock {
    /// Waits for the lock of `name`.
    pub async fn lock(&self, name: &impl Hash) -> KeyedGuard {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
        let (user, mutex) = self.join(hash);
        KeyedGuard { _held: mutex.lock_owned().await, _user: user }
    }

    fn join(&self, hash: u64) -> (User, Arc<Mutex<()>>) {
        let mut locks = self.0.lock();
        let lock = locks.entry(hash).or_default();
        lock.users += 1;
        (User { locks: self.clone(), hash }, lock.mutex.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn only_the_same_name_waits_and_unused_locks_are_freed() {
        let locks = KeyedLock::default();
        let held: Vec<_> = (0..100).map(|name| locks.lock(&name).now_or_never().unwrap()).collect();
        assert!(locks.lock(&7).now_or_never().is_none());
        drop(held);
        assert!(locks.0.lock().is_empty());
    }
}
