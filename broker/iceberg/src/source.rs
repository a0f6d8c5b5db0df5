//! Reads the messages of one conversion, and encodes them in batches for its worker.

use crate::context::Context;
use crate::error::{Result, failed};
use crate::job::Messages;
use crate::progress::Progress;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_rules::format::{EntryFormats, ReadEntry, Record};
use geminga_broker_schema::History;
use geminga_broker_topic::{CopyStart, TableReader};
use geminga_proto_tables::{Answer, BODY_BYTES_MAX, Message, Range, Request};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

const BATCH_BYTES: usize = 1 << 20;
/// An entry that unpacks to more than this is sent in several batches.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// A conversion ends after this many bytes, or when it has begun this many files for other days.
const JOB_BYTES_MAX: u64 = 256 << 20;
const JOB_DAYS_MAX: u64 = 50;
/// It ends after this time if other tables wait, and after the longer time in any case.
const CONTENDED_TIME: Duration = Duration::from_secs(1);
const JOB_TIME_MAX: Duration = Duration::from_secs(30);
const DAY_MS: u64 = 86_400_000;

/// Each entry has the reason if it cannot be read.
type Entries = VecDeque<(ReadEntry, Option<String>)>;

/// A partition that takes part in a conversion.
pub(crate) struct Source<'a> {
    pub(crate) partition: u32,
    pub(crate) reader: &'a mut TableReader,
    pub(crate) start: CopyStart,
}

/// What a conversion has read of one partition.
pub(crate) struct Taken {
    pub(crate) range: Range,
    pub(crate) progress: Progress,
    /// The time before which all its messages were read.
    pub(crate) read_ms: u64,
}

/// The worker's side of a conversion. The next batch is read while the worker converts one.
pub(crate) struct Batches {
    resume: Option<oneshot::Sender<BTreeMap<u32, String>>>,
    batches: mpsc::Receiver<Bytes>,
    schemas: History,
}

impl Messages for Batches {
    fn answer(&mut self, request: Request) -> BoxFuture<'_, Result<(Answer, Bytes)>> {
        Box::pin(async move {
            Ok(match request {
                Request::Resume(progress) => {
                    _ = self.resume.take().map(|resume| resume.send(progress));
                    (Answer::Done, Bytes::new())
                }
                Request::Batch => (Answer::Done, self.batches.recv().await.unwrap_or_default()),
                Request::Schema(name) => (Answer::Schema(self.schemas.definition(name).await?), Bytes::new()),
                _ => return Err(failed("the worker has sent an unexpected request")),
            })
        })
    }
}

/// The topics' side of a conversion.
pub(crate) struct Reading<'a> {
    context: &'a Context,
    resume: oneshot::Receiver<BTreeMap<u32, String>>,
    batches: mpsc::Sender<Bytes>,
    begun: Instant,
    bytes: u64,
    day: u64,
    days: u64,
}

pub(crate) fn connect(context: &Context, schemas: History) -> (Reading<'_>, Batches) {
    let (resume_sender, resume) = oneshot::channel();
    let (batches, receiver) = mpsc::channel(1);
    let reading = Reading { context, resume, batches, begun: Instant::now(), bytes: 0, day: 0, days: 0 };
    (reading, Batches { resume: Some(resume_sender), batches: receiver, schemas })
}

impl Reading<'_> {
    /// Reads the partitions in order, until the conversion is large enough. The result lacks those that it has not reached.
    pub(crate) async fn run(mut self, sources: Vec<Source<'_>>) -> Result<Vec<Taken>> {
        let mut stored = (&mut self.resume).await.map_err(failed)?;
        self.begun = Instant::now();
        let mut taken = Vec::new();
        for source in sources {
            if self.is_full() && !taken.is_empty() {
                break;
            }
            let from = stored.remove(&source.partition);
            taken.push(self.partition(source, from).await?);
        }
        Ok(taken)
    }

    fn is_full(&self) -> bool {
        let time_max = if self.context.conversions.is_contended() { CONTENDED_TIME } else { JOB_TIME_MAX };
        let is_long = self.bytes > 0 && self.begun.elapsed() >= time_max;
        is_long || self.bytes >= JOB_BYTES_MAX || self.days >= JOB_DAYS_MAX
    }

    async fn partition(&mut self, source: Source<'_>, from: Option<String>) -> Result<Taken> {
        let Source { partition, reader, start } = source;
        let stored = from.as_deref().map(serde_json::from_str::<Progress>).transpose();
        let stored = stored
            .map_err(|error| failed(format!("the progress of partition {partition} is invalid: {error}")))?;
        let stored = stored.filter(|it| it.topic_id == start.topic_id.0);
        let counted_from = stored.as_ref().map_or(start.enabled_at, |_| 0);
        let mut progress = stored.unwrap_or(Progress { topic_id: start.topic_id.0, ..Progress::default() });
        if let Some(ledger) = start.rollback.filter(|it| progress.rollback.replace(it.0) != Some(it.0)) {
            // The indexes of the messages that the rollback has lost may be used again.
            progress.next = progress.next.min(reader.index_after(ledger).await?);
        }
        let begun_ms = self.context.now_ms();
        let limit = reader.bounds().await?.stable;
        let mut read_ms = start.since_ms;
        let mut missed = 0;
        let gap = |from: u64, to: u64| {
            if start.are_gaps_losses { to.saturating_sub(from.max(counted_from)) } else { 0 }
        };
        while progress.next < limit && !self.is_full() {
            let next = progress.next;
            let mut read = match reader.read(next, limit).await {
                // The earlier messages are committed, and the next conversion fails before it writes a file.
                Err(_) if self.bytes > 0 => break,
                read => read?,
            };
            if read.next == next {
                read.next = reader.bounds().await?.first.min(limit);
                read.gap_end = Some(read.next);
                if read.next <= next {
                    return Err(failed(format!(
                        "the read at index {next} of partition {partition} made no progress"
                    )));
                }
            }
            read_ms = read.entries.last().map_or(read_ms, |(last, _)| last.entry.header.timestamp_ms);
            let mut entries = Entries::from(std::mem::take(&mut read.entries));
            let admitted = entries.iter().position(|(entry, _)| !self.admits_day(entry));
            let later = entries.split_off(admitted.unwrap_or(entries.len()));
            let (rows, unsent) = self.send(partition, next, entries).await?;
            if let Some((first, _)) = unsent.front().or(later.front()) {
                read.next = first.indexes().start.max(next);
                read.chunks.retain(|(_, index, _)| *index < read.next);
                read_ms = first.entry.header.timestamp_ms;
            }
            progress.advance(&read);
            missed += match read.gap_end {
                _ if read.is_compacted => gap(next, read.next).saturating_sub(rows),
                end => end.map_or(0, |end| gap(next, end)),
            };
        }
        let is_at_end = progress.next >= reader.bounds().await?.end;
        progress.expire(if is_at_end { begun_ms } else { read_ms });
        let read_ms = if progress.next >= limit { begun_ms } else { read_ms };
        Ok(Taken { range: Range { partition, from, to: progress.encode(), missed }, progress, read_ms })
    }

    /// Each change of the day begins a file.
    fn admits_day(&mut self, entry: &ReadEntry) -> bool {
        let day = entry.entry.header.timestamp_ms / DAY_MS;
        self.days += u64::from(std::mem::replace(&mut self.day, day) != day);
        self.days <= JOB_DAYS_MAX
    }

    /// Sends at least one entry, and more until the conversion is large enough. Returns the number of messages, and the rest.
    async fn send(&mut self, partition: u32, from: u64, mut entries: Entries) -> Result<(u64, Entries)> {
        let mut messages = 0;
        let mut resume_at = None;
        while !entries.is_empty() && (messages == 0 || resume_at.is_some() || !self.is_full()) {
            let topics = self.context.topics.context.clone();
            let from = resume_at.unwrap_or(from);
            let encoding = async move {
                let bytes = Vec::with_capacity(2 * BATCH_BYTES);
                let mut batch = Batch { partition, from, bytes, messages: 0, resume_at: None };
                while batch.bytes.len() < BATCH_BYTES
                    && let Some((entry, error)) = entries.front()
                {
                    batch.add(&topics.formats, entry, error.clone());
                    if batch.resume_at.is_none() {
                        entries.pop_front();
                    }
                }
                (batch, entries)
            };
            let (batch, rest) = self.context.topics.context.background.run(encoding).await?;
            entries = rest;
            resume_at = batch.resume_at;
            self.bytes += batch.bytes.len() as u64;
            messages += batch.messages;
            if !batch.bytes.is_empty() {
                self.batches
                    .send(batch.bytes.into())
                    .await
                    .map_err(|_| failed("the worker has ended early"))?;
            }
        }
        Ok((messages, entries))
    }
}

struct Batch {
    partition: u32,
    /// The first entry may have earlier messages.
    from: u64,
    bytes: Vec<u8>,
    messages: u64,
    /// The first index of the last entry that has found no room.
    resume_at: Option<u64>,
}

impl Batch {
    /// An entry that cannot be read becomes one message with all its bytes.
    fn add(&mut self, formats: &EntryFormats, read: &ReadEntry, error: Option<String>) {
        let header = &read.entry.header;
        let payload = &read.entry.payload;
        let common = Message {
            partition: self.partition,
            offset: header.first_index.0,
            publish_ms: header.timestamp_ms,
            schema_version: formats
                .of(header.kind)
                .ok()
                .and_then(|it| it.schema_version(payload))
                .map(|it| it.0),
            ..Message::default()
        };
        let start = self.bytes.len();
        let mut messages = 0;
        let error = error.or_else(|| {
            let decoded = formats.decode(read, &mut |record| {
                let offset = common.offset + u64::from(record.nth);
                if self.bytes.len() >= BATCH_BYTES_MAX {
                    self.resume_at.get_or_insert(offset);
                } else if offset >= self.from {
                    let Record { key, value, headers, time_ms, .. } = *record;
                    Message { offset, event_ms: time_ms, key, value, headers, ..common }
                        .write(&mut self.bytes);
                    messages += 1;
                }
            });
            match decoded {
                Ok(()) if self.bytes.len() > BODY_BYTES_MAX => {
                    Some("it is too large when it is unpacked".to_owned())
                }
                result => result.err().map(|error| error.to_string()),
            }
        });
        if let Some(reason) = error {
            self.bytes.truncate(start);
            self.resume_at = None;
            let error = match header.messages {
                1 => format!("the message cannot be read: {reason}"),
                count => format!("the entry of {count} messages cannot be read: {reason}"),
            };
            Message { value: Some(payload), error: Some(&error), ..common }.write(&mut self.bytes);
            messages = 1;
        }
        self.messages += messages;
    }
}
