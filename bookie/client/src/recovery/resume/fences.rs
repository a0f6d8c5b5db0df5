//! Combines the fences that concurrent attempts send to one bookie.

use crate::rpc::{BookieRef, BookieRpc, ControlError, FENCES_MAX, LedgerEnd};
use geminga_common::batching::{Answer, Batch, Batcher};
use geminga_common::ids::{LedgerId, Term};
use geminga_common::tasks::TaskGroup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
struct FenceBatch {
    rpc: Arc<dyn BookieRpc>,
    to: BookieRef,
}

impl Batch for FenceBatch {
    type Call = (LedgerId, Term);
    type Output = LedgerEnd;
    type Error = ControlError;
    const NAME: &'static str = "fence batch";
    const CALLS_MAX: usize = FENCES_MAX;
    const MAY_WAIT: bool = true;

    fn overloaded() -> ControlError {
        ControlError::Unknown("timed out")
    }

    fn stopped() -> ControlError {
        ControlError::Unknown("shut down")
    }

    fn selector() -> impl FnMut(&Self::Call) -> bool {
        |_| true
    }

    async fn send(&self, fences: &[Self::Call]) -> Vec<Answer<Self>> {
        match self.rpc.fence_many(&self.to, fences.to_vec()).await {
            Ok(ends) => ends.into_iter().map(Some).collect(),
            Err(error) => vec![Some(Err(error)); fences.len()],
        }
    }
}

/// The queued fences of all bookies.
pub(crate) struct Fences {
    rpc: Arc<dyn BookieRpc>,
    tasks: TaskGroup,
    timeout: Duration,
    batchers: Mutex<BTreeMap<BookieRef, Arc<Batcher<FenceBatch>>>>,
}

impl Fences {
    pub(crate) fn new(rpc: Arc<dyn BookieRpc>, tasks: TaskGroup, timeout: Duration) -> Self {
        Self { rpc, tasks, timeout, batchers: Mutex::default() }
    }

    /// See [`BookieRpc::fence_many`].
    pub(super) async fn fence(
        &self,
        to: BookieRef,
        fence: (LedgerId, Term),
    ) -> Result<LedgerEnd, ControlError> {
        let batch = FenceBatch { rpc: self.rpc.clone(), to: to.clone() };
        let new = || {
            Batcher::new(batch.clone(), self.tasks.clone(), tokio::runtime::Handle::current(), self.timeout)
        };
        let batcher = self.batchers.lock().entry(to).or_insert_with(new).clone();
        let alone = |fence| async move {
            batch.send(&[fence]).await.pop().flatten().unwrap_or(Err(ControlError::Unknown("no answer")))
        };
        batcher.call(fence, alone).await
    }
}
