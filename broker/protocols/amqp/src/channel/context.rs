//! The state that the channels of a connection share.

use crate::access::Access;
use crate::declarations;
use crate::declarations::check_level;
use crate::error::{Exception, ReplyCode};
use crate::metrics::Metrics;
use crate::presence::Connection;
use crate::publishing::SizeLimit;
use crate::queue::{DeleteIf, Inbox, QueueHandle, Stats};
use crate::topology::{Owner, Queue, QueueEntry, Request, Topology, plan};
use crate::vhost::{Vhost, Vhosts};
use crate::wire::Arguments;
use crate::writer::Writer;
use amq_protocol::types::FieldTable;
use geminga_broker_auth::TopicOperation;
use geminga_broker_gateway::Core;
use geminga_common::budget::Budget;
use geminga_common::clock::Mono;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;

/// The bytes of a connection's incomplete and uncommitted messages, beyond one of the largest size.
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// For AMQP 1.0 it counts all links.
const CONSUMERS_MAX: u64 = 4096;
/// The unwritten bytes from which deliveries wait.
pub(crate) const OUTPUT_FULL: usize = 256 << 10;

/// The behaviour that depends on the client's library.
#[derive(Clone, Copy, Default)]
pub(crate) struct Quirks {
    /// Whether the client understands `basic.cancel` from the server.
    pub(crate) announces_cancel: bool,
    /// Whether `basic.qos` without `global` also applies to running consumers. Celery expects that of every server that
    /// is not named RabbitMQ.
    pub(crate) changes_running_consumers: bool,
}

pub(crate) struct Context<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) metrics: &'a Metrics,
    pub(crate) vhost: &'a Arc<Vhost>,
    pub(crate) writer: &'a mut Writer,
    pub(crate) access: Access,
    /// Receives the deliveries of all consumers.
    pub(crate) inbox: Inbox,
    pub(crate) quirks: Quirks,
    pub(crate) owner: Owner,
    pub(crate) buffered: Budget,
    /// Only counts the large incomplete messages, for the broker's receive budget.
    pub(crate) incomplete: Budget,
    pub(crate) consumers: Budget,
    pub(crate) size_limit: SizeLimit,
    pub(crate) listed: &'a Connection,
    /// No unacknowledged message times out earlier.
    pub(crate) timeout_at: Mono,
    has_exclusive_queues: bool,
}

pub(super) fn arguments(table: &FieldTable) -> Result<Arguments, Exception> {
    declarations::limited(Arguments::new(table))
}

/// A message count as the protocol carries it.
pub(super) fn count(number: u64) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        vhosts: &'a Vhosts,
        vhost: &'a Arc<Vhost>,
        writer: &'a mut Writer,
        access: Access,
        listed: &'a Connection,
    ) -> Self {
        let core = &vhosts.core;
        let size_limit = SizeLimit::of(core);
        Self {
            core,
            metrics: &vhosts.metrics,
            vhost,
            writer,
            access,
            inbox: Inbox::default(),
            quirks: Quirks::default(),
            owner: Owner { process: vhost.process, connection: core.next_id() },
            buffered: Budget::new((BUFFERED_BYTES_MAX + size_limit.max()) as u64),
            incomplete: Budget::new(u64::MAX),
            consumers: Budget::new(CONSUMERS_MAX),
            size_limit,
            listed,
            timeout_at: Mono::MAX,
            has_exclusive_queues: false,
        }
    }

    pub(crate) async fn read<T>(
        &mut self,
        read: impl FnOnce(&Topology) -> Result<T, Exception>,
    ) -> Result<T, Exception> {
        self.writer.call(self.vhost.topology.read(read)).await
    }

    pub(crate) fn handle(&self, entry: &QueueEntry) -> QueueHandle {
        self.vhost.handle(entry).for_client(self.owner.connection)
    }

    /// Finds a queue that this connection may use for an operation.
    pub(crate) async fn queue(
        &mut self,
        name: &str,
        operation: TopicOperation,
    ) -> Result<Arc<QueueEntry>, Exception> {
        if !name.is_empty() {
            self.access.check_queue(operation, name)?;
        }
        let user = Some(self.owner);
        self.read(|topology| topology.queue(name, user).cloned()).await
    }

    /// Returns whether the role may make a change. Without that right it may still declare what already exists,
    /// because client libraries do so before they publish.
    async fn may_change(&mut self, request: &Request) -> Result<bool, Exception> {
        if self.access.allows_change(request) {
            return Ok(true);
        }
        if self.read(|topology| plan(topology, request)).await?.is_empty() {
            return Ok(false);
        }
        self.access.check_change(request).map(|()| true)
    }

    pub(crate) async fn change(&mut self, request: Request) -> Result<(), Exception> {
        if self.may_change(&request).await? {
            check_level(self.core, &request).await?;
            self.writer.call(self.vhost.topology.request(request)).await?;
        }
        Ok(())
    }

    /// Gives the queue a new id, which is used unless the queue exists.
    pub(crate) async fn declare(&mut self, mut queue: Queue) -> Result<(Arc<QueueEntry>, Stats), Exception> {
        queue.id = Rng::from_system().next_u64();
        queue.home = self.vhost.home().id();
        if !self.may_change(&Request::DeclareQueue(queue.clone())).await? {
            return self.declare_passively(&queue.name).await;
        }
        self.has_exclusive_queues |= queue.owner.is_some();
        self.writer.call(self.vhost.declare(&queue, self.owner.connection)).await
    }

    pub(crate) async fn declare_passively(
        &mut self,
        name: &str,
    ) -> Result<(Arc<QueueEntry>, Stats), Exception> {
        let entry = self.queue(name, TopicOperation::Lookup).await?;
        let stats = self.writer.call(self.handle(&entry).touch()).await?;
        Ok((entry, stats))
    }

    /// Returns the number of the queue's messages. It succeeds if the queue does not exist.
    pub(crate) async fn delete_queue(&mut self, name: &str, condition: DeleteIf) -> Result<u64, Exception> {
        if !name.is_empty() {
            self.access.check_deletion(name)?;
        }
        match self.queue(name, TopicOperation::Lookup).await {
            Ok(entry) => self.writer.call(self.vhost.delete(&entry, condition, self.owner.connection)).await,
            Err(exception) if exception.code == ReplyCode::NotFound => Ok(0),
            Err(exception) => Err(exception),
        }
    }

    /// Fails if a queue that exists is exclusive to another connection, or may not be seen.
    pub(crate) async fn check_not_locked(&mut self, name: &str) -> Result<(), Exception> {
        match self.queue(name, TopicOperation::Lookup).await {
            Err(exception) if exception.code != ReplyCode::NotFound => Err(exception),
            _ => Ok(()),
        }
    }

    /// Deletes the exclusive queues, so that the client's next connection can declare them again.
    pub(crate) async fn close(&mut self) {
        if self.has_exclusive_queues {
            let request = self.vhost.close_connection(self.owner);
            self.has_exclusive_queues = self.writer.call(request).await.is_err();
        }
    }
}

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if self.has_exclusive_queues {
            let vhost = self.vhost.clone();
            let owner = self.owner;
            self.core.tasks().spawn("amqp exclusive queues", OnFailure::Log, async move {
                let _or_the_vhost_has_ended = vhost.close_connection(owner).await;
            });
        }
    }
}
