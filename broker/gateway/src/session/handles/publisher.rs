//! Publishes to all partitions of a topic.

use super::channel::Call;
use super::partitions::{Access, Handle};
use crate::entry::Entry;
use crate::error::{GatewayError, Result};
use crate::link::{Request, Response};
use crate::types::{Message, PublishOptions, Published};
use geminga_broker_auth::Resource;
use geminga_common::error::Code;
use geminga_proto::murmur::key_hash;

/// An entry may exceed `max_message_size` by this much, so that a body of exactly that size fits.
const METADATA_ALLOWANCE: usize = 1024;

/// A producer on each partition that it has published to.
pub struct Publisher(pub(super) Handle);

impl Publisher {
    /// Queues messages as one entry, so that all or none are stored. The future ends when the entry is durable.
    ///
    /// A partition stores entries in the order of the calls. After a crash it may store an entry twice, unless that
    /// has a sequence. The caller must limit its unanswered publishes; a publish rate limit delays the answers.
    pub fn publish(
        &self,
        messages: &[Message],
        options: PublishOptions,
    ) -> impl Future<Output = Result<Published>> + Send + Sync + use<> {
        let call = self.queue(messages, options);
        async {
            let Response::Published(published) = call?.await? else { return Err(GatewayError::not_ready()) };
            Ok(published)
        }
    }

    /// The current number of partitions, at least 1.
    pub fn partitions(&self) -> Result<u32> {
        Ok(self.0.authorized()?.count())
    }

    /// Whether independent messages may share an entry. They must keep separate attempt counts, and a topic's own
    /// size limit applies to the whole entry.
    #[must_use]
    pub fn may_combine(&self) -> bool {
        let Access { session, resource, .. } = &self.0.access;
        matches!(resource, Resource::Topic(topic) if session.message_size_max(topic).is_none())
    }

    fn queue(&self, messages: &[Message], options: PublishOptions) -> Result<Call> {
        let core = &self.0.access.session.core;
        let entry = Entry::new(messages, options, core.clock().wall_ms())?;
        let bytes = entry.bytes.len();
        let limit = core.config().max_message();
        let too_large = || format!("{}: {bytes} bytes exceed the limit of {limit}", Code::MESSAGE_TOO_LARGE);
        let refusal = (bytes > limit + METADATA_ALLOWANCE).then(too_large);
        if let Some(reason) = refusal.or_else(|| core.size_limits().refusal(bytes)) {
            return Err(GatewayError::TooLarge(reason));
        }
        let mut partitions = self.0.authorized()?;
        let hashed = || Some(key_hash(messages.first()?.key.as_ref()?.as_bytes()));
        let index =
            options.partition.or_else(hashed).unwrap_or_else(|| partitions.next_turn()) % partitions.count();
        Ok(partitions.get(index).channel.call(Request::Publish(entry)))
    }
}
