//! Lists, declares, purges and deletes queues.

use super::{Management, Result, arguments, call, flag, short};
use crate::declarations::check_queue;
use crate::error::Exception;
use crate::names::topic_of;
use crate::queue::{Flow, Stats, counts_of_closed};
use crate::topology::{Destination, Queue, QueueEntry, QueueType, Request, Topology};
use futures::StreamExt as _;
use geminga_broker_queue::ClosedCounts;
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use serde_json::{Value as Json, json};
use std::collections::HashMap;
use std::sync::Arc;

pub(super) use crate::queue::DeleteIf;

/// The most queues that are asked for their counts at a time.
const CONCURRENCY: usize = 32;

fn add_stats(queue: &mut Json, stats: Stats) {
    let mut flows = json!({});
    for (name, Flow { total, rate }) in
        [("publish", stats.published), ("deliver_get", stats.delivered), ("ack", stats.acked)]
    {
        flows[name] = total.into();
        flows[format!("{name}_details")] = json!({ "rate": rate });
    }
    let counts = [
        ("messages", stats.ready + stats.unacked),
        ("messages_ready", stats.ready),
        ("messages_unacknowledged", stats.unacked),
        ("consumers", stats.consumers),
    ];
    counts.into_iter().for_each(|(name, count)| queue[name] = count.into());
    queue["message_stats"] = flows;
    queue["state"] = "running".into();
}

/// The queues of a virtual host.
#[derive(Clone, Copy)]
pub struct Queues<'a>(pub &'a Management);

impl Queues<'_> {
    fn describe_queue(self, topology: &Topology, entry: &QueueEntry) -> Json {
        let queue = &entry.declared;
        let kind = QueueType::of(entry.arguments()).name();
        let policy = entry.applied.as_ref().and_then(|it| topology.policies.get(&it.policy));
        let mut arguments = queue.arguments.table().to_json();
        arguments["x-queue-type"] = kind.into();
        let mut described = json!({
            "vhost": self.0.name, "name": queue.name, "type": kind, "durable": queue.durable,
            "auto_delete": queue.auto_delete, "exclusive": queue.owner.is_some(), "arguments": arguments,
            "policy": policy.map(|it| &it.name),
            "effective_policy_definition": policy.map_or(json!({}), |it| it.definition.table().to_json()),
        });
        let parsed = entry.parsed();
        if parsed.kind == QueueType::Quorum {
            described["delivery_limit"] =
                parsed.settings.delivery_limit.map_or("unlimited".into(), Json::from);
        }
        described
    }

    /// The queues that the client may see, or one of them, without their counts.
    pub async fn list(self, only: Option<&str>) -> Result<Vec<Json>> {
        self.0
            .read(|topology| {
                let one = only.and_then(|name| topology.queues.get(name));
                let all = only.is_none().then(|| topology.queues.values());
                let visible = one
                    .into_iter()
                    .chain(all.into_iter().flatten())
                    .filter(|it| self.0.access.sees_queue(&it.declared.name));
                Ok(visible.map(|it| self.describe_queue(topology, it)).collect())
            })
            .await
    }

    /// Adds the counts and rates to those results of [`Self::list`] that are of this virtual host. A queue is loaded unless
    /// `closed` has valid counts for its topic. One that does not answer gets the state `down` instead.
    pub async fn add_counts(self, queues: &mut [Json], closed: &HashMap<TopicName, ClosedCounts>) {
        let now_ms = self.0.core.clock().wall_ms();
        let stored = |entry: &QueueEntry| {
            let topic =
                entry.declared.is_stored().then(|| topic_of(self.0.namespace(), &entry.declared.name))?;
            counts_of_closed(&entry.parsed().settings, closed.get(&topic)?, now_ms)
        };
        let add = async |queue: &mut Json| {
            let name = queue["name"].as_str().unwrap_or_default();
            let entry = self.0.vhost.topology.latest().queues.get(name).cloned();
            let stats = async {
                let entry = entry?;
                match stored(&entry) {
                    Some(stats) => Some(stats),
                    None => Box::pin(call(&self.0.core, self.0.vhost.handle(&entry).stats())).await.ok(),
                }
            };
            match stats.await {
                Some(stats) => add_stats(queue, stats),
                None => queue["state"] = "down".into(),
            }
        };
        let all: Vec<_> = queues.iter_mut().filter(|it| it["vhost"] == self.0.name).map(add).collect();
        futures::stream::iter(all).buffer_unordered(CONCURRENCY).count().await;
    }

    /// The topics of the durable queues that the client may see.
    pub async fn visible_topics(self) -> Result<Vec<TopicName>> {
        let topic = |entry: &Arc<QueueEntry>| {
            let is_listed = entry.declared.is_stored() && self.0.access.sees_queue(&entry.declared.name);
            is_listed.then(|| topic_of(self.0.namespace(), &entry.declared.name))
        };
        self.0.read(|topology| Ok(topology.queues.values().filter_map(topic).collect())).await
    }

    /// Returns whether the queue is new.
    pub async fn declare_queue(self, name: &str, body: &Json) -> Result<bool> {
        if name.is_empty() || flag(body, "exclusive")? {
            return Err(Exception::precondition(
                "a queue needs a name, and only a connection can declare an exclusive one",
            )
            .into());
        }
        let mut queue = Queue {
            name: short(name)?,
            id: Rng::from_system().next_u64(),
            durable: flag(body, "durable")?,
            auto_delete: flag(body, "auto_delete")?,
            home: self.0.vhost.home().id(),
            owner: None,
            arguments: arguments(body)?,
        };
        let existing = call(&self.0.core, self.0.vhost.find(name)).await?;
        check_queue(&self.0.core, self.0.namespace(), &self.0.access, &mut queue, existing.as_deref(), false)
            .await?;
        self.0.access.check_change(&Request::DeclareQueue(queue.clone()))?;
        call(&self.0.core, self.0.vhost.declare(&queue, 0))
            .await
            .map(|(entry, _)| entry.declared.id == queue.id)
    }

    /// Removes the ready messages, and returns their number.
    pub async fn purge(self, name: &str) -> Result<u64> {
        call(&self.0.core, self.0.vhost.handle(&*self.0.readable(name).await?).purge()).await
    }

    /// The number of bindings that lead to a queue, without that of the default exchange.
    pub async fn bindings(self, name: &str) -> Result<usize> {
        let destination = Destination::Queue(name.to_owned());
        self.0
            .read(|topology| Ok(topology.bindings().filter(|it| it.destination == destination).count()))
            .await
    }

    /// Deletes a queue. An exclusive one needs an administrator.
    pub async fn delete_queue(self, name: &str, condition: DeleteIf) -> Result<()> {
        self.0.access.check_deletion(&short(name)?)?;
        let is_admin = self.0.is_admin();
        let user = |topology: &Topology| {
            topology.queues.get(name).and_then(|it| it.declared.owner).filter(|_| is_admin)
        };
        let entry = self.0.read(|topology| topology.queue(name, user(topology)).cloned()).await?;
        call(&self.0.core, self.0.vhost.delete(&entry, condition, 0)).await.map(drop)
    }

    /// The names of the topics that hold the virtual host's queues.
    pub async fn topics(self) -> Result<Vec<TopicName>> {
        let stored = |it: &Arc<QueueEntry>| {
            it.declared.is_stored().then(|| topic_of(self.0.namespace(), &it.declared.name))
        };
        self.0.read(|topology| Ok(topology.queues.values().filter_map(stored).collect())).await
    }
}
