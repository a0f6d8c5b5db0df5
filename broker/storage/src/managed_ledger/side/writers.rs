//! The side ledgers that this process is writing.

use bytes::Bytes;
use geminga_common::ids::LedgerId;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::Notify;

/// The side ledgers that this broker is writing.
#[derive(Debug)]
pub struct SideWriters {
    pub(crate) broker: String,
    pub(crate) writing: Mutex<HashSet<LedgerId>>,
    ended: Notify,
}

impl SideWriters {
    /// `broker` is this broker's id, as in its liveness key.
    #[must_use]
    pub fn new(broker: String) -> Arc<Self> {
        Arc::new(Self { broker, writing: Mutex::default(), ended: Notify::new() })
    }

    /// Waits until a writer has ended, after which its ledger may have to be deleted.
    pub async fn ended(&self) {
        self.ended.notified().await;
    }

    pub(crate) fn broker(&self) -> Bytes {
        self.broker.clone().into()
    }

    pub(crate) fn register(self: &Arc<Self>, ledger: LedgerId) -> Registration {
        self.writing.lock().insert(ledger);
        Registration(self.clone(), ledger)
    }
}

/// Marks a side ledger as being written until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration(Arc<SideWriters>, LedgerId);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.writing.lock().remove(&self.1);
        self.0.ended.notify_one();
    }
}
