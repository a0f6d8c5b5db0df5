//! Sends the entries of one topic to a broker, which stores whole ledgers. After a failure it continues with the first
//! ledger that is missing. After a staged restore, the last stored ledger may have grown, and is then sent again.

use super::brokers::exchange;
use super::entries::{Batch, Entries};
use super::repository::{log_chunks, view_chunks};
use super::retry::persist;
use super::tally::Tally;
use crate::client::Client;
use crate::error::coded;
use crate::resource::Resource;
use anyhow::Result;
use bytes::Bytes;
use futures::SinkExt as _;
use futures::channel::mpsc;
use futures::future::OptionFuture;
use geminga_broker_backup::calls::{Imported, Part};
use geminga_broker_backup::file;
use geminga_broker_backup::frames::{after, encode};
use geminga_broker_backup::image::{Stream, TopicImage};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, Position};
use reqwest::{Body, Method};
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::time::Duration;

/// One request carries a whole topic. A broker that has gone closes the connection or fails TCP's keepalive.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) struct Upload<'a> {
    pub(super) client: &'a Client,
    pub(super) entries: &'a Entries<'a>,
    pub(super) tally: &'a Tally,
    /// Later entries are left out.
    pub(super) until_ms: u64,
    /// Whether the restore is staged, or may continue one that was.
    pub(super) uses_staging: bool,
}

impl Upload<'_> {
    pub(super) async fn run(&self, resource: &Resource, topic: &TopicImage) -> Result<()> {
        let log = &topic.log;
        let share = self.tally.share(topic.log.bytes + topic.view.as_ref().map_or(0, |it| it.stream.bytes));
        let outline = TopicImage { cursors: Vec::new(), transactions: Vec::new(), ..topic.clone() };
        let status = async || {
            let imported = exchange::<Imported>(self.client, Method::PUT, resource, &outline).await?.0;
            if self.uses_staging && !imported.knows_staging {
                return Err(coded(
                    Code::UNSUPPORTED_VERSION,
                    "a staged restore needs brokers of release 0.4 or later",
                ));
            }
            Ok(imported)
        };
        let count = |bytes| share.add(bytes);
        persist(|| async {
            let done = status().await?.last.map(|it| it.get());
            if done.map_or(log.start.get(), after) < log.end.get() {
                let head = TopicImage { view: None, ..outline.clone() };
                let start = OptionFuture::from(done.map(|last| self.start_after(topic, last))).await.transpose()?;
                self.send(resource, &log_chunks(topic), log, &head, start, &count).await?;
            }
            let Some(view) = &topic.view else { return Ok(()) };
            let Imported { last, has_view, .. } = status().await?;
            let is_too_new = topic.last_timestamp_ms > self.until_ms && last.is_none_or(|it| after(it.get()) < view.horizon.get());
            match is_too_new {
                false if !has_view => {
                    self.send(resource, &view_chunks(topic, &view.stream), &view.stream, &outline, None, &count).await
                }
                // If the log is complete, compaction makes the view again.
                true if topic.first_index > 0 => {
                    let text = format_args!(
                        "topic {} was compacted after the time of --until, and its earlier values are gone. Pass an earlier \
                         --backup with --overwrite",
                        topic.name
                    );
                    Err(coded(Code::PRECONDITION_FAILED, text))
                }
                _ => Ok(()),
            }
        })
        .await?;
        share.finish();
        Ok(())
    }

    /// Where to continue a log that the target has up to `last`.
    async fn start_after(&self, topic: &TopicImage, last: Position) -> Result<Position> {
        let has_grown = self.until_ms == u64::MAX
            && self.entries.has(&log_chunks(topic), &topic.log, after(last)).await?;
        Ok(Position::new(if has_grown { last.ledger } else { last.ledger.next() }, EntryId(0)))
    }

    /// `head` has a view if the stream is that of the view.
    async fn send(
        &self,
        resource: &Resource,
        directory: &str,
        stream: &Stream,
        head: &TopicImage,
        start: Option<Position>,
        count: &dyn Fn(u64),
    ) -> Result<()> {
        let (mut parts, receiver) = mpsc::channel::<std::io::Result<Bytes>>(0);
        let until_ms = if head.view.is_some() { u64::MAX } else { self.until_ms };
        let read = async move {
            // If the request has ended, its result says why.
            _ = parts.send(Ok(file::seal(head))).await;
            let sink = async |Batch { entries, body }| {
                let wanted = entries.iter().take_while(|it| it.timestamp_ms() <= until_ms).count();
                let whole = body.filter(|_| wanted == entries.len());
                let body = whole.unwrap_or_else(|| file::Body::new(encode(&entries[..wanted]).into()));
                let [start, rest] = body.seal("", &Part { is_last: false });
                let is_open = parts.send(Ok(start)).await.is_ok() && parts.send(Ok(rest)).await.is_ok();
                count(body.bytes().len() as u64);
                Ok(if is_open && wanted == entries.len() {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            };
            self.entries.read(directory, stream, start, sink).await?;
            _ = parts.send(Ok(file::seal(&Part { is_last: true }))).await;
            anyhow::Ok(())
        };
        // Any broker serves the request, so it is never redirected.
        let receiver = Mutex::new(Some(receiver));
        let body =
            || receiver.lock().ok().and_then(|mut it| it.take()).map(Body::wrap_stream).unwrap_or_default();
        tokio::try_join!(read, self.client.transfer(Method::POST, resource, TIMEOUT, &body)).map(drop)
    }
}
