//! A topic owner. Two owners compete: each periodically takes over while the other writes, and fences it.

use crate::client::Client;
use crate::sim::Sim;
use crate::topic::{KEY, Topic, attributes};
use geminga_bookie_client::entry::{Header, Kind};
use geminga_bookie_client::ledgers::{
    CreatePlan, Ledgers, NewEntry, RecoverError, Writer, WriterEvent, WriterEvents,
};
use geminga_common::ids::{LedgerId, MessageIndex};
use geminga_common::metadata::{Compare, MetaError, Op, Revision, Txn, TxnOutcome};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::{Instant, sleep};

struct Owner {
    sim: Arc<Sim>,
    number: usize,
    client: Client,
    rng: Rng,
    /// Number of appends by this process. It makes payloads unique.
    appended: u64,
    /// How many of the ledger client's slow-bookie detections have already been added to the run's
    /// statistics.
    verdicts: u64,
}

/// The open ledger that this owner believes it holds.
struct Session {
    topic: Topic,
    writer: Box<dyn Writer>,
    events: mpsc::Receiver<WriterEvent>,
}

pub(crate) async fn owner(sim: Arc<Sim>, number: usize) -> turmoil::Result {
    let tasks = TaskGroup::new();
    let client = Client::new(&sim, &format!("o{number}"), &tasks).await;
    let rng = sim.rng();
    let mut owner = Owner { sim, number, client, rng, appended: 0, verdicts: 0 };
    let mut patience = if number == 0 { 0 } else { 1000 + owner.rng.below(4000) };
    loop {
        sleep(Duration::from_millis(patience)).await;
        if owner.sim.ending.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        patience = 100 + owner.rng.below(400);
        if let Some(mut session) = owner.take_over().await {
            owner.write(&mut session).await;
            // Before taking the topic back, usually wait long enough for the other owner to write.
            patience = 500 + owner.rng.below(6000);
        }
    }
}

impl Owner {
    fn entry(&mut self, ledger: LedgerId) -> NewEntry {
        self.appended += 1;
        let size = self.rng.below(self.sim.plan.payload_max) + 16;
        let mut word = self.rng.next_u64() ^ self.appended << 32 ^ ledger.0;
        let mut payload = Vec::with_capacity(size as usize + 8);
        while payload.len() < size as usize {
            word = word.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(31) ^ self.number as u64;
            payload.extend_from_slice(&word.to_be_bytes());
        }
        let header = Header {
            kind: Kind::Messages,
            messages: 1,
            first_index: MessageIndex(self.appended),
            timestamp_ms: 1,
            bytes_before: 0,
        };
        NewEntry { header, payload: payload.into() }
    }

    /// Recovers the open ledger and opens a new one. Returns `None` if the attempt failed.
    async fn take_over(&mut self) -> Option<Session> {
        let (mut topic, over) = self.client.topic().await;
        let mut txn = Txn::default();
        if let Some(current) = topic.current() {
            let begun = Instant::now();
            let recovered = match self.client.ledgers.recover(current).await {
                Ok(recovered) => recovered,
                Err(error) => {
                    let number = self.number;
                    let sim = &self.sim;
                    sim.note(|| format!("o{number} does not recover {current}: {error}"));
                    if matches!(error, RecoverError::Undecided(..)) {
                        sim.check.lock().seen.undecided += 1;
                    }
                    return None;
                }
            };
            let number = self.number;
            let last = recovered.closed.last;
            let took = begun.elapsed();
            self.sim.note(|| format!("o{number} recovered {current} up to {last:?} in {took:?}"));
            let mut check = self.sim.check.lock();
            check.seen.recovered += 1;
            check.closed(current, last);
            drop(check);
            txn.compares.extend(recovered.compares);
            txn.ops.extend(recovered.ops);
            topic.closed.push(recovered.closed);
        }
        self.open(topic, over, txn).await
    }

    /// Adds a new ledger to `txn`, commits it, and opens the writer.
    async fn open(&mut self, mut topic: Topic, over: Option<Revision>, mut txn: Txn) -> Option<Session> {
        let above = topic.closed.last().map(|closed| closed.id);
        let id = self.client.ledgers.allocate_id(above).await.ok()?;
        let epoch = topic.epoch + 1;
        let ordinal = topic.closed.len() as u64;
        let plan = self.client.ledgers.plan_create(id, attributes(epoch, ordinal)).ok()?;
        topic.epoch = epoch;
        topic.current = id.0;
        txn.compares.push(match over {
            Some(over) => Compare::ModRevision(KEY.into(), over),
            None => Compare::Absent(KEY.into()),
        });
        txn.compares.extend(plan.compares.clone());
        txn.ops.extend(plan.ops.clone());
        txn.ops.push(Op::put(KEY, topic.encode()));
        let revision = match self.client.meta.txn(txn).await {
            Ok(TxnOutcome::Committed(revision)) => revision,
            Ok(TxnOutcome::CompareFailed) => return None,
            Err(MetaError::Unknown(_)) => {
                // The commit may have been applied. Read the record to find out.
                self.sim.check.lock().seen.unknown += 1;
                let (now, _) = self.client.topic().await;
                if (now.epoch, now.current) != (topic.epoch, topic.current) {
                    return None;
                }
                self.client.record(id).await?
            }
            Err(_) => return None,
        };
        Some(self.session(topic, revision, plan))
    }

    fn session(&self, topic: Topic, revision: Revision, plan: CreatePlan) -> Session {
        let number = self.number;
        let id = plan.id;
        let fragment = plan.fragment.clone();
        self.sim.note(|| format!("o{number} opens {id} over {:?}", fragment.ensemble));
        let (tell, events) = mpsc::channel(10_000);
        let tell: WriterEvents = Arc::new(move |event| {
            let full = matches!(tell.try_send(event), Err(TrySendError::Full(_)));
            assert!(!full, "events are taken in time");
        });
        let writer = self.client.ledgers.writer(plan, revision, tell);
        Session { topic, writer, events }
    }

    /// Writes until the owner is fenced, the writer fails or the run ends.
    async fn write(&mut self, session: &mut Session) {
        let mut sent = 0;
        loop {
            let progress = self.look(session);
            if let Some(failed) = progress.failed {
                let number = self.number;
                let id = session.writer.ledger();
                self.sim.note(|| format!("o{number} loses {id}: {failed}"));
                return self.sim.check.lock().seen.lost += 1;
            }
            if self.sim.ending.load(Ordering::Relaxed) {
                return;
            }
            if sent >= self.sim.plan.roll_entries {
                if !self.roll(session).await {
                    return;
                }
                sent = 0;
                continue;
            }
            let burst = 1 + self.rng.below(6);
            for _ in 0..burst {
                let ledger = session.writer.ledger();
                let entry = self.entry(session.writer.ledger());
                let payload = (*entry.payload).clone();
                let Ok(id) = session.writer.append(vec![entry]) else { break };
                self.sim.check.lock().appended(ledger, id, payload);
                sent += 1;
            }
            let mean = self.sim.plan.turn.as_micros() as u64;
            let until = Instant::now() + Duration::from_micros(mean / 2 + self.rng.below(mean));
            while let Ok(Some(event)) = tokio::time::timeout_at(until, session.events.recv()).await {
                self.happened(session, event);
            }
        }
    }

    /// Handles a writer event, and counts it if it replaces a bookie that was marked as slow.
    fn happened(&self, session: &mut Session, event: WriterEvent) {
        let slow = self.client.rpc.health().slow(Instant::now());
        let members = |session: &Session| {
            let fragments = session.writer.view().fragments;
            let last = fragments.last().map(|fragment| fragment.ensemble.clone()).unwrap_or_default();
            last.into_iter().flatten().filter(|bookie| slow.contains(&bookie.id)).count()
        };
        let before = if slow.is_empty() { 0 } else { members(session) };
        session.writer.on_event(event);
        if before > 0 && members(session) < before {
            let number = self.number;
            let id = session.writer.ledger();
            self.sim.note(|| format!("{id} of o{number} leaves a bookie that is slow: {slow:?}"));
            self.sim.check.lock().seen.slow_left += 1;
        }
    }

    /// Reports the writer's LAC to the invariant checker.
    fn look(&mut self, session: &mut Session) -> geminga_bookie_client::ledgers::Progress {
        let progress = session.writer.progress();
        let verdicts = self.client.rpc.health().quarantines();
        self.sim.check.lock().seen.slow_verdicts +=
            verdicts - std::mem::replace(&mut self.verdicts, verdicts);
        let ledger = session.writer.ledger();
        if let Some(lac) = progress.lac {
            let news = self.sim.check.lock().acknowledged(ledger, lac);
            if news > 0 {
                self.sim.note(|| format!("{ledger}: {lac} is acknowledged"));
                *self.sim.open.lock() = Some(session.writer.view());
            }
        }
        progress
    }

    async fn events_until(
        &self,
        session: &mut Session,
        by: Duration,
        met: impl Fn(&Session) -> bool,
    ) -> bool {
        let until = Instant::now() + by;
        loop {
            if met(session) {
                return true;
            }
            match tokio::time::timeout_at(until, session.events.recv()).await {
                Ok(Some(event)) => self.happened(session, event),
                Ok(None) | Err(_) => return false,
            }
        }
    }

    /// Rolls over to a new ledger. Returns false if this owner must acquire the topic again.
    async fn roll(&mut self, session: &mut Session) -> bool {
        let over = |s: &Session| s.writer.progress().failed.is_some() || s.writer.progress().drained();
        self.events_until(session, Duration::from_secs(20), over).await;
        let whole = |s: &Session| {
            let progress = s.writer.progress();
            progress.failed.is_some() || progress.lafr == progress.lac
        };
        self.events_until(session, Duration::from_secs(1), whole).await;
        let progress = self.look(session);
        if progress.failed.is_some() || !progress.drained() {
            return false;
        }
        let Ok(close) = session.writer.plan_close() else { return false };
        let ledger = close.closed.id;
        let last = close.closed.last;
        if last != progress.lac {
            self.sim
                .check
                .lock()
                .broken(format!("{ledger} is to close at {last:?}, acknowledged {progress:?}"));
        }
        let mut topic = session.topic.clone();
        topic.closed.push(close.closed);
        let txn = Txn { compares: close.compares, ops: close.ops };
        // Repair may have changed the topic record. Read it again, and continue if it is still ours.
        let (now, revision) = self.client.topic().await;
        if (now.epoch, now.current) != (session.topic.epoch, session.topic.current) {
            return false;
        }
        topic.closed.splice(..now.closed.len(), now.closed);
        let Some(next) = self.open(topic, revision, txn).await else { return false };
        let number = self.number;
        self.sim.note(|| format!("o{number} closed {ledger} at {last:?}"));
        let mut check = self.sim.check.lock();
        check.seen.rolled += 1;
        check.closed(ledger, last);
        drop(check);
        *session = next;
        true
    }
}
