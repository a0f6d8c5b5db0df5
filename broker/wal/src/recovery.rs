//! Fences the writer of a write-ahead log with a seal, and flushes the log objects before the seal.

use crate::change::{self, Change};
use crate::deps::Deps;
use crate::error::WalError;
use crate::format::{self, HEADER_LEN, Piece};
use crate::injected_bugs::{InjectedBug, active};
use crate::manifest::Manifest;
use crate::metadata;
use crate::objects::{LogObject, Objects};
use crate::reader::Reader;
use crate::record::{Garbage, Numbers, State, WINDOW, WalId, WalRecord};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use geminga_common::metadata::Op;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A recovery renews its claim at this interval, unless it has made no progress for [`STALLED_AFTER`].
const RENEWAL_INTERVAL: Duration = Duration::from_millis(800);
const STALLED_AFTER: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PARALLEL_READS: usize = 32;

/// Seals the log if necessary. The reader then has every entry that was or will be acknowledged. It is safe against a live
/// writer and other recoveries, waits for both stores without a limit, and may be cancelled.
///
/// # Errors
/// The log does not exist, or an object that it needs is missing or corrupt. It stays unsealed.
pub(crate) async fn recover(deps: &Arc<Deps>, wal: WalId) -> Result<Reader, WalError> {
    let at = Objects { deps, wal };
    let _only_recovery = deps.recovery_lock(wal).lock_owned().await;
    let mut record = claim(at).await?;
    while record.state() != State::Sealed {
        let sealed = tokio::select! {
            biased;
            sealed = seal(at, &record) => sealed,
            error = renew_claim(at) => Err(error),
        };
        let attempt = match sealed {
            Ok(Some((record, manifest))) => {
                deps.counters.recoveries.fetch_add(1, Relaxed);
                return Ok(Reader::with(deps, wal, &record, manifest));
            }
            other => other,
        };
        // After another recovery's commit, the sweep may delete what this one has been reading.
        record = metadata::load(at).await?;
        if record.state() != State::Sealed {
            attempt?;
        }
    }
    let (record, manifest) = metadata::with_manifest(at, record).await?;
    Ok(Reader::with(deps, wal, &record, manifest))
}

/// Freezes the log, or waits while another process recovers it. Two recoveries are safe, but share the link. Returns a
/// record that is not open.
async fn claim(at: Objects<'_>) -> Result<WalRecord, WalError> {
    let keys = &at.deps.keys;
    let mut seen = None;
    let mut deadline = Instant::now();
    loop {
        let (mut record, revision) = metadata::load_with_revision(at).await?;
        if record.state() == State::Sealed {
            return Ok(record);
        }
        if seen.replace(revision) != Some(revision) {
            at.deps.progress.advanced();
            deadline = Instant::now() + at.deps.config.claim_lifetime;
        }
        let mut ops = Vec::new();
        if record.state() == State::Open {
            record.set_state(State::Recovering);
            ops = vec![Op::delete(keys.open_wal(at.wal.0)), Op::put(keys.due_wal(at.wal.0), "")];
        } else if Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        if metadata::replace(at, revision, &record, ops).await {
            return Ok(record);
        }
    }
}

/// Writes the record again from time to time, which shows other processes that this recovery advances.
async fn renew_claim(at: Objects<'_>) -> WalError {
    let rewrite = |record: &mut WalRecord| (record.state() == State::Recovering).then(Vec::new);
    loop {
        sleep(RENEWAL_INTERVAL).await;
        if at.deps.progress.is_advancing(STALLED_AFTER)
            && let Err(error) = metadata::update(at, rewrite).await
        {
            return error;
        }
    }
}

/// `None` if the result must be taken from the record.
async fn seal(at: Objects<'_>, base: &WalRecord) -> Result<Option<(WalRecord, Manifest)>, WalError> {
    let manifest = at.manifest(base).await?;
    let mut log = Log { at, pieces: Vec::new(), lost_races: 0, barrier: None };
    let floor = log.read_to_seal(base.floor).await?;
    let first = match base.uploaders.first() {
        Some(writer) if active(InjectedBug::SharedNames) => Some(*writer),
        _ => change::register(at, base).await?,
    };
    let Some(first) = first else { return Ok(None) };
    let after = floor + u64::from(!active(InjectedBug::SweepSeal))..floor + WINDOW as u64;
    let barrier = log.barrier.filter(|it| *it >= after.end).map(|it| it..it + 1);
    let garbage = Garbage {
        logs: barrier.into_iter().chain([after]).map(Numbers::of_log).collect(),
        ..Garbage::default()
    };
    let manifest = Manifest { floor, ..manifest };
    let change =
        Change { state: State::Recovering, first, manifest, pieces: log.pieces, generation: 1, garbage };
    let outcome = change::apply(at, change).await;
    if outcome.is_current || active(InjectedBug::KeepLostResult) {
        return Ok(Some((outcome.record, outcome.uploaded)));
    }
    change::abandon(at, outcome.names, None).await.map(|()| None)
}

/// The unflushed part of a log.
struct Log<'a> {
    at: Objects<'a>,
    pieces: Vec<Piece>,
    /// How often the writer has taken the number that this recovery tried to seal.
    lost_races: u32,
    /// A seal ahead of the writer.
    barrier: Option<u64>,
}

impl Log<'_> {
    /// Returns the number of the first seal.
    async fn read_to_seal(&mut self, floor: u64) -> Result<u64, WalError> {
        let at = self.at;
        let mut number = floor;
        let mut ahead = stream::iter(floor..).map(move |number| at.read_log(number)).buffered(PARALLEL_READS);
        while let Some(read) = ahead.next().await {
            let mut object = read?;
            let mut refusals = 0;
            while let LogObject::Absent = object {
                if at.create(number, &format::seal(at.wal, number)).await {
                    return Ok(number);
                }
                if active(InjectedBug::AdvanceAfterConflict) {
                    break;
                }
                object = at.read_log(number).await?;
                match object {
                    LogObject::Absent => {
                        at.deps.back_off(refusals, "a seal conflicts with another request").await
                    }
                    LogObject::Data(_) => self.overtake(number).await,
                    LogObject::Seal => {}
                }
                refusals += 1;
            }
            match object {
                LogObject::Seal => break,
                LogObject::Data(object) => self.add(number, &object)?,
                LogObject::Absent => {}
            }
            number += 1;
        }
        Ok(number)
    }

    /// A live writer can store log objects faster than a recovery finds their end, so this puts a seal in its way.
    async fn overtake(&mut self, number: u64) {
        if self.barrier.is_none() {
            self.lost_races += 1;
            let ahead = number + (4 << self.lost_races.min(16));
            self.barrier = self.at.create(ahead, &format::seal(self.at.wal, ahead)).await.then_some(ahead);
        }
    }

    fn add(&mut self, number: u64, object: &Bytes) -> Result<(), WalError> {
        let pieces = format::pieces(&object.slice(HEADER_LEN..), self.at.deps.config.run_bytes);
        let intact = pieces.filter(|all| all.iter().all(|it| format::entries(it).is_some()));
        self.pieces.extend(intact.ok_or_else(|| WalError::Corrupt(self.at.log_key(number)))?);
        Ok(())
    }
}
