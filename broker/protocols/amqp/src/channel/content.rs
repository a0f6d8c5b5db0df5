//! Assembles a published message from its method, header and body frames, directly in its stored form.

use super::context::Context;
use crate::entry::Message;
use crate::error::{Exception, ReplyCode};
use crate::names::REPLY_TO;
use crate::publishing::check_properties;
use crate::wire::{FRAME_MAX, Property, Publish};
use bytes::Bytes;
use geminga_common::budget::Permit;
use geminga_common::framed::UNCOUNTED_MAX;

/// Counted for each buffered message in addition to its bytes.
const OVERHEAD: usize = 128;

/// A complete message.
pub(super) struct Published {
    pub(super) payload: Bytes,
    pub(super) mandatory: bool,
    /// Most messages have none, which saves parsing their properties again.
    pub(super) has_headers: bool,
    _memory: Permit,
}

#[derive(Default)]
enum Expected {
    #[default]
    Method,
    Header,
    Body {
        payload: Vec<u8>,
        size: usize,
        memory: Permit,
        incomplete: Option<Permit>,
    },
}

#[derive(Default)]
pub(super) struct Content {
    expected: Expected,
    exchange: String,
    routing_key: String,
    mandatory: bool,
    has_headers: bool,
}

impl Content {
    /// Fails while a message is incomplete.
    pub(super) fn check_idle(&self) -> Result<(), Exception> {
        match self.expected {
            Expected::Method => Ok(()),
            _ => Err(ReplyCode::UnexpectedFrame.with("expected content, not a method")),
        }
    }

    pub(super) fn start(&mut self, publish: &Publish<'_>) -> Result<(), Exception> {
        self.check_idle()?;
        if publish.immediate {
            return Err(ReplyCode::NotImplemented.with("immediate=true"));
        }
        publish.exchange.clone_into(&mut self.exchange);
        publish.routing_key.clone_into(&mut self.routing_key);
        self.expected = Expected::Header;
        self.mandatory = publish.mandatory;
        Ok(())
    }

    /// `reply_queue` stands behind the channel's consumer of direct replies.
    pub(super) fn header(
        &mut self,
        cx: &Context<'_>,
        body_size: u64,
        properties: &[u8],
        reply_queue: Option<&str>,
    ) -> Result<Option<Published>, Exception> {
        let Expected::Header = self.expected else {
            return Err(ReplyCode::UnexpectedFrame.with("unexpected content header"));
        };
        let mut parsed = check_properties(properties, cx.access.user_id())?;
        let mut rewritten = None;
        if parsed.get(Property::ReplyTo) == Some(REPLY_TO.as_bytes()) {
            let name =
                reply_queue.ok_or_else(|| Exception::precondition("fast reply consumer does not exist"))?;
            parsed.set(Property::ReplyTo, Some(name.as_bytes()));
            rewritten = Some(parsed.encode());
        }
        self.has_headers = parsed.get(Property::Headers).is_some();
        let head = Message {
            arrival_ms: cx.core.clock().wall_ms(),
            exchange: &self.exchange,
            routing_key: &self.routing_key,
            properties: rewritten.as_deref().unwrap_or(properties),
            ..Message::default()
        };
        let size = cx.size_limit.check(&head, body_size)?;
        let memory = cx.buffered.try_take((size + OVERHEAD) as u64).ok_or_else(|| {
            Exception::precondition(format!(
                "incomplete and uncommitted messages exceed {} bytes",
                cx.buffered.limit()
            ))
        })?;
        let incomplete = if size > UNCOUNTED_MAX { cx.incomplete.try_take(size as u64) } else { None };
        let mut payload = Vec::with_capacity(size.min(FRAME_MAX));
        head.put_head(&mut payload, body_size as usize);
        self.expected = Expected::Body { payload, size, memory, incomplete };
        self.body(&[])
    }

    pub(super) fn body(&mut self, part: &[u8]) -> Result<Option<Published>, Exception> {
        let Expected::Body { mut payload, size, memory, incomplete } = std::mem::take(&mut self.expected)
        else {
            return Err(ReplyCode::UnexpectedFrame.with("unexpected content body"));
        };
        if payload.len() + part.len() > size {
            return Err(ReplyCode::FrameError.with("the body exceeds its declared size"));
        }
        if payload.len() + part.len() > payload.capacity() {
            payload.reserve_exact(size - payload.len());
        }
        payload.extend_from_slice(part);
        if payload.len() < size {
            self.expected = Expected::Body { payload, size, memory, incomplete };
            return Ok(None);
        }
        Ok(Some(Published {
            payload: payload.into(),
            mandatory: self.mandatory,
            has_headers: self.has_headers,
            _memory: memory,
        }))
    }
}
