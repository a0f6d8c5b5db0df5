//! Decides which closed ledgers to upload, and which to delete from bookies. Pure.

use crate::managed_ledger::state::Segment;
use geminga_common::ids::LedgerId;
use geminga_offload::config::{TOGETHER_MAX, Together};
use geminga_offload::key::AttemptId;
use geminga_offload::state::Offload;
use std::collections::BTreeMap;

/// What policies and people ask about offloading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// Ledgers are offloaded, oldest first, while the topic has more bytes than this on bookies and behind; `None` is never.
    pub bytes_max: Option<u64>,
    /// Ledgers closed longer ago than this, in ms, are offloaded; `None` is never.
    pub age_max_ms: Option<u64>,
    /// How long offloaded ledgers also stay on bookies, ms.
    pub lag_ms: u64,
    /// Everything before this ledger is to be offloaded, because somebody asked for it.
    pub before: Option<LedgerId>,
    /// Everything up to this ledger was in the store once, and is to be again.
    pub again: Option<LedgerId>,
    /// The first and last of the ledgers that are being uploaded here.
    pub uploading: Option<(LedgerId, LedgerId)>,
    /// Which ledgers go together.
    pub together: Together,
}

impl Rules {
    /// Whether by these something is to be done about a chain of closed ledgers that nobody has open.
    pub fn has_due(&self, segments: &[Segment], now_ms: u64) -> bool {
        let due = due(segments, 0, self, now_ms, |_| None);
        !(due.unfinished.is_empty() && due.releases.is_empty() && due.upload.is_empty())
    }

    fn is_uploading(&self, ledger: LedgerId) -> bool {
        self.uploading.is_some_and(|(first, last)| (first..=last).contains(&ledger))
    }
}

/// So many closed ledgers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    /// Number of ledgers.
    pub ledgers: u64,
    /// Of all of them together.
    pub bytes: u64,
}

/// What is to be done now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Due {
    /// Attempts that nobody here works at, each by all of its ledgers.
    pub unfinished: Vec<Vec<LedgerId>>,
    /// Ledgers whose bookie copies are to go, once their objects were looked at.
    pub releases: Vec<LedgerId>,
    /// The next ledgers to upload, as one object.
    pub upload: Vec<LedgerId>,
    /// When time alone makes something due, ms since 1970.
    pub wake_ms: Option<u64>,
}

/// Decides over a chain of closed ledgers, oldest first. One that failed is `passed_over` until a time, then goes by itself once no
/// other is left to go: it holds up nothing newer.
pub fn due(
    segments: &[Segment],
    open_bytes: u64,
    rules: &Rules,
    now_ms: u64,
    passed_over: impl Fn(LedgerId) -> Option<u64>,
) -> Due {
    let mut due = Due::default();
    let mut wake = |at_ms: u64| due.wake_ms = Some(due.wake_ms.map_or(at_ms, |wake| wake.min(at_ms)));
    let mut behind = open_bytes + segments.iter().map(Segment::bytes).sum::<u64>();
    // Ended together, as they were prepared.
    let mut left: BTreeMap<AttemptId, Vec<LedgerId>> = BTreeMap::new();
    let (mut next, mut upload, mut again) = (Collecting::default(), None, None);
    for segment in segments {
        // As in Pulsar: all that is newer counts, this ledger included, wherever it is.
        let over = rules.bytes_max.is_some_and(|max| behind > max);
        behind -= segment.bytes();
        let mut goes = None;
        match &segment.offload {
            // An attempt of another owner, or of an earlier life of this one.
            Offload::Prepared(attempt) if !rules.is_uploading(segment.id()) => {
                left.entry(attempt.id).or_default().push(segment.id());
            }
            Offload::Committed(_, at_ms) if at_ms.saturating_add(rules.lag_ms) <= now_ms => {
                due.releases.push(segment.id());
            }
            Offload::Committed(_, at_ms) => wake(at_ms.saturating_add(rules.lag_ms)),
            Offload::Bookies => {
                let old_at = rules.age_max_ms.map(|age| segment.closed_ms.saturating_add(age));
                let old = old_at.is_some_and(|at| at <= now_ms);
                let asked = rules.before.is_some_and(|before| segment.id() < before)
                    || rules.again.is_some_and(|last| segment.id() <= last);
                if over || old || asked {
                    goes = Some(asked);
                } else {
                    old_at.into_iter().for_each(&mut wake);
                }
            }
            Offload::Prepared(_) | Offload::Released(_) => {}
        }
        let passed_until = goes.and_then(|_| passed_over(segment.id()));
        if let Some(until_ms) = passed_until {
            if until_ms <= now_ms {
                again = again.or(Some(segment.id()));
            } else {
                wake(until_ms);
            }
            upload = upload.or_else(|| next.cut());
        } else if upload.is_none() {
            upload = next.take(segment, goes, &rules.together);
        }
    }
    if rules.uploading.is_none() {
        match upload.map_or_else(|| next.end(&rules.together, now_ms), Ok) {
            Ok(ledgers) => due.upload = ledgers,
            Err(at_ms) => wake(at_ms),
        }
        // Somebody who asked waits for one attempt of each, not for the next ones.
        if due.upload.is_empty() && rules.before.is_none() {
            due.upload.extend(again);
        }
    }
    due.unfinished = left.into_values().collect();
    due
}

/// Ledgers that are to go, oldest first, until there are enough for an object.
#[derive(Debug, Default)]
struct Collecting {
    ledgers: Vec<LedgerId>,
    bytes: u64,
    oldest_ms: u64,
    is_asked: bool,
}

impl Collecting {
    /// Takes the next ledger of the chain, which goes (and was asked for by somebody) or does not. Answers an upload that nothing
    /// can be added to.
    fn take(&mut self, segment: &Segment, goes: Option<bool>, rule: &Together) -> Option<Vec<LedgerId>> {
        let is_small = segment.bytes() < rule.below;
        let Some(is_asked) = goes else {
            // One that does not go yet may later; one that is in the store, or on its way, ends what is consecutive.
            let may_go_later = is_small && segment.offload == Offload::Bookies;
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
        let is_full = self.bytes >= rule.size || self.ledgers.len() >= TOGETHER_MAX;
        is_full.then(|| std::mem::take(&mut self.ledgers))
    }

    /// What comes next is not consecutive to them: those there are go.
    fn cut(&mut self) -> Option<Vec<LedgerId>> {
        Some(std::mem::take(&mut self.ledgers)).filter(|ledgers| !ledgers.is_empty())
    }

    /// No ledger is left that could be added now: what goes, or when it does although no other came, ms since 1970.
    fn end(self, rule: &Together, now_ms: u64) -> Result<Vec<LedgerId>, u64> {
        let at_ms = self.oldest_ms.saturating_add(rule.age_ms);
        if self.ledgers.is_empty() || self.is_asked || at_ms <= now_ms {
            Ok(self.ledgers)
        } else {
            Err(at_ms)
        }
    }
}
