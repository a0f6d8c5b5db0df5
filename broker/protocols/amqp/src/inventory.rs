//! Lists and deletes queues and exchanges for the admin API.

use crate::error::Exception;
use crate::names::topic_of;
use crate::queue::DeleteIf;
use crate::topology::{Binding, Destination, QueueEntry, Request, Topology};
use crate::vhost::{Vhost, Vhosts};
use futures::future::{BoxFuture, join_all};
use geminga_api::inventory::{AmqpBinding, AmqpExchange, AmqpQueue};
use geminga_broker_gateway::Core;
use geminga_broker_gateway::inventory::{AckProgress, Page, Source};
use geminga_broker_rules::TopicError;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::NamespaceName;
use std::time::Duration;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

type Answer<'a, T> = BoxFuture<'a, Result<T, TopicError>>;

fn answer<'a, T: 'a>(
    core: &Core,
    request: impl Future<Output = Result<T, Exception>> + Send + 'a,
) -> Answer<'a, T> {
    let request = core.storage_timer().timeout(REQUEST_TIMEOUT, request);
    Box::pin(async { Ok(request.await.map_err(|_| TopicError::NotReady)??) })
}

async fn describe_queue(vhost: &Vhost, entry: &QueueEntry) -> AmqpQueue {
    let stats = timeout(STATS_TIMEOUT, vhost.handle(entry).stats()).await.ok().and_then(Result::ok);
    let queue = &entry.declared;
    AmqpQueue {
        name: queue.name.clone(),
        topic: queue.is_stored().then(|| topic_of(&vhost.namespace, &queue.name).to_string()),
        exclusive: queue.owner.is_some(),
        auto_delete: queue.auto_delete,
        arguments: queue.arguments.to_text(),
        ready: stats.map(|stats| stats.ready),
        unacked: stats.map(|stats| stats.unacked),
        consumers: stats.map(|stats| stats.consumers),
        delayed: stats.map(|stats| stats.delayed).filter(|count| *count > 0),
        dead_letters: stats.map(|stats| stats.dead_letters).filter(|count| *count > 0),
    }
}

fn describe_binding(binding: &Binding) -> AmqpBinding {
    let (Destination::Queue(destination) | Destination::Exchange(destination)) = binding.destination.clone();
    let to_exchange = matches!(binding.destination, Destination::Exchange(_));
    AmqpBinding {
        id: binding.properties_key(),
        destination,
        to_exchange,
        routing_key: binding.key.clone(),
        arguments: binding.arguments.to_text(),
    }
}

fn list_exchanges(topology: &Topology, page: Page) -> Vec<AmqpExchange> {
    let named = topology.exchanges.range(page.from..).filter(|(name, _)| !name.is_empty());
    let described = named.take(page.limit).map(|(name, entry)| AmqpExchange {
        name: name.clone(),
        kind: entry.declared.kind.name().to_owned(),
        durable: entry.declared.durable,
        bindings: entry.bindings().map(|binding| describe_binding(binding)).collect(),
    });
    described.collect()
}

impl Source<AmqpQueue> for Vhosts {
    fn list<'a>(&'a self, namespace: &'a NamespaceName, page: Page) -> Answer<'a, Vec<AmqpQueue>> {
        let vhost = self.open(namespace);
        answer(&self.core, async move {
            let select = |it: &Topology| {
                Ok(it.queues.range(page.from..).take(page.limit).map(|it| it.1.clone()).collect())
            };
            let entries: Vec<_> = vhost.topology.read(select).await?;
            Ok(join_all(entries.iter().map(|entry| describe_queue(&vhost, entry))).await)
        })
    }

    fn ack_progress<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        name: &'a str,
    ) -> Answer<'a, Option<AckProgress>> {
        let vhost = self.open(namespace);
        answer(&self.core, async move {
            let entry = vhost.find(name).await?.filter(|_| self.core.has_level(Level::ACK_PROGRESS));
            let Some(entry) = entry else { return Ok(None) };
            let stats = timeout(STATS_TIMEOUT, vhost.handle(&entry).stats_with_progress()).await;
            Ok(stats.ok().and_then(|stats| stats.ok()?.progress))
        })
    }

    fn delete<'a>(&'a self, namespace: &'a NamespaceName, name: &'a str) -> Answer<'a, bool> {
        let vhost = self.open(namespace);
        answer(&self.core, async move {
            let Some(entry) = vhost.find(name).await? else { return Ok(false) };
            vhost.delete(&entry, DeleteIf::default(), 0).await.map(|_| true)
        })
    }
}

impl Source<AmqpExchange> for Vhosts {
    fn list<'a>(&'a self, namespace: &'a NamespaceName, page: Page) -> Answer<'a, Vec<AmqpExchange>> {
        let vhost = self.open(namespace);
        answer(
            &self.core,
            async move { vhost.topology.read(|topology| Ok(list_exchanges(topology, page))).await },
        )
    }

    fn delete<'a>(&'a self, namespace: &'a NamespaceName, name: &'a str) -> Answer<'a, bool> {
        let vhost = self.open(namespace);
        answer(&self.core, async move {
            let exists = vhost.topology.read(|topology| Ok(topology.exchanges.contains_key(name))).await?;
            if exists {
                vhost
                    .topology
                    .request(Request::DeleteExchange { name: name.to_owned(), if_unused: false })
                    .await?;
            }
            Ok(exists)
        })
    }
}
