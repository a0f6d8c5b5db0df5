//! Checks and routes a client's message, whether a channel or the management API publishes it.

use crate::access::Access;
use crate::entry::Message;
use crate::error::{Exception, ReplyCode, described};
use crate::topology::{BRIDGE, EXTRA_KEYS_MAX, Routed, Targets, Topology, route};
use crate::wire::{Properties, Property};
use bytes::Bytes;
use geminga_broker_gateway::Core;

/// RabbitMQ's limit for a body.
const CHUNKED_BODY_MAX: usize = 16 << 20;

/// The limits on the size of a message.
#[derive(Clone, Copy)]
pub(crate) struct SizeLimit {
    /// For one entry, with the properties.
    entry: usize,
    /// For the body of a larger message, which is stored in chunks. 0 if there may be none.
    chunked: usize,
}

impl SizeLimit {
    pub(crate) fn of(core: &Core) -> Self {
        let entry = core.size_limits().announced(core.clock().mono());
        let config = core.config();
        let may_chunk = !config.is_message_size_explicit && entry == config.max_message();
        Self { entry, chunked: if may_chunk { CHUNKED_BODY_MAX } else { 0 } }
    }

    /// About the size of the largest message.
    pub(crate) fn max(self) -> usize {
        self.entry.max(self.chunked)
    }

    /// Returns the encoded size. Chunks cannot prove who wrote them, so they may not have the property `user-id`.
    pub(crate) fn check(self, head: &Message<'_>, body_size: u64) -> Result<usize, Exception> {
        let size = usize::try_from(body_size).unwrap_or(usize::MAX).saturating_add(head.head_size());
        if size <= self.entry {
            return Ok(size);
        }
        match head.parsed_properties().get(Property::UserId) {
            None if self.chunked > 0 && body_size <= self.chunked as u64 => Ok(size),
            None if self.chunked > 0 => Err(Exception::precondition(format!(
                "message size {body_size} exceeds the limit of {}",
                self.chunked
            ))),
            _ => Err(Exception::precondition(format!(
                "message size {size} exceeds the limit of {}",
                self.entry
            ))),
        }
    }
}

/// Finds the targets of a message, and checks that the client may write to all of them.
pub(crate) fn find_targets(
    topology: &Topology,
    access: &mut Access,
    message: &Message<'_>,
    targets: &mut Targets,
) -> Result<(), Exception> {
    let exchange = message.exchange;
    let properties = &message.parsed_properties();
    access.check_exchange(exchange)?;
    if topology.exchange(exchange)?.declared.internal {
        return Err(ReplyCode::AccessRefused
            .with(format!("cannot publish to internal {}", described("exchange", exchange))));
    }
    let is_bridged = &|| access.is_bridged();
    let routed = Routed { routing_key: message.routing_key, properties, may_wait: true, is_bridged };
    route(topology, exchange, routed, targets);
    let mut later = Targets::default();
    if targets.exchanges.iter().any(|it| it != BRIDGE) {
        route(topology, exchange, Routed { may_wait: false, ..routed }, &mut later);
        access.check_delay()?;
    }
    if targets.exchanges.iter().chain(&later.exchanges).any(|it| it == BRIDGE) {
        access.check_bridge()?;
    }
    later.queues.iter().chain(&targets.queues).try_for_each(|it| access.check_publish(&it.declared))
}

/// The payload without the header `BCC`, if it has that. Its keys are stored apart .
pub(crate) fn hide_bcc(message: &Message<'_>) -> Option<Bytes> {
    let mut properties = message.parsed_properties();
    let keys = properties.headers().get("BCC")?.bytes;
    let headers = properties.headers().without(&["BCC"]);
    properties.set(Property::Headers, Some(&headers));
    Some(Message { bcc: Some(keys), properties: &properties.encode(), ..*message }.encode())
}

pub(crate) fn check_properties<'a>(bytes: &'a [u8], user: &str) -> Result<Properties<'a>, Exception> {
    let properties = Properties::parse(bytes).filter(|it| it.headers().is_valid());
    let properties = properties.ok_or_else(|| ReplyCode::FrameError.with("malformed message properties"))?;
    if properties.get(Property::Expiration).is_some() && properties.ttl_ms().is_none() {
        return Err(Exception::precondition("invalid expiration: expected a number of milliseconds"));
    }
    if properties.get(Property::UserId).is_some_and(|id| id != user.as_bytes()) {
        return Err(Exception::precondition(format!("user_id differs from the authenticated user '{user}'")));
    }
    let mut extra_keys = properties.headers().iter().filter(|(name, _)| matches!(*name, b"CC" | b"BCC"));
    if extra_keys.any(|(_, keys)| keys.tag != b'A' || keys.items().count() > EXTRA_KEYS_MAX) {
        return Err(Exception::precondition(format!(
            "CC and BCC must be arrays of at most {EXTRA_KEYS_MAX} keys"
        )));
    }
    Ok(properties)
}
