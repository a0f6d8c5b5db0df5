//! A multi-producer queue whose consumer takes all messages at once.
//!
//! It has no capacity limit, because a ledger's acknowledgement must never be refused. The senders are limited instead:
//! publishes by the broker's publish budget, requests by each connection's limit, and events by the operations that
//! the topic has started.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    filled: Notify,
}

struct Queue<T> {
    messages: Vec<T>,
    /// Set when the inbox is dropped. Later messages are dropped at once, which fails the replies in them.
    closed: bool,
}

/// The sending end of the queue. Cloning is cheap.
pub struct Mailbox<T>(Arc<Shared<T>>);

/// The receiving end of the queue.
pub struct Inbox<T>(Arc<Shared<T>>);

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Creates a queue and returns its sending and receiving ends.
#[must_use]
pub fn mailbox<T>() -> (Mailbox<T>, Inbox<T>) {
    let shared = Arc::new(Shared {
        queue: Mutex::new(Queue { messages: Vec::new(), closed: false }),
        filled: Notify::new(),
    });
    (Mailbox(shared.clone()), Inbox(shared))
}

impl<T> Mailbox<T> {
    /// Whether both mailboxes send to the same inbox.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.0.queue.lock().messages.is_empty()
    }

    /// Queues a message for the inbox, or drops it if the inbox is gone.
    pub fn put(&self, message: T) {
        let first = {
            let mut queue = self.0.queue.lock();
            if queue.closed {
                drop(queue);
                return drop(message);
            }
            queue.messages.push(message);
            queue.messages.len() == 1
        };
        if first {
            self.0.filled.notify_one();
        }
    }
}

impl<T> Inbox<T> {
    /// Waits for messages and swaps them into `batch`, which must be empty (its memory is reused).
    pub async fn take(&self, batch: &mut Vec<T>) {
        debug_assert!(batch.is_empty(), "the last batch is handled before the next is taken");
        loop {
            {
                let mut queue = self.0.queue.lock();
                if !queue.messages.is_empty() {
                    std::mem::swap(&mut queue.messages, batch);
                    return;
                }
            }
            self.0.filled.notified().await;
        }
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        let left = {
            let mut queue = self.0.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.messages)
        };
        drop(left);
    }
}
