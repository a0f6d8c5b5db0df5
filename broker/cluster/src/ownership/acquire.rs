//! The state machine that acquires a bundle. It does no I/O: it returns the next read or commit, and the
//! caller passes in the result.
//!
//! One transaction acquires a bundle. It requires that the owner key (absent, left by this same broker, or
//! offered in a hand-over) and the epoch counter are unchanged since they were read. It writes the owner key
//! under the session's lease and increments the counter. So only one of several competing brokers wins, and
//! every acquisition raises the epoch, whatever happened to leases in between.
//!
//! A split deletes the counter of the bundle that it replaces. A bundle without a counter is therefore acquired
//! only if it is in its namespace's boundaries, and the transaction compares the namespace's record too.
//!
//! If the outcome of the commit is unknown, the owner key is read again. The commit succeeded if the key
//! holds this acquisition's value. If it does not and the counter is unchanged, the same transaction is sent
//! again; its conditions ensure that it applies at most once.

use super::record::{Member, Owner, decode_epoch, encode_epoch};
use bytes::Bytes;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{Compare, LeaseId, MetaError, Op, Record, Revision, Txn, TxnOutcome};

/// Maximum commits per acquisition. A commit is retried after a conflict or an unknown outcome.
const ROUNDS_MAX: u32 = 16;

/// The next step in acquiring a bundle, for the caller to carry out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Read the owner key and pass the result to [`Acquisition::on_owner_read`].
    ReadOwner,
    /// Read the epoch counter and pass the result to [`Acquisition::on_counter_read`].
    ReadCounter,
    /// Read the namespace's record and pass the result to [`Acquisition::on_namespace_read`].
    ReadNamespace,
    /// Commit the transaction and pass the result to [`Acquisition::on_commit`].
    Commit(Txn),
    /// The acquisition has finished.
    Done(Outcome),
}

/// The result of an attempt to acquire a bundle.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// This broker owns the bundle, and the owner key holds this value.
    Local(Owner),
    /// Another broker owns the bundle.
    Remote(Owner),
    /// The lease has ended, so nothing acquired under it is valid.
    LeaseGone,
    /// The namespace has no such bundle.
    NoSuchBundle,
    /// The metadata store failed, a record is invalid, or there were too many conflicts. Retry later.
    Undecided(String),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Owner,
    /// The bundle's epoch counter is read next. Holds the value that was read from the bundle's owner key.
    Counter(Option<Bytes>),
    /// The bundle has no counter, so its namespace is read next.
    Namespace(Option<Bytes>),
    Commit {
        previous: Option<Bytes>,
        counter: Counter,
    },
    Done(Outcome),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Counter {
    /// The counter's revision, and the last epoch.
    Stored(Revision, OwnerEpoch),
    /// There is no counter, and the namespace's record had the bundle at this revision and incarnation.
    Absent(Revision, u64),
}

impl Counter {
    fn next_epoch(self) -> OwnerEpoch {
        match self {
            Self::Stored(_, last) => OwnerEpoch(last.0 + 1),
            Self::Absent(_, incarnation) => OwnerEpoch(incarnation + 1),
        }
    }
}

/// The broker that tries to acquire a bundle.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Candidate {
    /// This broker's id and URLs.
    pub member: Member,
    /// Random id of this broker process.
    pub process: u64,
    /// The broker's metadata lease, to which the bundle's owner key is attached.
    pub lease: LeaseId,
    /// Random id of this attempt to acquire the bundle.
    pub acquisition_id: u64,
    /// In a hand-over, the acquisition id in the owner key that this broker may replace.
    pub predecessor: Option<u64>,
}

/// The metadata keys that record a bundle's ownership.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BundleKeys {
    /// The key that names the bundle's owner: `owner/{bundle}`.
    pub owner: String,
    /// The key of the bundle's epoch counter: `bd/{bundle}`.
    pub counter: String,
    /// The key of the namespace's record, which holds the bundle boundaries.
    pub namespace: String,
}

/// An attempt in progress to become the owner of a bundle.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Acquisition {
    keys: BundleKeys,
    candidate: Candidate,
    phase: Phase,
    rounds: u32,
}

impl Acquisition {
    /// Starts an attempt to make `candidate` the owner of a bundle.
    #[must_use]
    pub fn new(keys: BundleKeys, candidate: Candidate) -> Self {
        Self { keys, candidate, phase: Phase::Owner, rounds: 0 }
    }

    /// The metadata keys of the bundle's owner and epoch counter.
    #[must_use]
    pub fn keys(&self) -> &BundleKeys {
        &self.keys
    }

    /// The read or commit that the caller must carry out next, or the final outcome.
    #[must_use]
    pub fn step(&self) -> Step {
        match &self.phase {
            Phase::Owner => Step::ReadOwner,
            Phase::Counter(_) => Step::ReadCounter,
            Phase::Namespace(_) => Step::ReadNamespace,
            Phase::Commit { previous, counter } => Step::Commit(self.txn(previous.as_ref(), *counter)),
            Phase::Done(outcome) => Step::Done(outcome.clone()),
        }
    }

    fn owner_record(&self, epoch: OwnerEpoch) -> Owner {
        let Candidate { member, process, acquisition_id, .. } = self.candidate.clone();
        Owner { epoch, process, acquisition_id, member }
    }

    fn txn(&self, previous: Option<&Bytes>, counter: Counter) -> Txn {
        let BundleKeys { owner, counter: counter_key, namespace } = self.keys.clone();
        let epoch = counter.next_epoch();
        let owner_unchanged = match previous {
            None => Compare::Absent(owner.clone()),
            Some(value) => Compare::ValueIs(owner.clone(), value.clone()),
        };
        let mut compares = vec![owner_unchanged];
        match counter {
            Counter::Stored(revision, _) => {
                compares.push(Compare::ModRevision(counter_key.clone(), revision))
            }
            Counter::Absent(revision, _) => {
                compares.extend([
                    Compare::Absent(counter_key.clone()),
                    Compare::ModRevision(namespace, revision),
                ]);
            }
        }
        let value = self.owner_record(epoch).encode();
        Txn {
            compares,
            ops: vec![
                Op::Put { key: owner, value, lease: Some(self.candidate.lease) },
                Op::put(counter_key, encode_epoch(epoch)),
            ],
        }
    }

    fn done(&mut self, outcome: Outcome) {
        self.phase = Phase::Done(outcome);
    }

    fn retry(&mut self, why: &str) {
        self.rounds += 1;
        if self.rounds >= ROUNDS_MAX {
            self.done(Outcome::Undecided(why.to_owned()));
        } else {
            self.phase = Phase::Owner;
        }
    }

    /// Handles the result of reading the owner key.
    pub fn on_owner_read(&mut self, read: Result<Option<Record>, MetaError>) {
        if self.phase != Phase::Owner {
            return;
        }
        match read {
            Ok(None) => self.phase = Phase::Counter(None),
            Ok(Some(record)) => match Owner::decode(&record.value) {
                // The owner key holds the ids of this attempt, so its earlier commit with an unknown outcome
                // succeeded.
                Ok(owner)
                    if owner.process == self.candidate.process
                        && owner.acquisition_id == self.candidate.acquisition_id =>
                {
                    self.done(Outcome::Local(owner));
                }
                // The key was left by an earlier process or an earlier acquisition of this broker. Neither is
                // still valid, so overwrite it.
                Ok(owner) if owner.member.id == self.candidate.member.id => {
                    self.phase = Phase::Counter(Some(record.value));
                }
                Ok(owner) if Some(owner.acquisition_id) == self.candidate.predecessor => {
                    self.phase = Phase::Counter(Some(record.value));
                }
                Ok(owner) => self.done(Outcome::Remote(owner)),
                Err(error) => self.done(Outcome::Undecided(error.to_string())),
            },
            Err(error) => self.done(Outcome::Undecided(error.to_string())),
        }
    }

    /// Handles the result of reading the epoch counter.
    pub fn on_counter_read(&mut self, read: Result<Option<Record>, MetaError>) {
        let Phase::Counter(previous) = &self.phase else { return };
        let previous = previous.clone();
        match read {
            Ok(None) => self.phase = Phase::Namespace(previous),
            Ok(Some(record)) => match decode_epoch(&record.value) {
                Ok(last) => {
                    self.phase =
                        Phase::Commit { previous, counter: Counter::Stored(record.mod_revision, last) }
                }
                Err(error) => self.done(Outcome::Undecided(error.to_string())),
            },
            Err(error) => self.done(Outcome::Undecided(error.to_string())),
        }
    }

    /// Handles the result of reading the namespace: its revision and incarnation, or `None` if it has no such bundle.
    pub fn on_namespace_read(&mut self, read: Result<Option<(Revision, u64)>, String>) {
        let Phase::Namespace(previous) = &self.phase else { return };
        self.phase = match read {
            Ok(Some((revision, incarnation))) => {
                Phase::Commit { previous: previous.clone(), counter: Counter::Absent(revision, incarnation) }
            }
            Ok(None) => Phase::Done(Outcome::NoSuchBundle),
            Err(error) => Phase::Done(Outcome::Undecided(error)),
        };
    }

    /// Handles the result of the transaction that writes the owner key and the epoch counter.
    pub fn on_commit(&mut self, result: Result<TxnOutcome, MetaError>) {
        let Phase::Commit { counter, .. } = &self.phase else { return };
        let epoch = counter.next_epoch();
        match result {
            Ok(TxnOutcome::Committed(_)) => self.done(Outcome::Local(self.owner_record(epoch))),
            Ok(TxnOutcome::CompareFailed) => {
                self.retry("cannot acquire the bundle: too many conflicts with other brokers")
            }
            Err(MetaError::LeaseGone(_)) => self.done(Outcome::LeaseGone),
            Err(MetaError::Unknown(why)) => self.retry(&why),
            Err(error @ (MetaError::Unavailable(_) | MetaError::Invalid(_) | MetaError::TooLarge(_))) => {
                self.done(Outcome::Undecided(error.to_string()));
            }
        }
    }
}
