//! Copies a stream of entries from a broker into chunks.
//!
//! A chunk is written only if its number is free, so a backup can continue from the chunks of an earlier, an interrupted or
//! a concurrent one. It does so only if the source still has their last frame. Otherwise the source was rolled back, and a
//! new run of chunks with higher numbers holds the whole stream again.

use super::brokers::exchange;
use super::damage::skip_damaged;
use super::repository::{Repository, chunk_name, parse_chunk_name};
use super::retry::persist;
use super::tally::Share;
use crate::client::Client;
use crate::output::note;
use crate::resource::Resource;
use anyhow::Result;
use futures::future::OptionFuture;
use geminga_broker_backup::calls::Read;
use geminga_broker_backup::file::Body;
use geminga_broker_backup::frames::{self, Frame};
use geminga_broker_backup::image::{Chunk, Stream};
use geminga_common::ids::Position;
use reqwest::Method;
use std::collections::BTreeSet;
use std::ops::Range;

/// Chunks of one history, each of which starts where the previous one ends.
struct Run {
    /// It has all entries from here on.
    start: Position,
    chunks: Range<u64>,
    /// The head of the last chunk.
    last: Chunk,
}

impl Run {
    fn empty(number: u64, start: Position) -> Self {
        let last = Chunk { start: start.into(), end: start.into(), ..Chunk::default() };
        Self { start, chunks: number..number, last }
    }

    fn of(stream: &Stream) -> Self {
        Self {
            start: stream.start.get(),
            chunks: stream.first_chunk..stream.end_chunk,
            last: stream.last_chunk.clone(),
        }
    }

    /// Adds the chunk with the next number, which may start a new run.
    fn push(&mut self, chunk: Chunk) {
        if chunk.start != self.last.end {
            *self = Self::empty(self.chunks.end, chunk.start.get());
        }
        self.chunks.end += 1;
        self.last = chunk;
    }
}

/// The same stream in the latest backup.
#[derive(Clone, Copy)]
pub(super) struct Earlier<'a> {
    pub(super) stream: &'a Stream,
    /// The snapshot shows that nothing was appended or rolled back since, so the topic need not be loaded.
    pub(super) is_unchanged: bool,
}

pub(super) struct Copy<'a> {
    pub(super) client: &'a Client,
    pub(super) topic: &'a Resource,
    /// With the range of the stream.
    pub(super) read: Read,
    /// Chunks with another such time may have entries that a rollback has removed since.
    pub(super) gap_ms: u64,
    pub(super) repository: &'a Repository,
    pub(super) directory: String,
    /// The names of all chunks that are known to be corrupt or missing.
    pub(super) damaged: &'a BTreeSet<String>,
    pub(super) share: Share<'a>,
    /// The bytes that it has written.
    pub(super) written: u64,
}

impl Copy<'_> {
    /// Adds the missing chunks, and enters their numbers in `stream`. Returns the bytes that it has written.
    pub(super) async fn run(mut self, stream: &mut Stream, earlier: Option<Earlier<'_>>) -> Result<u64> {
        let mut run = match earlier {
            Some(earlier) => self.check(Run::of(earlier.stream), earlier.is_unchanged).await?,
            None => Run::empty(0, self.start()),
        };
        while !self.extend(&mut run).await? {
            self.adopt(&mut run).await?;
            run = self.check(run, false).await?;
        }
        stream.first_chunk = run.chunks.start;
        stream.end_chunk = run.chunks.end;
        stream.last_chunk = run.last;
        self.share.finish();
        Ok(self.written)
    }

    fn start(&self) -> Position {
        self.read.start.get()
    }

    /// Returns the part of a run that this backup can use, with its damaged chunks replaced.
    async fn check(&mut self, mut run: Run, is_unchanged: bool) -> Result<Run> {
        let unused = Run::empty(run.chunks.end, self.start());
        let last_position = run.last.last_frame.map(|frame| frame.position.get());
        if run.chunks.is_empty() || last_position.is_some_and(|position| position < self.start()) {
            return Ok(unused);
        }
        let reason = if last_position.is_none() {
            "an earlier release has copied it, which kept no proof of its history"
        } else if run.last.gap_ms != self.gap_ms {
            "a rollback has removed some of its ledgers"
        } else if run.start > self.start() || !(is_unchanged || self.source_has_last_frame(&run.last).await?)
        {
            "its history differs from the earlier copy"
        } else if skip_damaged(self.repair(&mut run).await)? == Some(true) {
            return Ok(run);
        } else {
            "the earlier copy is damaged"
        };
        note(format_args!("Copying {} again: {reason}", self.topic.label));
        Ok(unused)
    }

    async fn source_has_last_frame(&self, chunk: &Chunk) -> Result<bool> {
        // A broker refuses to read beyond the end of a view.
        let is_too_long = self.read.is_view && chunk.end.get() > self.read.end.get();
        let Some(known) = chunk.last_frame.filter(|_| !is_too_long) else { return Ok(false) };
        let read = Read {
            start: known.position,
            end: chunk.end,
            refers_to_offloaded: known.is_offloaded,
            ..self.read
        };
        let (_, found) = self.fetch_frames(read).await?;
        Ok(found.iter().map(Frame::fingerprint).eq([known]))
    }

    /// Replaces the damaged chunks of a run, and drops those before the stream's start. False if one cannot be replaced.
    async fn repair(&mut self, run: &mut Run) -> Result<bool> {
        let names =
            chunk_name(&self.directory, run.chunks.start)..chunk_name(&self.directory, run.chunks.end);
        let damaged = self.damaged;
        for (_, number) in damaged.range(names).filter_map(|name| parse_chunk_name(name)) {
            let end = match number + 1 {
                next if next == run.chunks.end => run.last.end.get(),
                next => self.repository.chunk_head(&self.directory, next).await?.start.get(),
            };
            if end <= self.start() {
                run.chunks.start = number + 1;
                continue;
            }
            let mut start = self.start();
            if number > run.chunks.start {
                start = start.max(self.repository.chunk_head(&self.directory, number - 1).await?.end.get());
            }
            if !self.replace(number, start..end).await? {
                return Ok(false);
            }
        }
        if run.start != self.start() {
            run.chunks.start =
                self.repository.chunk_after(&self.directory, run.chunks.clone(), self.start()).await?;
            run.start = self.start();
        }
        Ok(true)
    }

    /// Writes a chunk again, which also repairs the earlier backups that have it.
    async fn replace(&mut self, number: u64, range: Range<Position>) -> Result<bool> {
        // References cover whole ledgers, so they may not fit the range. Copying them all again is cheap.
        if self.read.refers_to_offloaded {
            return Ok(false);
        }
        let mut head = Chunk { gap_ms: self.gap_ms, ..Run::empty(number, range.start).last };
        let mut entries = Vec::new();
        while head.end.get() < range.end {
            let (part, found) =
                self.fetch_frames(Read { start: head.end, end: range.end.into(), ..self.read }).await?;
            // Lost entries are stored as empty placeholders, and a restore of an earlier backup would deliver those.
            if !part.lost.is_empty() {
                return Ok(false);
            }
            head.end = part.end.get().min(range.end).into();
            head.last_frame = found.last().map(Frame::fingerprint).or(head.last_frame);
            entries.extend(found.into_iter().filter_map(|frame| match frame {
                Frame::Entry(entry) => Some(entry),
                Frame::Offloaded(_) => None,
            }));
        }
        let name = chunk_name(&self.directory, number);
        let body = Body::new(frames::encode(&entries).into());
        self.repository.remove(&name).await?;
        self.repository.create(&name, &head, &body).await?;
        self.written += body.bytes().len() as u64;
        note(format_args!("Replaced {}/{name}", self.repository.url));
        Ok(true)
    }

    /// Writes chunks up to the end of the stream. False if the next number is taken.
    async fn extend(&mut self, run: &mut Run) -> Result<bool> {
        let whole = self.read;
        let rest =
            |chunk: &Chunk| (chunk.end.get() < whole.end.get()).then_some(Read { start: chunk.end, ..whole });
        let mut ahead = None;
        while let Some(read) = rest(&run.last) {
            let (mut chunk, body) = match ahead.take() {
                Some(fetched) => fetched,
                None => self.fetch(read).await?,
            };
            let earlier_losses = run.last.lost.iter().filter(|lost| lost.first.get() >= self.start());
            chunk.lost.splice(0..0, earlier_losses.copied());
            let last_frame = frames::last(body.bytes().clone())?;
            chunk.last_frame = last_frame.as_ref().map(Frame::fingerprint).or(run.last.last_frame);
            chunk.gap_ms = self.gap_ms;
            let name = chunk_name(&self.directory, run.chunks.end);
            let next = OptionFuture::from(rest(&chunk).map(|read| self.fetch(read)));
            let (is_new, next) = tokio::join!(self.repository.create(&name, &chunk, &body), next);
            if !is_new? {
                return Ok(false);
            }
            run.push(chunk);
            ahead = next.transpose()?;
            self.written += body.bytes().len() as u64;
            self.share.add(body.bytes().len() as u64);
        }
        Ok(true)
    }

    /// Adds the chunks that exist after a run.
    async fn adopt(&self, run: &mut Run) -> Result<()> {
        loop {
            let name = chunk_name(&self.directory, run.chunks.end);
            match skip_damaged(self.repository.find_chunk(&name).await)? {
                Some(Some(chunk)) => run.push(chunk),
                Some(None) => return Ok(()),
                None => *run = Run::empty(run.chunks.end + 1, self.start()),
            }
        }
    }

    async fn fetch(&self, read: Read) -> Result<(Chunk, Body)> {
        persist(|| exchange(self.client, Method::POST, self.topic, &read)).await
    }

    /// Unlike a chunk, the frames end with the range.
    async fn fetch_frames(&self, read: Read) -> Result<(Chunk, Vec<Frame>)> {
        let (chunk, body) = self.fetch(read).await?;
        let mut found = frames::decode(body.bytes().clone())?;
        found.retain(|frame| frame.position() < read.end.get());
        Ok((chunk, found))
    }
}
