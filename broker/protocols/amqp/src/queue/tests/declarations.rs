//! Messages for tests, and declarations that need no virtual host.

use crate::entry::Message;
use crate::queue::protocol::{DeadLetter, Protocol};
use crate::queue::types::{QueueError, QueueSpec, Settings};
use crate::wire::{Properties, Property};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_queue::DeathReason;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn encode(arrival_ms: u64, ttl_ms: Option<u64>, priority: u8, body: &str) -> Bytes {
    let ttl = ttl_ms.map(|it| it.to_string());
    let priority = [priority];
    let mut properties = Properties::default();
    properties.set(Property::Expiration, ttl.as_deref().map(str::as_bytes));
    properties.set(Property::Priority, Some(&priority));
    Message { arrival_ms, properties: &properties.encode(), body: body.as_bytes(), ..Message::default() }
        .encode()
}

pub(super) fn encode_batch(bodies: &[&str]) -> Bytes {
    let mut entry = Vec::new();
    for (nth, body) in (0..).zip(bodies) {
        Message { nth, body: body.as_bytes(), ..Message::default() }.put(&mut entry);
    }
    entry.into()
}

pub(super) fn body(message: &[u8]) -> String {
    String::from_utf8_lossy(Message::decode(message).unwrap().body).into_owned()
}

/// Shared by all brokers.
#[derive(Default)]
pub(super) struct Declarations {
    pub(super) deleted: Mutex<BTreeSet<u64>>,
    pub(super) homes: Mutex<BTreeMap<u64, u64>>,
    pub(super) dead_letters: Mutex<Vec<(String, DeathReason)>>,
    /// Dead-lettering waits while a test holds this lock.
    pub(super) dead_letter_gate: tokio::sync::Mutex<()>,
    /// The number of attempts at dead-lettering that will fail.
    pub(super) dead_letter_failures: Mutex<u32>,
}

impl Protocol for Declarations {
    fn settings<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<Settings, QueueError>> {
        Box::pin(async {
            if self.deleted.lock().contains(&queue.id) {
                Err(QueueError::Deleted)
            } else {
                Ok(queue.settings)
            }
        })
    }

    fn dead_letter<'a>(&'a self, _: &'a QueueSpec, letters: &'a mut Vec<DeadLetter>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _open = self.dead_letter_gate.lock().await;
            if let failures @ 1.. = &mut *self.dead_letter_failures.lock() {
                *failures -= 1;
                return;
            }
            self.dead_letters.lock().extend(letters.drain(..).map(|it| (body(&it.payload), it.reason)));
        })
    }

    fn home<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<u64, QueueError>> {
        Box::pin(async { Ok(self.homes.lock().get(&queue.id).copied().unwrap_or(queue.home)) })
    }

    fn move_home<'a>(
        &'a self,
        queue: &'a QueueSpec,
        _: u64,
        to: u64,
    ) -> BoxFuture<'a, Result<(), QueueError>> {
        self.homes.lock().insert(queue.id, to);
        Box::pin(async { Ok(()) })
    }

    fn deleted<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, ()> {
        Box::pin(async { self.deleted.lock().extend([queue.id]) })
    }
}
