//! Reads stored messages page by page, without a subscription: `topics browse`, `subscriptions peek` and
//! `dead-letters inspect`.

use crate::client::Client;
use crate::output::{Column, Output, note};
use crate::position::Position;
use crate::progress::Progress;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{size, text, time};
use anyhow::Result;
use geminga_api::inventory::Preview;
use geminga_api::{BrowsedMessage, MessagePage, ValueEncoding};

/// The most messages that one request returns.
pub(crate) const PAGE_MAX: u64 = 1000;
/// A limit on the size of values that no message reaches.
pub(crate) const WHOLE_VALUES: u64 = 64 << 20;
/// The bytes of a value that a table shows.
const PREVIEW_BYTES: u64 = 120;

/// The flags that select messages by their contents.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Selection {
    /// Only the messages with this key.
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Only the messages that meet this SQL condition on their properties, such as `region = 'eu'`.
    #[arg(long, value_name = "SQL")]
    pub(crate) filter: Option<String>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Query {
    /// `earliest`, `latest` (the newest messages), a message id, a time such as `2026-05-01T12:00:00Z`, or an
    /// age such as `2h`.
    #[arg(long, value_name = "POSITION", default_value = "earliest", value_parser = Position::parse)]
    from: Position,
    /// Start at this offset, as Kafka clients count.
    #[arg(long, value_name = "N", conflicts_with = "from")]
    offset: Option<u64>,
    /// The partition of --offset. Required if the topic is partitioned.
    #[arg(long, value_name = "N", requires = "offset")]
    partition: Option<u32>,
    #[command(flatten)]
    selection: Selection,
    /// Show values with an Avro or Protobuf schema as JSON.
    #[arg(long)]
    decode: bool,
    /// The most messages to show. A table shortens long values; JSON does not.
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=PAGE_MAX))]
    limit: u64,
}

/// A read position in one of the routes that return a [`MessagePage`].
pub(crate) struct Pages {
    resource: Resource,
    from: String,
}

impl Pages {
    pub(crate) fn new(resource: Resource, from: Position, selection: &Selection, value_bytes: u64) -> Self {
        let resource = resource.with_optional("key", selection.key.as_ref());
        let resource =
            resource.with_optional("filter", selection.filter.as_ref()).with("maxValueBytes", value_bytes);
        match from {
            Position::Time(ms) => Self { resource: resource.with("since", ms), from: "earliest".to_owned() },
            other => Self { resource, from: other.to_string() },
        }
    }

    pub(crate) async fn next(&mut self, client: &Client, limit: u64) -> Result<MessagePage> {
        let page: MessagePage =
            client.get(&self.resource.clone().with("from", &self.from).with("limit", limit)).await?;
        self.from.clone_from(&page.next);
        Ok(page)
    }
}

const COLUMNS: &[Column<BrowsedMessage>] = &[
    ("ID", |it| text(&it.id)),
    ("PARTITION", |it| text(it.partition)),
    ("OFFSET", |it| text(it.offset)),
    ("PUBLISHED", |it| time(it.publish_time)),
    ("KEY", |it| text(&it.key)),
    ("SIZE", |it| size(it.size)),
    ("PROPERTIES", |it| text(&it.properties)),
    ("VALUE", preview),
];

fn preview(message: &BrowsedMessage) -> String {
    match (&message.unreadable, &message.value) {
        (Some(reason), _) => format!("(unreadable: {reason})"),
        (None, None) => "(null)".to_owned(),
        (None, Some(value)) => marked(value, message.encoding == ValueEncoding::Base64, message.truncated),
    }
}

fn marked(value: &str, is_base64: bool, is_truncated: bool) -> String {
    format!("{}{value}{}", if is_base64 { "base64:" } else { "" }, if is_truncated { "…" } else { "" })
}

/// Like [`preview`], for a value that the server has not shortened for a table.
pub(super) fn short_preview(preview: &Preview) -> String {
    let whole = marked(&preview.value, preview.encoding == "base64", preview.truncated);
    let end = whole.floor_char_boundary(PREVIEW_BYTES as usize);
    if end < whole.len() { format!("{}…", &whole[..end]) } else { whole }
}

impl Query {
    pub(super) async fn show(self, Session { client, out }: &Session, resource: Resource) -> Result<()> {
        let value_bytes = if *out == Output::Json { WHOLE_VALUES } else { PREVIEW_BYTES };
        let mut pages = Pages::new(
            resource.with_optional("decode", self.decode.then_some(true)),
            self.from,
            &self.selection,
            value_bytes,
        );
        if let Some(offset) = self.offset {
            pages.from = format!("{}@{offset}", self.partition.map(|it| it.to_string()).unwrap_or_default());
        }
        let mut messages = Vec::new();
        let mut scanned = 0;
        let mut progress = Progress::counting();
        let (has_more, timed_out) = loop {
            let page = pages.next(client, self.limit - messages.len() as u64).await?;
            messages.extend(page.messages);
            if !page.has_more || messages.len() as u64 >= self.limit {
                break (page.has_more, page.timed_out);
            }
            scanned += page.scanned;
            progress.update(scanned, None, format!("{scanned} messages searched, {} found", messages.len()));
        };
        drop(progress);
        out.list(&messages, COLUMNS)?;
        if timed_out {
            note("The search ran out of time. Pass --from earliest or a time to find older matches.");
        }
        if has_more && *out == Output::Table {
            note("More messages follow. Raise --limit, or pass --from.");
        }
        Ok(())
    }
}
