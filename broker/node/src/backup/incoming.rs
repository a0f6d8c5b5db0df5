//! The entries of an upload, in the order of their arrival.

use super::errors::invalid;
use bytes::Bytes;
use geminga_bookie_client::entry::{HEADER_LEN, Header};
use geminga_broker_backup::frames::{self, Frame};
use geminga_broker_rules::TopicError;
use geminga_common::ids::{LedgerId, Position};
use std::collections::VecDeque;
use tokio::sync::mpsc::Receiver;

/// One part of an upload's request.
pub struct UploadPart {
    /// Frames with entries.
    pub body: Bytes,
    /// Whether the upload is complete.
    pub is_last: bool,
}

pub(super) struct IncomingEntry {
    pub(super) position: Position,
    /// Its offset in the ledger is 0.
    pub(super) header: Header,
    pub(super) payload: Bytes,
}

impl IncomingEntry {
    pub(super) fn size(&self) -> u64 {
        (HEADER_LEN + self.payload.len()) as u64
    }
}

pub(super) struct Incoming {
    /// `None` after the last part.
    parts: Option<Receiver<UploadPart>>,
    entries: VecDeque<IncomingEntry>,
}

impl Incoming {
    pub(super) fn new(parts: Receiver<UploadPart>) -> Self {
        Self { parts: Some(parts), entries: VecDeque::new() }
    }

    /// The entry that has `nth` untaken entries before it, once it has arrived. `None` beyond the end.
    pub(super) async fn peek(&mut self, nth: usize) -> Result<Option<&IncomingEntry>, TopicError> {
        while self.entries.len() <= nth
            && let Some(parts) = &mut self.parts
        {
            let part = parts.recv().await.ok_or(TopicError::NotReady)?;
            for frame in frames::decode(part.body).map_err(invalid)? {
                let Frame::Entry(entry) = frame else {
                    return Err(invalid("an upload must have only entries"));
                };
                let header = Header { bytes_before: 0, ..Header::decode(&entry.header).map_err(invalid)? };
                self.entries.push_back(IncomingEntry {
                    position: entry.position,
                    header,
                    payload: entry.payload,
                });
            }
            if part.is_last {
                self.parts = None;
            }
        }
        Ok(self.entries.get(nth))
    }

    /// Takes the next entry, unless it belongs to another ledger than the given one.
    pub(super) async fn next(
        &mut self,
        ledger: Option<LedgerId>,
    ) -> Result<Option<IncomingEntry>, TopicError> {
        self.peek(0).await?;
        Ok(self.entries.pop_front_if(|entry| ledger.is_none_or(|ledger| entry.position.ledger == ledger)))
    }
}
