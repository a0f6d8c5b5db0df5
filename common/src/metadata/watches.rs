//! Delivers watch events over bounded channels, without ever blocking the store.
//!
//! The store serialises access, so events are sent in revision order. A receiver that missed events gets
//! [`WatchEvent::Resync`] instead, for which the last free slot of the channel is reserved. While the channel
//! is full, further events are dropped: the listing that follows the `Resync` includes their effects.

use super::{WatchEvent, WatchStream};
use tokio::sync::mpsc;

/// The most events that can wait for the receiver of one watch.
const WATCH_QUEUE: usize = 1024;

/// The sending side of a watch.
#[derive(Debug)]
pub(super) struct Watch {
    prefix: String,
    events: mpsc::Sender<WatchEvent>,
}

/// All watches of one store.
#[derive(Debug, Default)]
pub(super) struct Watches(Vec<Watch>);

fn key_of(event: &WatchEvent) -> Option<&str> {
    match event {
        WatchEvent::Put(record) => Some(&record.key),
        WatchEvent::Deleted(key, _) => Some(key),
        WatchEvent::Resync => None,
    }
}

impl Watch {
    pub(super) fn new(prefix: &str) -> (Self, WatchStream) {
        let (events, stream) = mpsc::channel(WATCH_QUEUE);
        (Self { prefix: prefix.to_owned(), events }, stream)
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Resolves when the receiver is dropped.
    pub(super) async fn closed(&self) {
        self.events.closed().await;
    }

    /// Sends the committed changes that match the prefix. Returns false if the receiver was dropped.
    pub(super) fn notify(&self, changes: &[WatchEvent]) -> bool {
        let mut open = true;
        for event in changes {
            if !key_of(event).is_none_or(|key| key.starts_with(&self.prefix)) {
                continue;
            }
            // Only this watch sends on the channel, so a slot that is free now stays free until it is used
            // below.
            let event = match self.events.capacity() {
                0 => break,
                1 => WatchEvent::Resync,
                _ => event.clone(),
            };
            open &= self.events.try_send(event).is_ok();
        }
        open
    }
}

impl Watches {
    pub(super) fn add(&mut self, prefix: &str) -> WatchStream {
        self.0.retain(|watch| !watch.events.is_closed());
        let (watch, stream) = Watch::new(prefix);
        self.0.push(watch);
        stream
    }

    /// Sends one transaction's changes to all watches.
    pub(super) fn notify(&mut self, changes: &[WatchEvent]) {
        let mut some_closed = false;
        for watch in &self.0 {
            some_closed |= !watch.notify(changes);
        }
        if some_closed {
            self.0.retain(|watch| !watch.events.is_closed());
        }
    }
}
