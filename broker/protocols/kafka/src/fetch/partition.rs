//! One partition of a Fetch request: its reader, and the batches that have been collected for it.

use super::source::{Batches, Source};
use crate::batch::header::{BatchHeader, CONTROL, TRANSACTIONAL};
use crate::batch::records;
use crate::context::Context;
use bytes::Bytes;
use geminga_broker_rules::Bounds;
use geminga_broker_rules::format::Record;
use geminga_broker_topic::LogQuery;
use geminga_common::clock::Mono;
use kafka_protocol::ResponseError;
use std::sync::LazyLock;
use std::time::Duration;
use uuid::Uuid;

/// A slower read fails, so that the request's other partitions are answered.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// An abort marker of no real producer. Clients skip it, which moves them past aborted or compacted offsets.
static FILLER: LazyLock<Bytes> = LazyLock::new(|| {
    let mut header =
        BatchHeader { attributes: CONTROL | TRANSACTIONAL, producer: 0, epoch: 0, ..BatchHeader::EMPTY };
    let mut body = Vec::new();
    records::push(
        &mut header,
        &mut body,
        &Record { key: Some(&[0; 4]), value: Some(&[0; 6]), ..Record::default() },
    );
    header.seal(&body)
});

pub(super) struct Partition {
    /// The topic id and the partition's index.
    pub(super) key: (Uuid, i32),
    pub(super) reader: Option<Source>,
    pub(super) error: Option<ResponseError>,
    /// What remains to be read.
    pub(super) query: LogQuery,
    pub(super) bounds: Option<Bounds>,
    /// Each batch with its base offset.
    pub(super) batches: Vec<(u64, Bytes)>,
    /// More is stored than fits into this response.
    pub(super) is_full: bool,
    /// The response leaves it out, because the session has nothing new to report.
    pub(super) is_omitted: bool,
}

impl Partition {
    pub(super) fn live_reader(&mut self) -> Option<&mut Source> {
        self.reader.as_mut().filter(|_| self.error.is_none())
    }

    /// Discards everything that has been read.
    pub(super) fn refuse(&mut self, code: ResponseError) {
        self.error = Some(code);
        self.reader = None;
        self.bounds = None;
        self.batches.clear();
    }

    /// Updates the bounds, and checks the offset against them.
    pub(super) async fn refresh(&mut self, cx: &Context) {
        let from = self.query.from;
        let Some(reader) = self.live_reader() else { return };
        let bounds = match reader.recent_bounds() {
            // A producer may have learned of this offset before the topic has published it.
            Some(recent) if from > recent.end => Box::pin(reader.bounds(cx)).await,
            recent => recent.ok_or(ResponseError::NotLeaderOrFollower),
        };
        self.bounds = bounds.ok().or(self.bounds);
        let out_of_range =
            |it: Bounds| (!(it.first..=it.end).contains(&from)).then_some(ResponseError::OffsetOutOfRange);
        self.error = bounds.map_or_else(Some, out_of_range);
    }

    /// When the next read may start; `None` if there is nothing to read.
    pub(super) fn readable_at(&self) -> Option<Mono> {
        let has_more = self.query.from < self.bounds?.limit(self.query.committed_only);
        let reader = self.reader.as_ref().filter(|_| has_more && !self.is_full && self.error.is_none())?;
        Some(reader.paused_until().unwrap_or(Mono::ZERO))
    }

    pub(super) async fn read(&mut self, cx: &Context, bytes_max: usize) -> Result<Batches, ResponseError> {
        let query = LogQuery { bytes_max, ..self.query };
        let reader = self.live_reader().ok_or(ResponseError::NotLeaderOrFollower)?;
        let read = cx.shared.core.storage_timer().timeout(READ_TIMEOUT, reader.read(cx, query)).await;
        read.map_err(|_| ResponseError::KafkaStorageError)?
    }

    /// Adds the entries that fit. `total` is the size of the response's batches, whose first may exceed all limits.
    pub(super) fn add(&mut self, read: Batches, total: &mut usize, total_max: usize) {
        let next = read.next;
        for (indexes, batch) in read.into_batches() {
            let size = batch.len();
            if *total > 0 && (size > self.query.bytes_max || *total + size > total_max) {
                self.is_full = true;
                return;
            }
            self.query.from = indexes.end;
            self.query.bytes_max = self.query.bytes_max.saturating_sub(size);
            self.batches.push((indexes.start, batch));
            *total += size;
        }
        if next > std::mem::replace(&mut self.query.from, next) {
            self.batches.push((next - 1, FILLER.clone()));
            *total += FILLER.len();
        }
        self.is_full = self.readable_at().is_some();
    }
}
