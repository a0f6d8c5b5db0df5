//! A queue with one receiver, whose senders never wait. Credits and publish windows bound its length.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Either end of the queue.
pub struct Mailbox<T>(Arc<Mutex<(VecDeque<T>, Option<Waker>)>>);

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Mailbox<T> {
    /// Appends an item.
    pub fn put(&self, item: T) {
        let mut state = self.0.lock();
        state.0.push_back(item);
        let waker = state.1.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Returns items to the front. Only the receiver may call this.
    pub fn put_back(&self, mut items: VecDeque<T>) {
        let queued = &mut self.0.lock().0;
        items.append(queued);
        *queued = items;
    }

    /// Takes all items, if there are any.
    pub fn poll_all(&self, task: &Context<'_>) -> Poll<VecDeque<T>> {
        let mut state = self.0.lock();
        if state.0.is_empty() {
            state.1 = Some(task.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(&mut state.0))
    }

    /// Waits for at least one item. Cancel-safe.
    pub async fn take_all(&self) -> VecDeque<T> {
        tokio::task::consume_budget().await;
        std::future::poll_fn(|task| self.poll_all(task)).await
    }
}
