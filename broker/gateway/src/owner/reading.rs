//! Serves the reads by index of one link, and keeps the position of its subscription.

use crate::entry::deliveries;
use crate::error::{GatewayError, Result};
use crate::link::{Command, CursorRequest, Open, Outlet, ReadRequest, Request, Response, Role};
use crate::session::{Logs, Session, SharedLog};
use crate::types::{Delivery, Fetch, Fetched};
use geminga_broker_rules::filter::Filter;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::{Bounds, Client, TopicError};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_broker_topic::{LogQuery, LogReader, Presence, SubscriptionHandle};
use geminga_common::clock::Clock;
use geminga_common::mailbox::{Inbox, Mailbox, mailbox};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The bytes of one read. A fetch that takes less leaves the rest for the next.
const READ_BYTES: usize = 256 << 10;
/// A fetch ends after its filter has rejected this many bytes.
const REJECTED_BYTES_MAX: usize = 4 << 20;
const WAIT_MAX: Duration = Duration::from_secs(60);
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
const ADVANCE_INTERVAL: Duration = Duration::from_secs(1);

/// A request for the subscription, with its id if it is answered. `None` ends the link.
type CursorJob = Option<(Option<u64>, CursorRequest)>;

pub(super) async fn serve(
    session: &Session,
    open: &Open,
    clock: &dyn Clock,
    log: &SharedLog,
    client: Arc<dyn Client>,
    inbox: Inbox<Option<Command>>,
    outlet: &Outlet,
) -> Result<()> {
    let (reader, cursor) = match &open.role {
        Role::Read(Some(name)) => {
            (log.reader().await?, Some(Logs(session).cursor(&open.topic, name.clone()).await?))
        }
        _ => (Logs(session).describe(&open.topic).await?, None),
    };
    let presence = cursor.as_ref().map(|it| it.presence(client));
    let mut reading = Reading {
        reader,
        clock,
        partition: open.partition,
        entries: Default::default(),
        messages: Default::default(),
        span: 0..0,
        filter: Default::default(),
        presence,
        unreported: Default::default(),
        report_at: Instant::now(),
    };
    let (jobs, taken) = mailbox();
    let read = reading.run(&inbox, &jobs, outlet);
    // A commit waits for a write, which must not hold up the reads.
    let kept = keep_position(cursor.as_ref(), &taken, outlet);
    tokio::try_join!(read, kept).map(drop)
}

/// A temporary error ends the link, so that the handle repeats the request.
fn answer(outlet: &Outlet, id: Option<u64>, result: Result<Response>) -> Result<()> {
    match result {
        Err(error) if error.is_temporary() => return Err(error),
        result => id.into_iter().zip([result]).for_each(|(id, result)| outlet.answer(id, result)),
    }
    Ok(())
}

async fn keep_position(
    cursor: Option<&SubscriptionHandle>,
    jobs: &Inbox<CursorJob>,
    outlet: &Outlet,
) -> Result<()> {
    let mut batch = Vec::new();
    let mut last_commit = None;
    loop {
        jobs.take(&mut batch).await;
        for job in batch.drain(..) {
            let Some(((id, request), cursor)) = job.zip(cursor) else { return Ok(()) };
            let result = apply(cursor, request, &mut last_commit).await;
            answer(outlet, id, result.map(Response::Number).map_err(GatewayError::from))?;
        }
    }
}

/// Clients repeat their last commit every few seconds. That is ignored, so it does not undo the work of an operator.
async fn apply(
    cursor: &SubscriptionHandle,
    request: CursorRequest,
    last_commit: &mut Option<u64>,
) -> std::result::Result<Option<u64>, TopicError> {
    let index = match request {
        CursorRequest::Committed => {
            *last_commit = None;
            return Ok(cursor.progress().await?.map(|it| it.start));
        }
        CursorRequest::StartAt(_) if cursor.exists().await? => return Ok(None),
        CursorRequest::StartAt(index) => return cursor.start_at(index).await.map(|()| None),
        CursorRequest::Commit(index) | CursorRequest::Advance(index) => index,
    };
    if *last_commit != Some(index) {
        match cursor.progress().await? {
            None => cursor.start_at(index).await?,
            Some(progress) if progress.start <= index => cursor.advance(progress.start..index).await?,
            Some(_) if matches!(request, CursorRequest::Commit(_)) => cursor.move_to(index).await?,
            Some(_) => return Ok(None),
        }
        *last_commit = Some(index);
    }
    Ok(None)
}

struct Reading<'a> {
    reader: LogReader,
    clock: &'a dyn Clock,
    partition: u32,
    /// The rest of the last read: the decoded messages, and the entries after them.
    messages: VecDeque<Delivery>,
    entries: VecDeque<ReadEntry>,
    /// The indexes that this rest covers.
    span: std::ops::Range<u64>,
    /// The latest filter, with its text.
    filter: Option<(String, Filter)>,
    presence: Option<Presence>,
    /// The messages and bytes that the subscription's stats lack.
    unreported: (u64, u64),
    report_at: Instant,
}

impl Reading<'_> {
    async fn run(
        &mut self,
        inbox: &Inbox<Option<Command>>,
        jobs: &Mailbox<CursorJob>,
        outlet: &Outlet,
    ) -> Result<()> {
        let mut batch = Vec::new();
        let mut waiting = Vec::<(u64, Fetch, Instant)>::new();
        let mut advance_at = Instant::now();
        loop {
            let report_at = (self.unreported.0 > 0 && !waiting.is_empty()).then_some(self.report_at);
            let deadline = waiting.iter().map(|it| it.2).chain(report_at).min();
            tokio::select! {
                biased;
                () = inbox.take(&mut batch) => {}
                () = self.reader.changed(), if deadline.is_some() => {}
                () = sleep_until(deadline.unwrap_or(advance_at)), if deadline.is_some() => {}
            }
            let now = Instant::now();
            for command in batch.drain(..) {
                let Some((id, Request::Read(request))) = command else {
                    jobs.put(None);
                    return Ok(());
                };
                match request {
                    ReadRequest::Cursor(request) => jobs.put(Some((Some(id), request))),
                    ReadRequest::Fetch(fetch) => {
                        if let Some(index) = fetch.commit.filter(|_| now >= advance_at) {
                            jobs.put(Some((None, CursorRequest::Advance(index))));
                            advance_at = now + ADVANCE_INTERVAL;
                        }
                        let until = now + fetch.wait.min(WAIT_MAX);
                        waiting.push((id, fetch, until));
                    }
                    request => answer(outlet, Some(id), Box::pin(self.find(&request)).await)?,
                }
            }
            let has_fetches = !waiting.is_empty();
            for (id, fetch, until) in std::mem::take(&mut waiting) {
                match self.fetch(&fetch, until <= now).await.transpose() {
                    Some(result) => answer(outlet, Some(id), result.map(Response::Fetched))?,
                    None => waiting.push((id, fetch, until)),
                }
            }
            if let Some(presence) = self.presence.as_ref().filter(|_| has_fetches && now >= self.report_at) {
                let (messages, bytes) = std::mem::take(&mut self.unreported);
                presence.report(messages, bytes);
                self.report_at = now + REPORT_INTERVAL;
            }
        }
    }

    async fn find(&self, request: &ReadRequest) -> Result<Response> {
        let first = self.reader.first_index().await?;
        let end = self.reader.bounds().await?.stable;
        Ok(match *request {
            ReadRequest::IndexAt(ms) => {
                Response::Number(Some(self.reader.index_stored_at(ms).await?.min(end).max(first)))
            }
            _ => Response::Fetched(Fetched { first, end, ..Fetched::default() }),
        })
    }

    /// `None` if the fetch must wait for messages.
    async fn fetch(&mut self, fetch: &Fetch, is_due: bool) -> Result<Option<Fetched>> {
        let mut bounds = self.reader.recent_bounds().ok_or_else(GatewayError::not_ready)?;
        if fetch.from > bounds.stable || (is_due && fetch.from == bounds.stable) {
            bounds = self.reader.bounds().await?;
        }
        let Bounds { first, stable: end, .. } = bounds;
        let mut fetched = Fetched { deliveries: Vec::new(), next: fetch.from, first, end };
        if (first..end).contains(&fetch.from) {
            self.collect(fetch, &mut fetched).await?;
            let Bounds { first, stable, .. } = self.reader.peek_bounds();
            // Retention may have hidden the first messages during the read.
            fetched.first = if fetched.next == fetch.from { first } else { fetched.first };
            fetched.end = end.max(stable);
        }
        let is_at_end = fetched.next == fetch.from && (fetched.first..=fetched.end).contains(&fetch.from);
        Ok((is_due || !is_at_end).then_some(fetched))
    }

    async fn collect(&mut self, fetch: &Fetch, fetched: &mut Fetched) -> Result<()> {
        if self.filter.as_ref().map(|(text, _)| text) != fetch.filter.as_ref() {
            let parsed = fetch.filter.as_deref().map(Filter::parse).transpose();
            self.filter = fetch.filter.clone().zip(parsed.map_err(TopicError::InvalidFilter)?);
        }
        if self.span.start != fetch.from {
            self.messages = VecDeque::new();
            self.entries = VecDeque::new();
            self.span = fetch.from..fetch.from;
        }
        let mut taken = 0;
        let mut rejected = 0;
        while fetched.deliveries.len() < fetch.messages_max as usize && rejected < REJECTED_BYTES_MAX {
            let Some(next) = self.messages.front() else {
                if self.refill(fetched.deliveries.is_empty()).await? { continue } else { break }
            };
            let size = next.message.size();
            let mut is_selected = self.filter.as_ref().is_none_or(|(_, it)| it.matches(&next.message));
            if let Some(max) = fetch.message_bytes_max.filter(|max| is_selected && size > *max) {
                let reason =
                    format!("the message is larger than the {max} bytes that the reader's protocol allows");
                Box::pin(self.reader.set_aside(vec![(next.receipt.id.0, reason)])).await?;
                is_selected = false;
            }
            if is_selected && taken > 0 && taken + size > fetch.bytes_max {
                break;
            }
            *if is_selected { &mut taken } else { &mut rejected } += size;
            self.span.start = next.index + 1;
            fetched.deliveries.extend(self.messages.pop_front().filter(|_| is_selected));
        }
        fetched.next = self.span.start;
        self.unreported =
            (self.unreported.0 + fetched.deliveries.len() as u64, self.unreported.1 + taken as u64);
        Ok(())
    }

    /// Decodes the next entry, or else reads more. Returns `false` if there is nothing more for now.
    async fn refill(&mut self, may_pause: bool) -> Result<bool> {
        if let Some(read) = self.entries.pop_front() {
            match deliveries(&read, self.partition) {
                Ok(all) => self.messages.extend(all.filter(|it| it.index >= self.span.start)),
                Err(error) => {
                    Box::pin(self.reader.set_aside(vec![(read.position, error.to_string())])).await?
                }
            }
            return Ok(true);
        }
        self.span.start = self.span.end;
        match self
            .reader
            .paused_until()
            .map(|at| at.saturating_sub(self.clock.mono()))
            .filter(|it| !it.is_zero())
        {
            Some(pause) if may_pause => sleep(pause).await,
            Some(_) => return Ok(false),
            None => {}
        }
        let query = LogQuery {
            from: self.span.end,
            bytes_max: READ_BYTES,
            committed_only: true,
            prefers_compacted: false,
        };
        let read = self.reader.read(query, NATIVE).await?;
        self.entries = read.entries.into();
        self.span.end = read.next;
        Ok(!self.span.is_empty())
    }
}
