//! Admits declarations within the tenant's quota for metadata, without depending on the metadata store.
//!
//! The coordinator renews no lease while it waits. So a slow check goes on in the background, and the last verdict holds until
//! it ends.

use futures::future::BoxFuture;
use geminga_broker_catalog::{Admission, NamespaceError, TenantLimit};
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, timeout_at};

/// How long one step of the coordinator waits for all its checks. It is far below a lease.
const WAIT_MAX: Duration = Duration::from_millis(500);

type Outcome = Result<Admission, NamespaceError>;

#[derive(Default)]
pub(super) struct QuotaCheck {
    /// The room of the declarations that are not yet stored.
    admitted: Vec<Admission>,
    deadline: Option<Instant>,
    slow_check: Option<oneshot::Receiver<Outcome>>,
    /// The last verdict, if it was a refusal.
    refusal: Option<TenantLimit>,
}

impl QuotaCheck {
    pub(super) async fn admit(
        &mut self,
        tasks: &TaskGroup,
        mut check: BoxFuture<'static, Outcome>,
    ) -> Result<(), TenantLimit> {
        match self.slow_check.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return self.verdict(),
            Some(Ok(outcome)) => self.record(outcome),
            Some(Err(TryRecvError::Closed)) | None => {}
        }
        self.slow_check = None;
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
        if let Ok(outcome) = timeout_at(deadline, &mut check).await {
            self.record(outcome);
        } else {
            let (sender, receiver) = oneshot::channel();
            self.slow_check = Some(receiver);
            tasks.spawn("amqp quota check", OnFailure::Log, async move {
                let _unless_unloaded = sender.send(check.await);
            });
        }
        self.verdict()
    }

    /// Call it when the admitted declarations are stored.
    pub(super) fn end_step(&mut self) {
        self.admitted.clear();
        self.deadline = None;
    }

    fn record(&mut self, outcome: Outcome) {
        self.refusal = None;
        match outcome {
            Ok(room) => self.admitted.push(room),
            Err(NamespaceError::TenantLimit(limit)) => self.refusal = Some(limit),
            Err(error) => tracing::debug!(%error, "cannot check the quota for metadata"),
        }
    }

    fn verdict(&self) -> Result<(), TenantLimit> {
        self.refusal.clone().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::names::TenantName;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_slow_check_holds_up_one_step_briefly_and_its_verdict_counts_later() {
        let limit = TenantLimit::Metadata(TenantName::parse("full").unwrap(), 1);
        let slow_refusal = || {
            let limit = limit.clone();
            Box::pin(async move {
                sleep(Duration::from_secs(10)).await;
                Err(NamespaceError::TenantLimit(limit))
            })
        };
        let tasks = TaskGroup::new();
        let mut quota = QuotaCheck::default();
        for verdict in [Ok(()), Err(limit.clone())] {
            let begun = Instant::now();
            for _ in 0..20 {
                assert_eq!(quota.admit(&tasks, slow_refusal()).await, verdict);
                quota.end_step();
            }
            assert_eq!(begun.elapsed(), WAIT_MAX);
            sleep(Duration::from_secs(10)).await;
        }
    }
}
