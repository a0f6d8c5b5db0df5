//! Runs futures concurrently, and returns their results in order.
//!
//! The combinators of `futures` generate thousands of lines of code for each type of future. These functions
//! erase the types, so that all callers share one copy.

use crate::response::RestResult;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

type Output = Box<dyn Any + Send>;
type Job<'a> = BoxFuture<'a, RestResult<Output>>;
type NextJob<'a> = Box<dyn FnMut() -> Option<Job<'a>> + Send + 'a>;

/// Runs up to `limit` futures at a time. After a failure it starts no further one, waits for those in progress,
/// and returns the first error.
pub(crate) fn try_buffered<'a, T: Send + 'static>(
    limit: usize,
    futures: impl IntoIterator<Item: Future<Output = RestResult<T>> + Send + 'a, IntoIter: Send + 'a>,
) -> BoxFuture<'a, RestResult<Vec<T>>> {
    let mut futures = futures.into_iter();
    restore(run(limit, Box::new(move || Some(erase(Box::pin(futures.next()?))))))
}

/// Runs all futures at once.
pub(crate) fn join_all<'a, T: Send + 'static>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a, IntoIter: Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let all = try_buffered(usize::MAX, futures.into_iter().map(|future| async { Ok(future.await) }));
    Box::pin(async { all.await.expect("every future returns Ok") })
}

fn erase<T: Send + 'static>(future: BoxFuture<'_, RestResult<T>>) -> Job<'_> {
    Box::pin(async { Ok(Box::new(future.await?) as Output) })
}

fn restore<T: Send + 'static>(
    outputs: BoxFuture<'_, Vec<RestResult<Output>>>,
) -> BoxFuture<'_, RestResult<Vec<T>>> {
    Box::pin(async {
        let mut results = Vec::new();
        for output in outputs.await {
            results.push(*output?.downcast().expect("`erase` boxed this type"));
        }
        Ok(results)
    })
}

fn run(limit: usize, mut next: NextJob<'_>) -> BoxFuture<'_, Vec<RestResult<Output>>> {
    let has_failed = Arc::new(AtomicBool::new(false));
    let jobs = std::iter::from_fn(move || {
        if has_failed.load(Relaxed) {
            return None;
        }
        let has_failed = has_failed.clone();
        Some(next()?.inspect(move |result| _ = has_failed.fetch_or(result.is_err(), Relaxed)))
    });
    futures::stream::iter(jobs).buffered(limit).collect().boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::RestError;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn results_keep_their_order_and_a_failure_lets_only_started_futures_finish() {
        let finished = &Mutex::new(Vec::new());
        let job = |index: u32| async move {
            if index == 0 {
                tokio::task::yield_now().await;
            }
            finished.lock().push(index);
            if index == 2 { Err(RestError::unknown_path()) } else { Ok(index) }
        };
        assert_eq!(try_buffered(3, (0..9).map(job)).await, Err(RestError::unknown_path()));
        assert_eq!(*finished.lock(), [1, 2, 0]);
        assert_eq!(join_all((0..2).map(job)).await, [Ok(0), Ok(1)]);
    }
}
