//! A faulty route to the metadata store: calls are delayed, and can fail before or after they take effect.

use crate::shared::remote_store::{Call, Route};
use futures::FutureExt;
use geminga_common::metadata::{MetaError, MetaFuture};
use geminga_common::rng::Rng;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The current metadata faults, shared by all hosts.
#[derive(Default, Debug)]
pub(crate) struct Trouble {
    /// Calls per 1000 that get no response, whether or not they took effect.
    pub(crate) unknown: AtomicU64,
    /// The metadata store is unreachable.
    pub(crate) down: std::sync::atomic::AtomicBool,
}

#[derive(Clone)]
pub(crate) struct Flaky {
    pub(crate) trouble: Arc<Trouble>,
    pub(crate) rng: Arc<Mutex<Rng>>,
}

enum Fate {
    Good,
    Before,
    After,
}

impl Flaky {
    async fn pause(&self) {
        let micros = 200 + self.rng.lock().below(4000);
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }

    /// Delays a request and decides whether it fails.
    async fn arrive(&self) -> Result<Fate, MetaError> {
        self.pause().await;
        if self.trouble.down.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(500)).await;
            return Err(MetaError::Unavailable("cut off".into()));
        }
        let mut rng = self.rng.lock();
        if rng.below(1000) >= self.trouble.unknown.load(Ordering::Relaxed) {
            return Ok(Fate::Good);
        }
        Ok(if rng.below(2) == 0 { Fate::Before } else { Fate::After })
    }

    async fn plainly<T>(&self, answer: Result<T, MetaError>) -> Result<T, MetaError> {
        match self.arrive().await? {
            Fate::Good => {}
            Fate::Before | Fate::After => return Err(MetaError::Unavailable("no answer".into())),
        }
        self.pause().await;
        answer
    }
}

impl Route for Flaky {
    fn carry<T: Send + 'static>(&self, is_txn: bool, call: Call<T>) -> MetaFuture<'_, T> {
        if !is_txn {
            return self.plainly(call()).boxed();
        }
        async move {
            let fate = self.arrive().await?;
            if matches!(fate, Fate::Before) {
                return Err(MetaError::Unknown("no answer".into()));
            }
            let outcome = call();
            self.pause().await;
            if matches!(fate, Fate::After) { Err(MetaError::Unknown("no answer".into())) } else { outcome }
        }
        .boxed()
    }
}
