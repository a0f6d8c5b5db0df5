//! Timeouts that wait for a slow object store. With the storage class `object`, any operation that loads a topic or
//! writes may wait for several requests in a row, or behind the backlog of a full link.

use crate::wal_calls::ask_is_slow;
use geminga_broker_rpc::{CallError, Rpc};
use geminga_broker_wal::Router;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

/// No timeout is extended beyond this.
pub const EXTENDED_MAX: Duration = Duration::from_secs(600);
/// The time in which another broker must report that its store is slow.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits operations that wait for storage. Cheap to clone.
#[derive(Clone)]
pub struct StorageTimer(pub(crate) Arc<Router>);

impl StorageTimer {
    /// Whether the store of this broker's write-ahead log is slow, but makes progress.
    #[must_use]
    pub fn is_store_slow(&self) -> bool {
        self.0.is_slow()
    }

    /// Like [`tokio::time::timeout`], but `limit` starts again while [`Self::is_store_slow`] holds.
    pub fn timeout<F: Future>(
        self,
        limit: Duration,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        self.timeout_up_to(limit, EXTENDED_MAX, work)
    }

    /// Like [`Self::timeout`], for an operation that must end after `longest`.
    pub fn timeout_up_to<F: Future>(
        self,
        limit: Duration,
        longest: Duration,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        // Boxed, because the returned future would otherwise hold it twice.
        let mut work = Box::pin(work);
        let end = Instant::now() + longest;
        async move {
            loop {
                match timeout(limit, &mut work).await {
                    Err(_) if Instant::now() + limit <= end && self.is_store_slow() => {}
                    result => return result,
                }
            }
        }
    }
}

/// Waits for a call to another broker, whose own timeout is [`EXTENDED_MAX`]. After each `limit`, that broker must report
/// that its object store is slow.
///
/// # Errors
/// The call has failed, or has timed out.
pub async fn forwarded<T>(
    rpc: &Rpc,
    address: &str,
    limit: Duration,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    let expired = async {
        sleep(limit).await;
        while Box::pin(ask_is_slow(rpc, address, QUESTION_TIMEOUT)).await == Ok(true) {
            sleep(limit).await;
        }
    };
    tokio::select! {
        biased;
        answer = call => answer,
        () = expired => Err(CallError::NoAnswer(format!("no answer within {limit:?}"))),
    }
}
