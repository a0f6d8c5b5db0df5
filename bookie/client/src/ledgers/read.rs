//! The read path: tries the bookies in an entry's write set until one returns an intact copy.
//!
//! One intact copy is enough. A checksum mismatch counts as no answer, and only Qw − Qa + 1 "not found"
//! answers prove absence, so corruption on one bookie never looks like the end of a ledger. The next bookie
//! is asked when one fails, or in parallel when one is slow (a hedged read). The first good response
//! completes the read and cancels the others.

use super::hedge::{HEDGE_DELAY_MAX, Hedge};
use super::{LedgerView, ReadError};
use crate::entry::Entry;
use crate::injected_bugs::{InjectedBug, active};
use crate::rpc::{BookieRef, BookieRpc, IdRange, Read, ReadAnswer, ReadClass, Skipped};
use futures::stream::{FuturesUnordered, StreamExt};
use geminga_common::ids::EntryId;
use std::collections::VecDeque;
use tokio::time::Instant;

/// The pure state of one read: the bookies left to ask and the answers so far.
#[derive(Clone, Debug)]
pub struct Plan {
    request: Read,
    untried: VecDeque<BookieRef>,
    negative: u32,
    absent: u32,
    /// Set if the first requested entry is lost and an operator has accepted that: the last id of the lost
    /// range.
    lost: Option<EntryId>,
}

/// Plans a read within the fragment that contains `first`. Returns `None` if there is no such fragment.
#[must_use]
pub fn plan(
    view: &LedgerView,
    first: EntryId,
    last: EntryId,
    bytes_max: usize,
    class: ReadClass,
) -> Option<Plan> {
    let at = view.fragments.iter().rposition(|fragment| fragment.first <= first)?;
    let fragment = &view.fragments[at];
    let end = view.fragments.get(at + 1).and_then(|next| next.first.previous());
    let last = end.map_or(last, |end| last.min(end)).max(first);
    let slots = view.quorum.write_order(first);
    Some(Plan {
        request: Read { ledger: view.id, first, last, bytes_max, class, skipped: Skipped::NONE },
        untried: slots.filter_map(|slot| fragment.ensemble.get(slot as usize)?.clone()).collect(),
        negative: view.quorum.negative(),
        absent: 0,
        lost: None,
    })
}

impl Plan {
    /// Returns the bookie if only one is left to ask.
    pub(crate) fn only_holder(&self) -> Option<&BookieRef> {
        self.untried.front().filter(|_| self.untried.len() == 1)
    }

    /// Lets the bookies leave these entries out.
    #[must_use]
    pub(crate) fn skipping(mut self, skipped: Skipped) -> Self {
        self.request.skipped = skipped;
        self
    }

    /// Returns the request to send to each bookie.
    #[must_use]
    pub fn request(&self) -> Read {
        self.request
    }

    /// Returns the next bookie to ask, or `None` if all have been asked.
    pub fn ask(&mut self) -> Option<BookieRef> {
        self.untried.pop_front()
    }

    /// Returns whether any bookie has not been asked yet.
    #[must_use]
    pub fn has_untried(&self) -> bool {
        !self.untried.is_empty()
    }

    /// Handles a bookie's answer and returns its intact entries. On `None`, ask the next bookie.
    pub fn on_answer(&mut self, bookie: &BookieRef, answer: ReadAnswer) -> Option<Vec<Entry>> {
        let Read { ledger, first, last, .. } = self.request;
        match answer {
            ReadAnswer::Found(entries) => {
                let entries = intact(&self.request, entries);
                if !entries.is_empty() {
                    return Some(entries);
                }
                if active(InjectedBug::DamageEndsRead) {
                    self.untried.clear();
                }
                tracing::warn!(%ledger, entry = %first, %bookie, "bookie returned a corrupt entry");
            }
            ReadAnswer::NotFound(_) => self.absent += 1,
            ReadAnswer::Lost { last: lost } => {
                let lost = lost.clamp(first, last);
                self.lost = Some(self.lost.map_or(lost, |before| before.min(lost)));
            }
            ReadAnswer::Unknown(doubt) => {
                tracing::debug!(%ledger, entry = %first, %bookie, ?doubt, "bookie could not answer a read");
            }
        }
        None
    }

    /// Returns the error for a read that no bookie satisfied. `NoSuchEntry` requires (write quorum − ack
    /// quorum + 1) "not found" answers.
    #[must_use]
    pub fn error(&self) -> ReadError {
        let first = self.request.first;
        if let Some(last) = self.lost {
            ReadError::Lost(IdRange { first, last })
        } else if self.absent >= self.negative {
            ReadError::NoSuchEntry(self.request.first)
        } else {
            ReadError::Unavailable(self.request.first)
        }
    }
}

/// Asks bookies until one returns the entries or all have failed.
pub(crate) async fn run(rpc: &dyn BookieRpc, hedge: &Hedge, mut plan: Plan) -> Result<Vec<Entry>, ReadError> {
    let request = plan.request();
    let start = Instant::now();
    let class = request.class;
    let after = hedge.begin(class);
    let mut asked = FuturesUnordered::new();
    let ask = |bookie: BookieRef| {
        let reading = rpc.read(&bookie, request);
        async move { (bookie, reading.await) }
    };
    asked.extend(plan.ask().map(ask));
    let mut hedge_at = start + after;
    while !asked.is_empty() {
        tokio::select! {
            biased;
            Some((bookie, answer)) = asked.next() => {
                if let Some(entries) = plan.on_answer(&bookie, answer) {
                    hedge.found(class, start.elapsed());
                    return Ok(entries);
                }
                asked.extend(plan.ask().map(ask));
                hedge_at = Instant::now() + after;
            }
            // The last bookie needs no timer here, because the transport has its own deadline.
            () = tokio::time::sleep_until(hedge_at), if plan.has_untried() => {
                let now = Instant::now();
                if now >= start + HEDGE_DELAY_MAX || hedge.spend(class) {
                    asked.extend(plan.ask().map(ask));
                    hedge_at = now + after;
                } else {
                    hedge_at = start + HEDGE_DELAY_MAX;
                }
            }
        }
    }
    Err(plan.error())
}

/// Returns the longest prefix of `entries` that has the requested ids and valid checksums.
pub(crate) fn intact(read: &Read, mut entries: Vec<Entry>) -> Vec<Entry> {
    let verified = entries.iter().take_while(|entry| entry.verify(read.ledger)).map(|entry| entry.id);
    let run = read.skipped.valid_prefix(read.first, read.last, verified);
    entries.truncate(run);
    entries
}

#[cfg(test)]
mod tests;
