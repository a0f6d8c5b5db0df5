//! One page of the messages of one partition.

use super::cursor::Cursor;
use super::scan::{Found, Scan, Selection};
use crate::api::ApiError;
use crate::backend::{Backend, api_error};
use crate::maps::CollectMap as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use geminga_api::{BrowsedMessage, MessagePage, ValueEncoding};
use geminga_broker_schema::{DECODED_BYTES_MAX, History, ValueDecoder};
use geminga_broker_topic::AdminRequest;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// A page takes no further message once it has this size.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;
/// The most entries of one step towards the start of a topic.
const STEP_BACK_MAX: u64 = 256;

#[derive(Clone, Copy)]
pub(crate) enum Start {
    At(Cursor),
    /// The page starts at this index of the partition.
    Offset(u64),
    /// The page holds the newest messages.
    Latest,
}

pub(crate) struct PageRequest<'a> {
    pub(crate) start: Start,
    pub(crate) since_ms: Option<u64>,
    pub(crate) selection: &'a Selection,
    pub(crate) subscription: Option<&'a SubscriptionName>,
    pub(crate) limit: usize,
    pub(crate) value_bytes_max: usize,
    /// Values with a schema are shown as JSON.
    pub(crate) decodes: bool,
}

/// Messages with their sizes, and the sum of the sizes.
#[derive(Default)]
struct Collected(VecDeque<(Item, usize)>, usize);

struct Item {
    message: BrowsedMessage,
    /// The schema version and the whole value, if it is to be decoded.
    encoded: Option<(Option<Bytes>, Bytes)>,
}

impl Collected {
    fn push(&mut self, found: Found, request: &PageRequest<'_>) {
        let Found { message, .. } = &found;
        let version = message.metadata.schema_version.as_deref();
        let value = &message.payload;
        let may_have_schema =
            (version.is_some() || value.starts_with(&[0])) && value.len() <= DECODED_BYTES_MAX;
        // Copies, because the originals would keep their whole entry in memory.
        let encoded = (request.decodes && may_have_schema)
            .then(|| (version.map(Bytes::copy_from_slice), Bytes::copy_from_slice(value)));
        let kept = if encoded.is_some() { value.len() } else { value.len().min(request.value_bytes_max) };
        let size = kept + prost::Message::encoded_len(&message.metadata);
        self.0.push_back((Item { message: render(found, request.value_bytes_max), encoded }, size));
        self.1 += size;
    }

    fn offer(&mut self, found: Found, request: &PageRequest<'_>) -> ControlFlow<()> {
        if self.is_full(request.limit) {
            return ControlFlow::Break(());
        }
        self.push(found, request);
        ControlFlow::Continue(())
    }

    fn is_full(&self, limit: usize) -> bool {
        self.0.len() >= limit || self.1 >= PAGE_BYTES_MAX
    }

    fn keep_newest(&mut self, limit: usize) {
        while let Some((_, size)) = self.0.front()
            && (self.0.len() > limit || self.1 - size >= PAGE_BYTES_MAX)
        {
            self.1 -= size;
            self.0.pop_front();
        }
    }
}

pub(crate) async fn read_page(
    backend: &Backend,
    topic: &TopicName,
    request: &PageRequest<'_>,
) -> Result<MessagePage, ApiError> {
    let mut scan = Scan::new(backend, topic, request.subscription, request.selection);
    let mut page = Collected::default();
    let mut first = Cursor::start(topic.partition_index());
    if let Some(ms) = request.since_ms {
        first.position = backend.request(topic, None, |reply| AdminRequest::FindBrowsed(ms, reply)).await?;
    }
    let mut timed_out = false;
    let stop = match request.start {
        Start::At(from) => scan.forward(from.max(first), None, |found| page.offer(found, request)).await?,
        Start::Offset(offset) => {
            let located = async { backend.0.topic(topic).await?.locate(offset).await };
            let position = located.await.map_err(|error| api_error(topic, None, error))?;
            let collect = |found: Found| match found.offset < offset {
                true => ControlFlow::Continue(()),
                false => page.offer(found, request),
            };
            scan.forward(Cursor { position, ..first }.max(first), None, collect).await?
        }
        Start::Latest => {
            let last = Position::new(LedgerId(i64::MAX as u64), EntryId(0));
            let end =
                scan.forward(Cursor { position: last, ..first }, None, |_| ControlFlow::Break(())).await?;
            (page, timed_out) = newest(&mut scan, first, end.next.position, request).await?;
            end
        }
    };
    let messages = decode(backend, topic, page, request.value_bytes_max).await?;
    Ok(MessagePage {
        messages,
        scanned: scan.scanned,
        next: stop.next.to_string(),
        has_more: stop.has_more,
        timed_out,
    })
}

/// Replaces the values that match their schema with JSON.
async fn decode(
    backend: &Backend,
    topic: &TopicName,
    page: Collected,
    value_bytes_max: usize,
) -> Result<Vec<BrowsedMessage>, ApiError> {
    let mut decoder = ValueDecoder::new(History::of(backend.0.schemas(), backend.0.namespaces(), topic));
    let mut messages = Vec::new();
    for (Item { mut message, encoded }, _) in page.0 {
        if let Some((version, value)) = encoded.filter(|_| message.value.is_some()) {
            let json = decoder.to_json(version.as_deref(), &value).await;
            if let Some(mut json) = json.map_err(|error| ApiError::Unavailable(error.to_string()))? {
                message.truncated = json.len() > value_bytes_max;
                message.decoded = true;
                json.truncate(json.floor_char_boundary(value_bytes_max));
                message.value = Some(json);
                message.encoding = ValueEncoding::Text;
            }
        }
        messages.push(message);
    }
    Ok(messages)
}

/// Collects the newest messages between `first` and `until`, in growing steps towards the start. Also returns
/// whether the time ran out.
async fn newest(
    scan: &mut Scan<'_>,
    first: Cursor,
    mut until: Position,
    request: &PageRequest<'_>,
) -> Result<(Collected, bool), ApiError> {
    let mut page = Collected::default();
    let mut step = 1;
    // A step that stopped early would leave a gap.
    scan.stops_in_time = false;
    while !page.is_full(request.limit)
        && until > first.position
        && let Some(position) = scan.earlier(until, step).await?
    {
        if scan.is_out_of_time() {
            return Ok((page, true));
        }
        let mut earlier = Collected::default();
        let collect = |found| {
            earlier.push(found, request);
            earlier.keep_newest(request.limit);
            ControlFlow::Continue(())
        };
        scan.forward(Cursor { position, ..first }.max(first), Some(until), collect).await?;
        earlier.0.append(&mut page.0);
        page = Collected(earlier.0, earlier.1 + page.1);
        page.keep_newest(request.limit);
        until = position;
        step = STEP_BACK_MAX.min(step * 2);
    }
    Ok((page, false))
}

fn render(Found { message, offset, unreadable }: Found, value_bytes_max: usize) -> BrowsedMessage {
    let metadata = message.metadata;
    let payload = message.payload;
    let length = payload.len().min(value_bytes_max);
    let (value, encoding) = match str::from_utf8(&payload) {
        Ok(text) => (text[..text.floor_char_boundary(length)].to_owned(), ValueEncoding::Text),
        Err(_) => (STANDARD.encode(&payload[..length]), ValueEncoding::Base64),
    };
    BrowsedMessage {
        id: message.id.to_string(),
        partition: Some(message.id.partition.unwrap_or(0)),
        offset: Some(offset),
        publish_time: metadata.publish_time,
        event_time: metadata.event_time.filter(|ms| *ms > 0),
        value: (unreadable.is_none() && !metadata.null_value()).then_some(value),
        producer: metadata.producer_name,
        key: metadata.partition_key,
        properties: metadata
            .properties
            .into_iter()
            .map(|property| (property.key, property.value))
            .collect_map(),
        encoding,
        size: payload.len() as u64,
        truncated: length < payload.len(),
        decoded: false,
        unreadable,
    }
}
