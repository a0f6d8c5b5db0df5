//! Keeps a [`Table`] durable for one load of a namespace's half-message topic.
//!
//! A request first changes the table, and is answered when its write is durable. A repeated request repeats the write,
//! so any request may be cancelled.

use super::record::{HEADER_PROPERTY, Header, Sequence, decode_entry, row_key};
use super::requests::{Operation, Request, Response};
use super::table::{State, Table, unknown};
use crate::message::to_stored;
use crate::metrics::{Counter, Metrics};
use crate::wire::{Code, Status};
use bytes::Bytes;
use geminga_broker_catalog::reserved::ROCKETMQ_SUBSCRIPTION;
use geminga_broker_gateway::session::{Appender, SharedLog};
use geminga_broker_gateway::table::Rows;
use geminga_broker_gateway::{
    AckedId, Appended, BatchRefusal, DerivedState, GatewayError, LogReader, PublishOptions, QueueEntry,
    SubscriptionHandle,
};
use geminga_broker_rules::quota::Arrival;
use geminga_broker_rules::{Reply, TopicError};
use geminga_common::clock::Clock;
use geminga_common::ids::Position;
use geminga_common::names::SubscriptionName;
use parking_lot::Mutex;
use std::sync::Arc;

pub(super) struct Coordinator {
    log: SharedLog,
    cursor: SubscriptionHandle,
    decisions: DerivedState,
    /// Only tells whether the topic is still loaded.
    reader: Mutex<LogReader>,
    appender: tokio::sync::Mutex<Option<Appender>>,
    table: Mutex<Table>,
    /// The entries of the last read, which usually include those that are committed next.
    read_ahead: Mutex<Vec<QueueEntry>>,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

impl Coordinator {
    pub(super) async fn load(
        log: SharedLog,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Status> {
        let name = SubscriptionName::parse(ROCKETMQ_SUBSCRIPTION).expect("a valid subscription name");
        let cursor = log.cursor(&name).await?;
        let reader = Mutex::new(log.reader().await?);
        let (decisions, rows) = log.state().await?;
        let this = Self {
            log,
            cursor,
            decisions,
            reader,
            appender: Default::default(),
            table: Default::default(),
            read_ahead: Default::default(),
            clock,
            metrics,
        };
        this.replay(rows).await.map(|()| this)
    }

    async fn replay(&self, mut rows: Rows) -> Result<(), Status> {
        let mut from = self.cursor.status().await?.floor;
        loop {
            let entries = self.cursor.read(from).await?;
            let Some(last) = entries.last() else { break };
            from = last.after;
            for entry in entries {
                let Some((header, _)) = decode_entry(&entry.payload) else {
                    // A client of another protocol has published to the topic.
                    self.ack(&[entry.position], None);
                    continue;
                };
                let state = match rows.remove(&row_key(header.id)).map(|row| Sequence::parse(&row)) {
                    None => State::Undecided,
                    Some(Some(sequence)) => State::Committing(sequence),
                    Some(None) => return Err(Code::InternalServerError.with("a commit decision is corrupt")),
                };
                self.table.lock().insert(header, entry.position, state);
            }
        }
        if !rows.is_empty() {
            self.decisions.write(rows.into_keys().map(|finished| (finished, None)).collect()).await?;
        }
        Ok(())
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.reader.lock().recent_bounds().is_some()
    }

    pub(super) async fn handle(self: &Arc<Self>, request: &Request) -> Result<Response, Status> {
        let key = &request.header;
        let mut response = Response::default();
        match request.operation() {
            Operation::Prepare => self.prepare(request).await?,
            Operation::Read => response.entry = self.read(key).await?.ok_or_else(unknown)?,
            Operation::Commit => return self.commit(key, request.sequence).await,
            Operation::Finish => self.finish(key, request.sequence).await?,
            Operation::RollBack => {
                self.metrics.count(Counter::RolledBack, self.table.lock().roll_back(key)?.into());
                self.ack_durably(key).await?;
            }
            Operation::ListOpen => response.due = self.table.lock().list_open(&key.topic),
            Operation::Discard => {
                self.metrics.count(Counter::RolledBack, self.table.lock().discard(key)?.into());
                self.ack_durably(key).await?;
                self.delete_decision(key.id);
            }
            Operation::ListTopics => {
                let now_ms = self.clock.wall_ms();
                self.expire(now_ms);
                response.due = self.table.lock().list_topics(&request.topics, now_ms);
            }
            Operation::ListDue => {
                let now_ms = self.clock.wall_ms();
                self.expire(now_ms);
                response.due = self.table.lock().list_due(&request.topics, request.broker, now_ms);
            }
        }
        Ok(response)
    }

    async fn prepare(self: &Arc<Self>, request: &Request) -> Result<(), Status> {
        Code::TooManyRequests
            .unless(!self.table.lock().is_full(), "the namespace has 100000 open transactions")?;
        Code::IllegalMessageId.unless(
            !self.table.lock().is_decided(request.header.id),
            "an ended transaction has this message id",
        )?;
        let mut message = match &request.message {
            Some(message) => to_stored((**message).clone()),
            None => geminga_broker_gateway::decode(&request.entry)?.pop().unwrap_or_default(),
        };
        message.properties.push((HEADER_PROPERTY.to_owned(), request.header.to_text()));
        let options = PublishOptions { is_local: true, ..PublishOptions::default() };
        let batch = geminga_broker_gateway::encode(&[message], options, self.clock.wall_ms())?;
        let this = self.clone();
        let header = request.header.clone();
        let (reply, stored) = Reply::channel();
        let insert = Reply::new(move |result: Result<Result<Appended, BatchRefusal>, TopicError>| {
            if let Ok(Ok(Appended { position: Some(position), .. })) = result
                && !this.table.lock().insert(header, position, State::Undecided)
            {
                this.ack(&[position], None);
            }
            reply.send(result);
        });
        let mut slot = self.appender.lock().await;
        let appender = match &mut *slot {
            Some(appender) if !appender.is_closed() => appender,
            closed => closed.insert(self.log.appender(Arrival::New).await?),
        };
        appender.append(batch, insert).await;
        drop(slot);
        Ok(stored.await?.map(drop).map_err(GatewayError::from)?)
    }

    async fn commit(&self, key: &Header, new: Sequence) -> Result<Response, Status> {
        let entry = self.read(key).await?;
        if entry.is_none() {
            // A concurrent request may have acknowledged the entry. Its receipt arrives before this one.
            self.ack_durably(key).await?;
        }
        let Some(sequence) = self.table.lock().commit(key, new)? else { return Ok(Response::default()) };
        let Some(entry) = entry else {
            self.table.lock().forget(key.id);
            self.delete_decision(key.id);
            return Err(unknown());
        };
        let checks = self.table.lock().get(key)?.checks;
        self.decisions.write(vec![(row_key(key.id), Some(sequence.to_row()))]).await?;
        Ok(Response { entry, sequence: Some(sequence), checks, ..Response::default() })
    }

    async fn finish(self: &Arc<Self>, key: &Header, sequence: Sequence) -> Result<(), Status> {
        let positions = self.table.lock().get(key)?.positions.clone();
        let this = self.clone();
        let key = key.clone();
        let (reply, finished) = Reply::channel();
        // The callback runs even if the request is cancelled.
        let receipt = Reply::new(move |durable| {
            if durable.is_ok() && this.table.lock().finish(&key, sequence) {
                this.metrics.count(Counter::Committed, 1);
                this.delete_decision(key.id);
            }
            reply.send(durable);
        });
        self.ack(&positions, Some(receipt));
        Ok(finished.await?)
    }

    /// Does not wait: the next load deletes a decision that has no entry.
    fn delete_decision(&self, id: u64) {
        drop(self.decisions.write(vec![(row_key(id), None)]));
    }

    /// The transaction's entry. If an administrator has skipped it, an undecided transaction is rolled back.
    async fn read(&self, key: &Header) -> Result<Option<Bytes>, Status> {
        let position = self.table.lock().get(key)?.positions[0];
        let find = |entries: &[QueueEntry]| {
            entries.iter().find(|it| it.position == position).map(|it| it.payload.clone())
        };
        if let Some(payload) = find(&self.read_ahead.lock()) {
            return Ok(Some(payload));
        }
        let entries = self.cursor.read(position).await?;
        let payload = find(&entries);
        *self.read_ahead.lock() = entries;
        if payload.is_none() && self.table.lock().roll_back(key) == Ok(true) {
            self.metrics.count(Counter::RolledBack, 1);
        }
        Ok(payload)
    }

    fn expire(&self, now_ms: u64) {
        let expired = self.table.lock().expire(now_ms);
        if !expired.is_empty() {
            let topic = self.reader.lock().topic().clone();
            let count = expired.len();
            tracing::warn!(%topic, count, "rolled back RocketMQ transactions that no producer has ended");
            self.metrics.count(Counter::RolledBack, count);
        }
        for (id, positions) in expired {
            self.ack(&positions, Some(Reply::new(drop)));
            self.delete_decision(id);
        }
    }

    fn ack(&self, positions: &[Position], receipt: Option<Reply<()>>) {
        let whole = |&position| AckedId { position, batch_size: 0, ack_set: Vec::new() };
        self.cursor.ack(positions.iter().map(whole).collect(), receipt);
    }

    async fn ack_durably(&self, key: &Header) -> Result<(), Status> {
        let (receipt, durable) = Reply::channel();
        self.ack(&self.table.lock().get(key)?.positions, Some(receipt));
        Ok(durable.await?)
    }
}
