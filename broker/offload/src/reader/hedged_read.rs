//! Streams one byte range of an object. If the request is slow, a second (hedged) request is sent for the
//! remainder; `hedge.rs` decides when.
//!
//! Both requests keep running, and the first is dropped only after the second has overtaken it. Hedging
//! therefore never delays a read. Duplicate bytes are discarded.

use super::ReaderInner;
use super::hedge::Progress;
use crate::blob::{BlobError, BlobStore, ChunkStream};
use crate::format::footer::Row;
use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use geminga_common::clock::Mono;
use geminga_common::ids::TopicId;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One GET request for a byte range: the original, or the duplicate that is sent if the original is slow.
struct Request<'a> {
    pieces: ChunkStream<'a>,
    /// Object offset of this request's next chunk.
    at: u64,
    from: u64,
    sent: Mono,
    first_byte: Option<Mono>,
}

/// The next event of a read.
enum Next {
    /// A chunk or the end of a response. The flag is `true` if it comes from the duplicate (hedged) request.
    Piece(bool, Option<Result<Bytes, BlobError>>),
    Late,
}

/// A read of one byte range of an object. It sends a duplicate request if the first one is slow.
pub(super) struct HedgedRead<'a> {
    shared: &'a ReaderInner,
    blobs: &'a dyn BlobStore,
    topic: TopicId,
    key: &'a str,
    begun: Mono,
    range: Range<u64>,
    /// Object offset of the next byte to return to the caller.
    at: u64,
    first: Request<'a>,
    second: Option<Request<'a>>,
}

impl<'a> HedgedRead<'a> {
    /// Starts the read by sending its first GET request.
    pub(super) fn new(
        shared: &'a ReaderInner,
        blobs: &'a dyn BlobStore,
        topic: TopicId,
        key: &'a str,
        range: Range<u64>,
    ) -> Self {
        let first = Request::send(shared, blobs, key, range.clone());
        Self { shared, blobs, topic, key, begun: first.sent, at: range.start, range, first, second: None }
    }

    /// Returns the next chunk, or `None` at the end of the range.
    ///
    /// # Errors
    /// All requests failed or ended early.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, BlobError> {
        loop {
            if self.at >= self.range.end {
                self.record_result(true);
                return Ok(None);
            }
            let next = self.step().await;
            match next {
                Next::Late => self.hedge(),
                Next::Piece(by_second, Some(Ok(piece))) => {
                    if let Some(piece) = self.accept(by_second, piece) {
                        return Ok(Some(piece));
                    }
                }
                Next::Piece(by_second, ended) => self.failed(by_second, ended.and_then(Result::err))?,
            }
        }
    }

    async fn step(&mut self) -> Next {
        let late = self.late_in();
        let Self { first, second, .. } = self;
        let second = async {
            match second {
                Some(request) => request.pieces.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            piece = first.pieces.next() => Next::Piece(false, piece),
            piece = second => Next::Piece(true, piece),
            () = tokio::time::sleep(late.unwrap_or_default()), if late.is_some() => Next::Late,
        }
    }

    /// Returns the time until the first request counts as slow, or `None` if no duplicate may be sent. While
    /// the object store is throttling, a request with no response yet is not duplicated: the duplicate would
    /// wait too.
    fn late_in(&self) -> Option<Duration> {
        let is_throttled = || self.blobs.throttled().rate.is_some();
        if self.second.is_some() || (self.first.first_byte.is_none() && is_throttled()) {
            return None;
        }
        let threshold = self.shared.hedge.lock().threshold(self.first.at - self.first.from)?;
        // If the request is already slow but no duplicate was sent, check again after a short delay.
        Some(
            threshold
                .saturating_sub(self.first.elapsed(self.shared.meters.now()))
                .max(Duration::from_millis(5)),
        )
    }

    fn hedge(&mut self) {
        let progress = Progress { received: self.first.at - self.first.from, left: self.range.end - self.at };
        let took = self.first.elapsed(self.shared.meters.now());
        if self.shared.hedge.lock().should_hedge(progress, took) {
            self.shared.hedged.fetch_add(1, Ordering::Relaxed);
            self.second = Some(Request::send(self.shared, self.blobs, self.key, self.at..self.range.end));
        }
    }

    /// Returns the bytes of a response chunk that the caller has not seen yet. If the duplicate request gets
    /// ahead, it replaces the first.
    fn accept(&mut self, by_second: bool, mut piece: Bytes) -> Option<Bytes> {
        let now = self.shared.meters.now();
        let request = if by_second { self.second.as_mut()? } else { &mut self.first };
        if request.first_byte.is_none() {
            request.first_byte = Some(now);
            self.shared.hedge.lock().answered(now.saturating_sub(request.sent));
        }
        self.shared.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        let known = self.at - request.at;
        request.at += piece.len() as u64;
        if request.at <= self.at {
            return None;
        }
        piece.advance(known as usize);
        self.at = request.at;
        if let Some(second) = self.second.take_if(|_| by_second) {
            let overtaken = std::mem::replace(&mut self.first, second);
            overtaken.record_speed(self.shared);
        }
        Some(piece)
    }

    /// Handles a request that ended before the end of the range. Continues with the other request, if any.
    fn failed(&mut self, by_second: bool, error: Option<BlobError>) -> Result<(), BlobError> {
        self.shared.failed.fetch_add(1, Ordering::Relaxed);
        let Some(second) = self.second.take() else {
            self.record_result(false);
            let short = || BlobError::Failed {
                key: self.key.to_owned(),
                reason: format!("response ended {} bytes early", self.range.end - self.at),
            };
            return Err(error.unwrap_or_else(short));
        };
        if !by_second {
            self.first = second;
        }
        Ok(())
    }

    fn record_result(&mut self, good: bool) {
        let bytes = self.range.end - self.range.start;
        self.first.record_speed(self.shared);
        self.shared.meters.read_back(self.topic, self.begun, false, good.then_some(bytes));
    }
}

impl<'a> Request<'a> {
    fn send(shared: &'a ReaderInner, blobs: &'a dyn BlobStore, key: &'a str, range: Range<u64>) -> Self {
        shared.requests.fetch_add(1, Ordering::Relaxed);
        shared.hedge.lock().sent();
        let at = range.start;
        let sent = shared.meters.now();
        Self { pieces: blobs.stream_range(key, range), at, from: at, sent, first_byte: None }
    }

    fn record_speed(&self, shared: &ReaderInner) {
        shared.hedge.lock().ended(self.at - self.from, self.elapsed(shared.meters.now()));
    }

    /// Time since the first byte, or since the request was sent if no byte has arrived.
    fn elapsed(&self, now: Mono) -> Duration {
        now.saturating_sub(self.first_byte.unwrap_or(self.sent))
    }
}

/// Reassembles blocks from response chunks. Each block is copied once into its own allocation, so that a
/// retained entry pins one block and not the whole response.
pub(super) struct BlockAssembler<'a> {
    rows: std::slice::Iter<'a, Row>,
    row: Option<&'a Row>,
    block: BytesMut,
}

impl<'a> BlockAssembler<'a> {
    /// Creates an assembler for the blocks in `rows`. The response must start with the first of those blocks.
    pub(super) fn new(rows: &'a [Row]) -> Self {
        let mut rows = rows.iter();
        Self { row: rows.next(), rows, block: BytesMut::new() }
    }

    /// Consumes bytes from `piece`. Returns the next block once it is complete.
    pub(super) fn cut(&mut self, piece: &mut Bytes) -> Option<(&'a Row, Bytes)> {
        let row = self.row?;
        let lacks = row.length as usize - self.block.len();
        if self.block.is_empty() {
            self.block.reserve(lacks);
        }
        let part = piece.split_to(lacks.min(piece.len()));
        self.block.extend_from_slice(&part);
        if part.len() < lacks {
            return None;
        }
        self.row = self.rows.next();
        Some((row, std::mem::take(&mut self.block).freeze()))
    }
}
