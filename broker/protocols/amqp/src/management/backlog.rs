//! Peeks at the ready messages of a queue, and redrives them.
//!
//! Both take the messages as `basic.get` does, so consumers miss them until the request ends. A message that stays
//! returns to its place, and does not count as delivered.

use super::messages::describe_properties;
use super::{Management, Result, call};
use crate::entry::Message;
use crate::error::Exception;
use crate::format::{is_death_header, last_death, restored};
use crate::names::topic_of;
use crate::queue::{Delivery, Outcome, PendingConfirm, QueueError, Room, Token};
use crate::topology::QueueEntry;
use geminga_api::inventory::{Preview, QueueRedrive, QueuedMessage};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::session::Admin;
use geminga_common::metadata::cluster_level::Level;
use serde_json::Value as Json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// After this time, a redrive takes no further message.
const REDRIVE_TIME: Duration = Duration::from_secs(10);
/// The most copies that a redrive has published and not yet seen confirmed.
const UNCONFIRMED_MAX: usize = 256;

fn describe(delivery: &Delivery) -> QueuedMessage {
    let message = Message::decode(&delivery.payload).unwrap_or_default();
    let death = last_death(&message);
    let described = describe_properties(&message.parsed_properties());
    let own = described.as_object().into_iter().flatten().filter(|(name, _)| *name != "headers");
    let headers = described["headers"].as_object().into_iter().flatten();
    let headers = headers.filter(|(name, _)| death.is_none() || !is_death_header(name));
    let text = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let of_death = |name| Some(death?.text(name)?.to_owned());
    QueuedMessage {
        exchange: message.exchange.to_owned(),
        routing_key: message.routing_key.to_owned(),
        publish_time: message.arrival_ms,
        redelivered: delivery.redelivered,
        dead_lettered_from: of_death("queue"),
        dead_letter_reason: of_death("reason"),
        properties: headers.chain(own).map(|(name, value)| (name.clone(), text(value))).collect(),
        preview: Preview::of(message.body),
    }
}

/// The progress of a redrive.
#[derive(Default)]
struct Progress {
    result: QueueRedrive,
    /// The messages that stay. They are held so that they are not taken again.
    kept: Vec<Token>,
    unconfirmed: Vec<(Token, PendingConfirm, Arc<QueueEntry>)>,
    /// The destinations by their ids. Those without a limit have `None`.
    limits: HashMap<u64, Option<Limit>>,
}

/// The state of a destination with a length limit or a backlog quota.
enum Limit {
    /// Below cluster level 9, a queue cannot tell.
    Unknown,
    Known {
        room: Room,
        /// Whether a message was sent since the queue has reported its room.
        is_used: bool,
    },
}

fn full(target: &QueueEntry) -> String {
    format!("queue {:?} is full", target.declared.name)
}

impl Progress {
    fn skip(&mut self, token: Token, reason: String) {
        *self.result.skipped.entry(reason).or_default() += 1;
        self.kept.push(token);
    }

    fn count(&mut self, target: &QueueEntry) {
        *self.result.redriven.entry(target.declared.name.clone()).or_default() += 1;
    }

    /// Removes each message once its copy is stored.
    async fn confirm(&mut self, core: &Core) -> Result<()> {
        for (token, receipt, target) in std::mem::take(&mut self.unconfirmed) {
            match call(core, async { Ok::<_, QueueError>(receipt.await) }).await? {
                Ok(()) => {
                    token.settle(Outcome::Ack);
                    self.count(&target);
                }
                Err(QueueError::Full) => self.skip(token, full(&target)),
                Err(error) => {
                    self.skip(token, format!("queue {:?} refuses it: {error}", target.declared.name))
                }
            }
        }
        Ok(())
    }
}

/// The ready messages of a virtual host's queues.
pub struct Backlog<'a>(pub &'a mut Management);

impl Backlog<'_> {
    /// The first messages, in the order in which a consumer would get them.
    pub async fn peek(&self, queue: &str, limit: usize) -> Result<Vec<QueuedMessage>> {
        let entry = self.0.readable(queue).await?;
        let handle = self.0.vhost.handle(&entry);
        let mut messages = Vec::new();
        let mut held = Vec::new();
        while messages.len() < limit
            && let Some((delivery, _)) = call(&self.0.core, handle.get()).await?
        {
            messages.push(describe(&delivery));
            held.push(delivery.token);
        }
        drop(held);
        // The next request may reach the queue on another link.
        call(&self.0.core, handle.stats()).await.map(|_| messages)
    }

    async fn writable(&mut self, name: &str) -> Result<Arc<QueueEntry>> {
        let entry = self.0.read(|topology| topology.queue(name, None).cloned()).await?;
        self.0.access.check_publish(&entry.declared)?;
        Ok(entry)
    }

    /// The queue that a message returns to, or why there is none.
    async fn origin(
        &mut self,
        message: &Message<'_>,
    ) -> Result<std::result::Result<Arc<QueueEntry>, String>> {
        let Some(name) = last_death(message).and_then(|it| it.text("queue")) else {
            return Ok(Err("it is not a dead letter. Name a destination".to_owned()));
        };
        match self.writable(name).await {
            Err(error) if error.status < 500 => Ok(Err(error.reason)),
            found => found.map(Ok),
        }
    }

    /// `None` if the queue takes any number of messages.
    async fn limit_of(&self, target: &QueueEntry) -> Result<Option<Limit>> {
        let core = &self.0.core;
        let settings = target.parsed().settings;
        let topic = topic_of(&self.0.vhost.namespace, &target.declared.name);
        let has_backlog = target.declared.is_stored() && !settings.is_stream;
        let has_quota = has_backlog && Admin::of_broker(core).backlog_quota(&topic).is_some();
        if !settings.is_limited() && !has_quota {
            return Ok(None);
        }
        if core.require_level(Level::SAFE_DEFAULTS, "a redrive").await.is_err() {
            return Ok(Some(Limit::Unknown));
        }
        let room = call(core, self.0.vhost.handle(target).room()).await?;
        Ok(Some(Limit::Known { room, is_used: false }))
    }

    /// Sends a copy if that pushes no message out of the destination.
    async fn send(
        &self,
        progress: &mut Progress,
        token: Token,
        message: &Message<'_>,
        target: Arc<QueueEntry>,
        dry_run: bool,
    ) -> Result<()> {
        let core = &self.0.core;
        let id = target.declared.id;
        let copy = restored(message, core.clock().wall_ms());
        let is_limited = loop {
            let Some(limit) = progress.limits.get_mut(&id) else {
                progress.limits.insert(id, self.limit_of(&target).await?);
                continue;
            };
            let reason = match limit {
                None => break false,
                Some(Limit::Unknown) => {
                    format!("queue {:?} has a limit, which needs cluster level 9", target.declared.name)
                }
                Some(Limit::Known { room, is_used }) => {
                    if room.take(copy.len(), message.body.len()) {
                        *is_used = !dry_run;
                        break true;
                    }
                    if *is_used {
                        // Consumers may have made room since.
                        progress.confirm(core).await?;
                        progress.limits.remove(&id);
                        continue;
                    }
                    full(&target)
                }
            };
            progress.skip(token, reason);
            return Ok(());
        };
        if dry_run {
            progress.count(&target);
            progress.kept.push(token);
            return Ok(());
        }
        let handle = self.0.vhost.handle(&target);
        let queued = async {
            let receipt = if is_limited { handle.offer(copy).await } else { handle.publish(copy).await };
            Ok::<_, QueueError>(receipt)
        };
        let receipt = call(core, queued).await?;
        progress.unconfirmed.push((token, receipt, target));
        Ok(())
    }

    /// Examines up to `limit` of the messages that are ready now, and moves each to the queue `to`, or else to the one
    /// that has dead-lettered it. No exchange is involved, so no other queue gets a copy. A message that does not fit
    /// stays. A failure may leave a message in both queues.
    pub async fn redrive(
        &mut self,
        queue: &str,
        to: Option<&str>,
        limit: u64,
        dry_run: bool,
    ) -> Result<QueueRedrive> {
        let source = self.0.readable(queue).await?;
        let clock = self.0.core.clock().clone();
        let fixed = match to {
            Some(to) if to == queue => {
                return Err(Exception::precondition("the destination is the queue itself").into());
            }
            Some(to) => Some(self.writable(to).await?),
            None => None,
        };
        let handle = self.0.vhost.handle(&source);
        let deadline = clock.mono() + REDRIVE_TIME;
        let ready = call(&self.0.core, handle.stats()).await?.ready;
        let mut examined = 0;
        let mut progress = Progress::default();
        progress.result.remaining = ready;
        while examined < ready.min(limit) && clock.mono() < deadline {
            let Some((Delivery { payload, token, .. }, _)) = call(&self.0.core, handle.get()).await? else {
                progress.result.remaining = 0;
                break;
            };
            examined += 1;
            progress.result.remaining -= 1;
            let Some(message) = Message::decode(&payload) else {
                progress.skip(token, "it is malformed".to_owned());
                continue;
            };
            let target = match &fixed {
                Some(target) => Ok(target.clone()),
                None => self.origin(&message).await?,
            };
            match target {
                Err(reason) => progress.skip(token, reason),
                Ok(target) if target.declared.id == source.declared.id => {
                    progress.skip(token, "it has left this queue itself. Name a destination".to_owned());
                }
                Ok(target) => self.send(&mut progress, token, &message, target, dry_run).await?,
            }
            if progress.unconfirmed.len() >= UNCONFIRMED_MAX {
                progress.confirm(&self.0.core).await?;
            }
        }
        progress.confirm(&self.0.core).await?;
        progress.kept.clear();
        call(&self.0.core, handle.stats()).await.map(|_| progress.result)
    }
}
