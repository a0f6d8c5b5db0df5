//! A protocol for tests. A message is `arrival ttl priority body`, and commas separate the messages of a batch.

use crate::{Attributes, DeadLetter, DeathReason, Protocol, QueueError, QueueSpec, Settings};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_bookie_client::entry::Kind;
use parking_lot::Mutex;
use std::collections::BTreeSet;

pub(super) fn encode(arrival_ms: u64, ttl_ms: Option<u64>, priority: u8, body: &str) -> Bytes {
    format!("{arrival_ms} {} {priority} {body}", ttl_ms.map_or("-".to_owned(), |it| it.to_string())).into()
}

fn field(message: &[u8], nth: usize) -> &str {
    str::from_utf8(message).unwrap().splitn(4, ' ').nth(nth).unwrap()
}

pub(super) fn body(message: &[u8]) -> String {
    field(message, 3).to_owned()
}

/// Shared by all brokers.
#[derive(Default)]
pub(super) struct TextProtocol {
    pub(super) deleted: Mutex<BTreeSet<u64>>,
    pub(super) dead_letters: Mutex<Vec<(String, DeathReason)>>,
    /// Dead-lettering waits while a test holds this lock.
    pub(super) dead_letter_gate: tokio::sync::Mutex<()>,
    /// The number of attempts at dead-lettering that will fail.
    pub(super) dead_letter_failures: Mutex<u32>,
}

impl Protocol for TextProtocol {
    fn kind(&self) -> Kind {
        Kind::Amqp
    }

    fn split(&self, entry: &Bytes, visit: &mut dyn FnMut(u32, Bytes)) -> Option<()> {
        let messages = (0..).zip(str::from_utf8(entry).ok()?.split(','));
        messages.for_each(|(nth, it)| visit(nth, entry.slice_ref(it.as_bytes())));
        Some(())
    }

    fn attributes(&self, message: &[u8]) -> Attributes {
        Attributes {
            arrival_ms: field(message, 0).parse().unwrap(),
            ttl_ms: field(message, 1).parse().ok(),
            priority: field(message, 2).parse().unwrap(),
            size: field(message, 3).len() as u32,
        }
    }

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

    fn deleted<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, ()> {
        Box::pin(async { self.deleted.lock().extend([queue.id]) })
    }
}
