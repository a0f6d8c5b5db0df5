//! Counts the progress of one drain, and estimates its end. No I/O.

use crate::repair::survey::Holdings;
use geminga_bookie_client::repair::drain::DrainRecord;
use geminga_common::clock::Mono;
use std::time::Duration;

/// The fixed cost of moving a ledger, as the bytes that could be copied in the same time.
const LEDGER_COST: u64 = 1 << 20;
/// Open ledgers count as a problem after this long. Their owners normally close them within 20 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Progress {
    pub(super) record: DrainRecord,
    /// When this leader began to work on the drain.
    begun: Mono,
    pass_begun: Mono,
    /// The cost of what the current pass has moved, in bytes.
    cost_moved: u64,
    /// The first problem of the current pass.
    problem: Option<String>,
}

impl Progress {
    pub(super) fn new(record: DrainRecord, now: Mono) -> Self {
        Self { record, begun: now, pass_begun: now, cost_moved: 0, problem: None }
    }

    /// Takes the result of a scan. `unreadable` is the key of a record that it could not decode.
    pub(super) fn begin_pass(&mut self, found: &Holdings, unreadable: Option<&str>, now: Mono) {
        self.pass_begun = now;
        self.cost_moved = 0;
        self.problem = None;
        let record = &mut self.record;
        record.ledgers_left = found.ledgers;
        record.bytes_left = found.bytes;
        record.open_ledgers = found.open;
        record.drained = found.ledgers == 0 && found.open == 0 && unreadable.is_none();
        record.seconds_left = None;
        if let Some(key) = unreadable {
            self.failed(format!("the record {key} cannot be decoded, and may name this bookie"));
        } else if let Some(owner) =
            found.open_owner.as_ref().filter(|_| found.ledgers == 0 && now >= self.begun + OPEN_TIMEOUT)
        {
            self.failed(format!(
                "a ledger of {owner} is still open. Check its broker's log and release, or unload it"
            ));
        }
    }

    /// Drops a problem of an earlier pass that did not occur again.
    pub(super) fn end_pass(&mut self) {
        self.record.problem = self.problem.take();
        self.record.seconds_left = None;
    }

    pub(super) fn moved(&mut self, ledgers: u64, bytes: u64, now: Mono) {
        let record = &mut self.record;
        record.ledgers_moved += ledgers;
        record.bytes_moved += bytes;
        // A ledger that closed after the scan is moved without having been counted.
        record.ledgers_left = record.ledgers_left.saturating_sub(ledgers);
        record.bytes_left = record.bytes_left.saturating_sub(bytes);
        self.cost_moved += ledgers * LEDGER_COST + bytes;
        if self.cost_moved > 0 && self.problem.is_none() {
            let cost_left = record.ledgers_left * LEDGER_COST + record.bytes_left;
            let elapsed = now.saturating_sub(self.pass_begun).as_secs_f64();
            record.seconds_left = Some((elapsed * cost_left as f64 / self.cost_moved as f64).ceil() as u64);
        }
    }

    /// Takes back bytes that were counted for a ledger whose move then failed.
    pub(super) fn not_moved(&mut self, bytes: u64) {
        self.record.bytes_moved -= bytes;
        self.record.bytes_left += bytes;
    }

    pub(super) fn failed(&mut self, why: String) {
        self.record.problem = Some(self.problem.get_or_insert(why).clone());
        self.record.seconds_left = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_estimate_extrapolates_the_current_pass() {
        let mut progress = Progress::new(DrainRecord { ledgers_moved: 7, ..DrainRecord::default() }, at(0));
        progress.begin_pass(&Holdings { ledgers: 4, bytes: 4 << 30, ..Holdings::default() }, None, at(100));
        progress.moved(1, 1 << 30, at(110));
        let DrainRecord { ledgers_moved, ledgers_left, seconds_left, .. } = progress.record;
        assert_eq!((ledgers_moved, ledgers_left, seconds_left), (8, 3, Some(30)));
    }

    #[test]
    fn an_open_ledger_becomes_a_problem_after_a_minute() {
        let open = Holdings { open: 1, open_owner: Some("orders".into()), ..Holdings::default() };
        let mut progress = Progress::new(DrainRecord::default(), at(0));
        for (seconds, found, is_problem) in
            [(59, &open, false), (60, &open, true), (61, &Holdings::default(), false)]
        {
            progress.begin_pass(found, None, at(seconds));
            progress.end_pass();
            assert_eq!(
                progress.record.problem.as_ref().is_some_and(|why| why.contains("orders")),
                is_problem
            );
            assert_eq!(progress.record.drained, found.open == 0);
        }
    }
}
