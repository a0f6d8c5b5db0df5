//! Decides which closed ledgers to upload, and which to delete from bookies. No I/O.

use crate::managed_ledger::state::Segment;
use geminga_common::ids::LedgerId;
use geminga_offload::config::{COMPOUND_LEDGERS_MAX, CompoundPolicy};
use geminga_offload::key::AttemptId;
use geminga_offload::state::OffloadState;
use std::collections::BTreeMap;

/// The offload policy of a topic, with manual requests and the upload in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// Ledgers are offloaded, oldest first, until at most this many bytes follow the last offloaded one.
    /// `None` disables the size threshold.
    pub bytes_max: Option<u64>,
    /// Ledgers that were closed longer ago than this, in ms, are offloaded. `None` disables the age
    /// threshold.
    pub age_max_ms: Option<u64>,
    /// How long offloaded ledgers also stay on bookies, ms.
    pub lag_ms: u64,
    /// A manual request to offload all ledgers before this one.
    pub before: Option<LedgerId>,
    /// All ledgers up to this one were offloaded before and must be uploaded again.
    pub again: Option<LedgerId>,
    /// All ledgers up to this one are offloaded, because it is in a write-ahead log.
    pub through: Option<LedgerId>,
    /// The first and last ledger of the upload that this broker is running.
    pub uploading: Option<(LedgerId, LedgerId)>,
    /// The rule for packing small ledgers into one object.
    pub compound_policy: CompoundPolicy,
}

/// The longest time for which a closed ledger stays in its write-ahead log. Consumers usually let it be trimmed by then,
/// which saves the upload.
const WAL_DELAY_MS: u64 = 60_000;

impl Rules {
    /// Adds the rule for the storage class `object`. It includes older ledgers, so that the offloaded ones stay consecutive.
    pub(in crate::managed_ledger) fn with_object_class(&self, segments: &[Segment], now_ms: u64) -> Self {
        let newest = segments.iter().rfind(|it| self.leaves_wal_ms(it).is_some_and(|at_ms| at_ms <= now_ms));
        Self { through: self.through.max(newest.map(Segment::id)), ..*self }
    }

    fn leaves_wal_ms(&self, segment: &Segment) -> Option<u64> {
        segment.ledger().wal.map(|_| segment.closed_ms + self.lag_ms.min(WAL_DELAY_MS))
    }

    /// How long a ledger keeps its first copy after its upload.
    pub(in crate::managed_ledger) fn lag_ms_of(&self, segment: &Segment) -> u64 {
        if segment.ledger().wal.is_some() { 0 } else { self.lag_ms }
    }

    /// Whether a topic that is not loaded and has these closed ledgers has any offload work to do now.
    pub fn has_due(&self, segments: &[Segment], now_ms: u64) -> bool {
        let due = due(segments, 0, self, now_ms, |_| None);
        !(due.unfinished.is_empty() && due.releases.is_empty() && due.upload.is_empty())
    }

    /// Whether a ledger is to be offloaded, given its size together with that of all newer ledgers.
    pub(in crate::managed_ledger) fn selects(&self, segment: &Segment, behind: u64, now_ms: u64) -> bool {
        self.bytes_max.is_some_and(|max| behind > max)
            || self.age_max_ms.is_some_and(|age| segment.closed_ms.saturating_add(age) <= now_ms)
            || self.through.is_some_and(|last| segment.id() <= last)
            || self.is_asked(segment.id())
    }

    fn is_asked(&self, ledger: LedgerId) -> bool {
        self.before.is_some_and(|before| ledger < before) || self.again.is_some_and(|last| ledger <= last)
    }

    fn is_uploading(&self, ledger: LedgerId) -> bool {
        self.uploading.is_some_and(|(first, last)| (first..=last).contains(&ledger))
    }
}

/// A number of closed ledgers and their size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LedgerTotals {
    /// Number of ledgers.
    pub ledgers: u64,
    /// The total size of the ledgers in bytes.
    pub bytes: u64,
}

/// The uploads, and the deletions from bookies, that a topic should do now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Due {
    /// Interrupted upload attempts, each given as the list of its ledgers.
    pub unfinished: Vec<Vec<LedgerId>>,
    /// Ledgers to delete from bookies, after their objects have been verified.
    pub releases: Vec<LedgerId>,
    /// The next ledgers to upload, as one object.
    pub upload: Vec<LedgerId>,
    /// When time alone makes more offload work necessary, in ms since 1970.
    pub wake_ms: Option<u64>,
    /// Nothing is known yet, because pages are being read.
    pub awaits_pages: bool,
}

/// Computes the work that is due for a chain of closed ledgers, oldest first.
///
/// `retry_at` gives the retry time of a ledger whose upload failed. Such a ledger is skipped until then, and
/// is retried on its own when no other upload is due, so it never blocks newer ledgers.
pub fn due(
    segments: &[Segment],
    open_bytes: u64,
    rules: &Rules,
    now_ms: u64,
    retry_at: impl Fn(LedgerId) -> Option<u64>,
) -> Due {
    let mut due = Due::default();
    let rules = &rules.with_object_class(segments, now_ms);
    let mut wake = |at_ms: u64| due.wake_ms = Some(due.wake_ms.map_or(at_ms, |wake| wake.min(at_ms)));
    let end_bytes = open_bytes + segments.last().map_or(0, |last| last.after().bytes);
    // The ledgers of one upload attempt share an object and must be finished together.
    let mut interrupted: BTreeMap<AttemptId, Vec<LedgerId>> = BTreeMap::new();
    let mut next = UploadGroup::default();
    let mut upload = None;
    let mut again = None;
    for segment in segments {
        // As in Pulsar, the size counts this ledger and all newer ones, offloaded or not.
        let behind = end_bytes - segment.before.bytes;
        let mut goes = None;
        match &segment.offload {
            // An attempt that a previous owner, or an earlier load of this topic, left behind.
            OffloadState::Prepared(attempt) if !rules.is_uploading(segment.id()) => {
                interrupted.entry(attempt.id).or_default().push(segment.id());
            }
            OffloadState::Committed(_, at_ms) if at_ms.saturating_add(rules.lag_ms_of(segment)) <= now_ms => {
                due.releases.push(segment.id());
            }
            OffloadState::Committed(_, at_ms) => wake(at_ms.saturating_add(rules.lag_ms_of(segment))),
            OffloadState::Bookies => {
                let old_at = rules.age_max_ms.map(|age| segment.closed_ms.saturating_add(age));
                if rules.selects(segment, behind, now_ms) {
                    goes = Some(rules.is_asked(segment.id()));
                } else {
                    old_at.into_iter().chain(rules.leaves_wal_ms(segment)).for_each(&mut wake);
                }
            }
            OffloadState::Prepared(_) | OffloadState::Released(_) => {}
        }
        let retry_ms = goes.and_then(|_| retry_at(segment.id()));
        if let Some(until_ms) = retry_ms {
            if until_ms <= now_ms {
                again = again.or(Some(segment.id()));
            } else {
                wake(until_ms);
            }
            upload = upload.or_else(|| next.cut());
        } else if upload.is_none() {
            upload = next.take(segment, goes, &rules.compound_policy);
        }
    }
    if rules.uploading.is_none() {
        match upload.map_or_else(|| next.end(&rules.compound_policy, now_ms), Ok) {
            Ok(ledgers) => due.upload = ledgers,
            Err(at_ms) => wake(at_ms),
        }
        // Retry failed uploads only if nothing else needs uploading and no manual offload is running.
        if due.upload.is_empty() && rules.before.is_none() {
            due.upload.extend(again);
        }
    }
    due.unfinished = interrupted.into_values().collect();
    due
}

/// Collects consecutive small ledgers, oldest first, until they fill an object.
#[derive(Debug, Default)]
struct UploadGroup {
    ledgers: Vec<LedgerId>,
    bytes: u64,
    oldest_ms: u64,
    is_asked: bool,
}

impl UploadGroup {
    /// Considers the topic's next ledger for this group. `goes` is `None` if the ledger need not be offloaded
    /// yet, and otherwise says whether it was requested manually. Returns the ledgers of an upload once no
    /// more can join it.
    fn take(
        &mut self,
        segment: &Segment,
        goes: Option<bool>,
        rule: &CompoundPolicy,
    ) -> Option<Vec<LedgerId>> {
        let is_small = segment.bytes() < rule.below;
        let Some(is_asked) = goes else {
            // A small ledger that need not be offloaded yet may join later. Any other ledger ends the group,
            // because the ledgers of one object must be consecutive.
            let may_go_later = is_small && segment.offload == OffloadState::Bookies;
            return if may_go_later { None } else { self.cut() };
        };
        if !is_small {
            return self.cut().or_else(|| Some(vec![segment.id()]));
        }
        if self.ledgers.is_empty() {
            self.oldest_ms = segment.closed_ms;
        }
        self.ledgers.push(segment.id());
        self.bytes += segment.bytes();
        self.is_asked |= is_asked;
        let is_full = self.bytes >= rule.size || self.ledgers.len() >= COMPOUND_LEDGERS_MAX;
        is_full.then(|| std::mem::take(&mut self.ledgers))
    }

    /// Ends the group of consecutive small ledgers and returns them, if any.
    fn cut(&mut self) -> Option<Vec<LedgerId>> {
        Some(std::mem::take(&mut self.ledgers)).filter(|ledgers| !ledgers.is_empty())
    }

    /// Finishes the group after the topic's last closed ledger. Returns the ledgers to upload now, or else
    /// the time (ms since 1970) at which they are uploaded even if no more join them.
    fn end(self, rule: &CompoundPolicy, now_ms: u64) -> Result<Vec<LedgerId>, u64> {
        let at_ms = self.oldest_ms.saturating_add(rule.age_ms);
        if self.ledgers.is_empty() || self.is_asked || at_ms <= now_ms {
            Ok(self.ledgers)
        } else {
            Err(at_ms)
        }
    }
}
