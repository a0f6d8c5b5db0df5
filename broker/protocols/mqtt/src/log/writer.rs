//! This broker's appends to one partition. They are pipelined, and after any failure all unanswered ones are sent
//! again in order. Each carries a [`Once`], by which the owner drops the repeats.
//!
//! An append is abandoned when its session shard leaves this broker. The client repeats it through the next owner,
//! and a late original could replace the retained message that the client has published since.

use super::owner::Intake;
use super::route::{Link, Route};
use super::types::{LogError, Outcome};
use super::wire::{self, Append, Opening};
use crate::format::{EntryBuilder, Once};
use bytes::Bytes;
use geminga_broker_core::state_table::Shard;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

/// The most bytes of unanswered appends. A larger message is sent alone.
const WINDOW_BYTES: usize = 4 << 20;
/// Each append counts as at least this, so that no more are in doubt than the owner remembers.
const APPEND_BYTES_MIN: usize = WINDOW_BYTES / super::owner::SEQUENCES_MAX;
/// A writer without appends closes its producer after this time, or after a shorter idle time.
const IDLE_MAX: Duration = Duration::from_secs(30);

struct Pending {
    shard: Arc<Shard>,
    entry: Bytes,
    /// `None` once it is answered.
    reply: Option<oneshot::Sender<Outcome>>,
    _room: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Window {
    appends: VecDeque<Pending>,
    /// The number of the first of `appends`.
    first: u64,
    has_task: bool,
}

impl Window {
    fn unsent(&mut self, next: &mut u64) -> Vec<Append> {
        let from = std::mem::replace(next, self.first + self.appends.len() as u64).max(self.first);
        let (mut unsent, mut live) = (Vec::new(), None);
        for (number, pending) in (from..).zip(self.appends.range_mut((from - self.first) as usize..)) {
            let Pending { shard, entry, reply, .. } = pending;
            // The check takes a lock, so consecutive appends of a shard share one.
            if live == Some(Arc::as_ptr(shard)) || shard.is_live() {
                live = Some(Arc::as_ptr(shard));
                let shard = (shard.id().index, shard.epoch());
                unsent.extend(reply.is_some().then(|| Append { number, shard, entry: entry.clone() }));
            } else if let Some(reply) = reply.take() {
                drop(reply.send(Err(LogError::Unavailable)));
            }
        }
        self.remove_answered();
        unsent
    }

    fn remove_answered(&mut self) {
        while self.appends.pop_front_if(|append| append.reply.is_none()).is_some() {
            self.first += 1;
        }
    }
}

pub(super) struct Writer {
    route: Arc<Route>,
    producer: u64,
    room: Arc<Semaphore>,
    window: Mutex<Window>,
    filled: Notify,
}

/// An entry for which a writer has room.
pub(super) struct Reserved {
    writer: Arc<Writer>,
    entry: EntryBuilder,
    room: OwnedSemaphorePermit,
}

impl Reserved {
    pub(super) fn append(self, shard: &Arc<Shard>, once: Option<Once>) -> oneshot::Receiver<Outcome> {
        let (Self { writer, entry, room }, (reply, outcome)) = (self, oneshot::channel());
        let mut window = writer.window.lock();
        let sequence = window.first + window.appends.len() as u64;
        let once = once.unwrap_or(Once { producer: writer.producer, sequence, settled: window.first });
        window.appends.push_back(Pending {
            shard: shard.clone(),
            entry: entry.seal(Some(once)),
            reply: Some(reply),
            _room: room,
        });
        let has_task = std::mem::replace(&mut window.has_task, true);
        drop(window);
        if has_task {
            writer.filled.notify_one();
        } else {
            writer.route.core.tasks().spawn("MQTT log writer", OnFailure::Log, writer.clone().run());
        }
        outcome
    }
}

impl Writer {
    pub(super) fn new(route: Arc<Route>) -> Arc<Self> {
        let (producer, room) = (Rng::from_system().next_u64(), Arc::new(Semaphore::new(WINDOW_BYTES)));
        Arc::new(Self { route, producer, room, window: Mutex::default(), filled: Notify::new() })
    }

    pub(super) fn has_appends(&self) -> bool {
        !self.window.lock().appends.is_empty()
    }

    /// Waits for room in the window. Callers are served in order.
    pub(super) async fn reserve(self: Arc<Self>, entry: EntryBuilder) -> Result<Reserved, LogError> {
        let bytes = entry.size().clamp(APPEND_BYTES_MIN, WINDOW_BYTES) as u32;
        let room = self.room.clone().acquire_many_owned(bytes).await.map_err(|_| LogError::Unavailable)?;
        Ok(Reserved { writer: self, entry, room })
    }

    async fn run(self: Arc<Self>) {
        let Err(error) = self.route.retry(|| self.send_until_idle()).await else { return };
        let mut window = self.window.lock();
        (window.first, window.has_task) = (window.first + window.appends.len() as u64, false);
        for reply in window.appends.drain(..).filter_map(|append| append.reply) {
            drop(reply.send(Err(error.clone())));
        }
    }

    async fn send_until_idle(self: &Arc<Self>) -> Outcome {
        if self.stop_if_idle() {
            return Ok(());
        }
        match self.route.connect(Opening::Appends).await? {
            Some(link) => self.send_remote(link).await,
            None => self.send_local().await,
        }
    }

    async fn send_local(self: &Arc<Self>) -> Outcome {
        let (this, mut next) = (self.clone(), 0);
        let answer = move |number, outcome| this.complete(number, outcome);
        let (mut intake, failed) = Intake::new(self.route.local.clone(), self.route.id.clone(), answer);
        let send = async {
            while let Some(entries) = self.unsent(&mut next).await {
                for append in entries {
                    intake.append(append).await;
                }
            }
        };
        tokio::select! {
            () = send => Ok(()),
            () = failed.cancelled() => Err(LogError::Unavailable),
        }
    }

    async fn send_remote(&self, (sender, mut reader): Link) -> Outcome {
        let mut next = 0;
        let send = async {
            while let Some(entries) = self.unsent(&mut next).await {
                for append in entries {
                    sender.send_with(|out| append.put(out));
                }
            }
        };
        let receive = async {
            while let Some((number, outcome)) = reader.next().await.and_then(wire::parse_outcome) {
                self.complete(number, outcome);
            }
        };
        tokio::select! {
            () = send => Ok(()),
            () = receive => Err(LogError::Unavailable),
        }
    }

    /// Waits for unanswered appends from the number `next` on, and advances it. After `None` the task must end.
    async fn unsent(&self, next: &mut u64) -> Option<Vec<Append>> {
        loop {
            let entries = self.window.lock().unsent(next);
            if !entries.is_empty() {
                return Some(entries);
            }
            let wait = IDLE_MAX.min(self.route.core.config().idle_timeout());
            if tokio::time::timeout(wait, self.filled.notified()).await.is_err() && self.stop_if_idle() {
                return None;
            }
        }
    }

    fn stop_if_idle(&self) -> bool {
        let mut window = self.window.lock();
        window.has_task = !window.appends.is_empty();
        window.appends.shrink_to_fit();
        !window.has_task
    }

    fn complete(&self, number: u64, outcome: Outcome) {
        let mut window = self.window.lock();
        let append = number.checked_sub(window.first).and_then(|nth| window.appends.get_mut(nth as usize));
        if let Some(reply) = append.and_then(|append| append.reply.take()) {
            drop(reply.send(outcome));
        }
        window.remove_answered();
    }
}
