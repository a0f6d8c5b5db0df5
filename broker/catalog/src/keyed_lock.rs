//! A lock per name, for check-then-create sequences. Without it, two concurrent requests could both pass the
//! check.
//!
//! The locks are local to this broker. As in Pulsar, brokers that create topics in one namespace or tenant
//! at the same time can together exceed its topic limit.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Number of mutexes. Names that hash to the same mutex share it.
const STRIPES: usize = 64;

/// A set of mutexes selected by the hash of a name.
#[derive(Debug)]
pub(crate) struct KeyedLock([Arc<Mutex<()>>; STRIPES]);

/// Holds the lock until it is dropped.
pub(crate) type KeyedGuard = OwnedMutexGuard<()>;

impl Default for KeyedLock {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Arc::default()))
    }
}

impl KeyedLock {
    /// Waits for the lock of `name`.
    pub(crate) async fn lock(&self, name: &impl Hash) -> KeyedGuard {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
        let mutex = self.0[hash as usize % STRIPES].clone();
        mutex.lock_owned().await
    }
}
