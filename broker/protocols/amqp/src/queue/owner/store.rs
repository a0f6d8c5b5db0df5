//! The messages of a queue. The engine of a durable queue runs on its topic's task, and that of any other right here.

use super::engine;
use super::transient::Transient;
use super::ttls::Ttls;
use crate::queue::types::{QueueError, QueueSpec};
use bytes::Bytes;
use geminga_broker_gateway::session::SharedLog;
use geminga_broker_gateway::table::Rows;
use geminga_broker_gateway::{
    Core, DerivedState, Engine, LogReader, QueueEvent, Session, SubscriptionHandle, WorkQueue,
};
use geminga_broker_queue::{Feedback, Stats};
use geminga_broker_rules::TopicError;
use geminga_common::clock::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// A topic has a row with this key if a queue created it. Only then is it deleted with the queue.
const CREATED_KEY: Bytes = Bytes::from_static(b"created-by-queue");

pub(super) struct Opened {
    pub(super) log: SharedLog,
    pub(super) is_new: bool,
    /// Whether a queue has created the topic.
    pub(super) is_own: bool,
    rows: Option<(DerivedState, Rows)>,
}

impl Opened {
    pub(super) fn own_rows(&mut self) -> Option<&mut (DerivedState, Rows)> {
        self.rows.as_mut().filter(|_| self.is_own)
    }
}

pub(super) async fn open_topic(core: &Arc<Core>, spec: &QueueSpec) -> Result<Opened, TopicError> {
    let (log, is_new) = Session::internal(core, spec.topic.namespace())
        .open_or_create_log(&spec.topic, core.client("local", "queue"))
        .await?;
    // A partition belongs to its partitioned topic, and its rows may belong to MQTT.
    if spec.topic.partition_index().is_some() {
        return Ok(Opened { log, is_new, is_own: false, rows: None });
    }
    let (state, rows) = log.state().await?;
    if is_new {
        state.write(vec![(CREATED_KEY, Some(Bytes::new()))]).await?;
    }
    Ok(Opened { log, is_new, is_own: is_new || rows.contains_key(&CREATED_KEY), rows: Some((state, rows)) })
}

pub(super) struct Durable {
    pub(super) log: SharedLog,
    work: WorkQueue,
    cursor: SubscriptionHandle,
    pub(super) reader: LogReader,
    is_own_topic: bool,
    /// Whether this load has created the topic.
    pub(super) is_new: bool,
    /// The credits and settlements for the next batch.
    feedback: Vec<Feedback>,
}

impl Durable {
    pub(super) async fn open(
        core: &Arc<Core>,
        spec: &QueueSpec,
        events: mpsc::Sender<QueueEvent>,
    ) -> Result<(SharedLog, Self, Ttls), TopicError> {
        let Opened { log, is_new, is_own: is_own_topic, rows } = open_topic(core, spec).await?;
        let mut ttls =
            rows.map_or_else(|| Ttls::in_memory(&spec.settings), |it| Ttls::stored(&spec.settings, it));
        ttls.change(&spec.settings, if is_new { 0 } else { core.clock().wall_ms() }).await?;
        let cursor = log.cursor(&spec.subscription).await?;
        let reader = log.reader().await?;
        let work = cursor.consume(engine::config(&spec.settings, &ttls, events)).await?;
        Ok((
            log.clone(),
            Self { log, work, cursor, reader, is_own_topic, is_new, feedback: Vec::new() },
            ttls,
        ))
    }

    fn flush(&mut self) -> &WorkQueue {
        if !self.feedback.is_empty() {
            self.work.apply(std::mem::take(&mut self.feedback));
        }
        &self.work
    }

    pub(super) async fn delete(&self) -> Result<(), QueueError> {
        Ok(self.cursor.force_delete(self.is_own_topic).await?)
    }
}

/// Requests take effect in the order of the calls.
pub(super) enum Store {
    Durable(Box<Durable>),
    Transient(Box<Transient>),
}

impl Store {
    pub(super) fn durable(&self) -> Option<&Durable> {
        if let Self::Durable(it) = self { Some(it) } else { None }
    }

    pub(super) fn apply(&mut self, feedback: Feedback) {
        match self {
            Self::Durable(it) => it.feedback.push(feedback),
            Self::Transient(it) => it.engine.apply(feedback),
        }
    }

    pub(super) fn run(&mut self, request: impl FnOnce(&mut Engine) + Send + 'static) {
        match self {
            Self::Durable(it) => it.flush().run(|work| request(&mut work.queue)),
            Self::Transient(it) => request(&mut it.engine),
        }
    }

    /// Lets the engine act on the requests so far. Returns after how long it must be called again.
    pub(super) async fn advance(&mut self, clock: &dyn Clock) -> Duration {
        match self {
            Self::Durable(it) => {
                it.flush();
                Duration::MAX
            }
            Self::Transient(it) => it.advance(clock).await,
        }
    }

    /// The counts after all requests so far, with every message that has been confirmed.
    pub(super) async fn stats(&mut self, clock: &dyn Clock) -> Result<Stats, QueueError> {
        self.advance(clock).await;
        match self {
            Self::Durable(it) => Ok(it.work.stats().await?),
            Self::Transient(it) => Ok(it.engine.stats()),
        }
    }

    pub(super) async fn purge(&mut self) -> Result<(), QueueError> {
        match self {
            Self::Durable(it) => it.flush().purge().await?,
            Self::Transient(it) => it.engine.purge(0),
        }
        Ok(())
    }
}
