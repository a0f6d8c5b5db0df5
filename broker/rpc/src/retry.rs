//! Repeats work while its owner moves or is unreachable.

use geminga_common::retry::Backoff;
use std::time::Duration;

pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(300));

/// Repeats `attempt` with a backoff while `is_retried` accepts its error.
pub async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    mut is_retried: impl FnMut(&E) -> bool,
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    let mut retries = BACKOFF.start();
    loop {
        match Box::pin(attempt()).await {
            Err(error) if is_retried(&error) => {}
            result => return result,
        }
        tokio::time::sleep(retries.next_delay()).await;
    }
}
