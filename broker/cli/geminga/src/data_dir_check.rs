//! Checks that a standalone server's metadata and bookie store belong together. An acknowledged message needs
//! both: the metadata names its ledger, and the store holds its bytes. If either were missing or replaced,
//! the server would look healthy although it has lost data.
//!
//! As in a cluster, the metadata holds the bookie's record under `b/{id}`, with its incarnation and boot
//! count (number of starts). The record is written at every start, after the store opens and before anything
//! is served. On the first start, the metadata is created before the store.
//!
//! | Metadata | Store | Result |
//! |---|---|---|
//! | no file, or an empty file | none | first start |
//! | no file, or an empty file | exists | refused: the metadata is lost |
//! | empty | none | the first start was interrupted before it created the store; continue |
//! | empty | no ledgers | the first start was interrupted before it wrote the record; continue |
//! | empty | has ledgers | refused: wrong metadata |
//! | ledgers, no record | none | refused: the store is lost |
//! | ledgers, no record | exists | accepted: written by a version that had no record |
//! | record | none | refused: the store is lost |
//! | record | other incarnation | refused: wrong store |
//! | record | same incarnation, lower boot count | refused: the store was rolled back |
//! | record | same incarnation | normal start |
//! | record | has accepted the loss of the recorded incarnation | first start after `accept-loss` |
//! | record | all identity files lost | opened with data loss, as the recorded incarnation |
//! | record with another name | any | refused: the bookie was renamed |
//! | ledger id counter below a stored ledger | exists | refused: the metadata was rolled back |
//!
//! The boot count cannot reveal a metadata rollback, because a start that is interrupted before it writes the
//! record looks the same. Ledger ids can: every process leases a block of ids before it creates a ledger. The
//! checks before the store is opened change nothing in it.

use crate::failure;
use anyhow::Result;
use geminga_bookie::{Bookie, Health, StoreIdentity};
use geminga_bookie_client::ledgers::{next_unleased, raise_ids};
use geminga_bookie_client::registry::record::{BookieRecord, Labels, NodeState};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{BookieId, Incarnation, LedgerId};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{
    Compare, MetaError, MetadataStore, Op, Revision, Txn, TxnOutcome, cluster_level as level,
};
use std::path::PathBuf;

/// What a standalone server's metadata says about its bookie store.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Expected {
    /// The metadata file does not exist.
    Missing,
    /// No ledger was ever created.
    Empty,
    /// Ledgers were created, but there is no bookie record.
    Unregistered,
    /// The bookie's record in the metadata.
    Record(BookieRecord),
    /// The only bookie record has a different bookie name, given here.
    Renamed(String),
}

/// Why a standalone server's metadata and its bookie store do not belong together.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum Mismatch {
    #[error("the metadata file is missing, but the store exists")]
    MetadataMissing,
    #[error("the metadata is empty, but the store holds ledgers")]
    MetadataEmpty,
    #[error("the store is missing, but the metadata refers to it")]
    StoreMissing,
    #[error("the metadata expects store incarnation {known}, but found {found}")]
    OtherStore { known: String, found: String },
    #[error("the store is an older copy: it has started {found} times, but the metadata records {known}")]
    OlderCopy { known: u64, found: u64 },
    #[error("the metadata expects a bookie named {0}; set bookie.id to that name")]
    Renamed(String),
    #[error(
        "the store holds ledger {found}, but the metadata has only assigned ids below {known}: it is an \
         older copy, and messages published since then would be missing. If there is no newer copy, \
         --serve-damaged continues with this one"
    )]
    OlderMetadata { known: LedgerId, found: LedgerId },
}

/// Compares the metadata with the store's identity, which can be read without opening the store.
fn compare(known: &Expected, store: &StoreIdentity) -> Result<(), Mismatch> {
    match (known, store) {
        (Expected::Renamed(name), _) => Err(Mismatch::Renamed(name.clone())),
        (Expected::Missing | Expected::Empty, StoreIdentity::Nothing) => Ok(()),
        (Expected::Missing, _) => Err(Mismatch::MetadataMissing),
        (Expected::Unregistered | Expected::Record(_), StoreIdentity::Nothing) => Err(Mismatch::StoreMissing),
        (Expected::Record(record), StoreIdentity::Store { incarnation, boot, former }) => {
            let boot = *boot;
            if record.incarnation != *incarnation && !former.contains(&record.incarnation) {
                let known = record.incarnation.to_string();
                let found = incarnation.to_string();
                Err(Mismatch::OtherStore { known, found })
            } else if record.boot > boot {
                Err(Mismatch::OlderCopy { known: record.boot, found: boot })
            } else {
                Ok(())
            }
        }
        // There are no two identities to compare. The remaining checks run once the bookie store is open.
        (Expected::Empty | Expected::Unregistered, _) | (Expected::Record(_), StoreIdentity::Damaged) => {
            Ok(())
        }
    }
}

/// Checks that the metadata and the bookie store in a standalone server's data directory belong together.
pub(crate) struct DataDirCheck {
    pub(crate) metadata_path: PathBuf,
    pub(crate) store_path: PathBuf,
    pub(crate) keys: Keys,
    pub(crate) id: BookieId,
}

/// What [`DataDirCheck::check`] read from the metadata about the bookie store. [`DataDirCheck::register`]
/// needs it to update the bookie's record.
pub(crate) struct CheckResult {
    known: Expected,
    revision: Option<Revision>,
}

impl DataDirCheck {
    fn refused(&self, why: &Mismatch) -> anyhow::Error {
        let metadata = self.metadata_path.display();
        let store = self.store_path.display();
        failure::coded(
            Code::DATA_DIRECTORY_FOREIGN,
            format_args!(
                "the metadata in {metadata} and the store in {store} do not belong together: {why}. Restore \
                 both from the same backup, or start with an empty --data-dir"
            ),
        )
    }

    /// Rejects a store without a metadata file. Call this before opening the metadata, which creates the
    /// file.
    pub(crate) fn check_files(&self, has_metadata: bool, store: &StoreIdentity) -> Result<()> {
        let known = if has_metadata { Expected::Empty } else { Expected::Missing };
        compare(&known, store).map_err(|why| self.refused(&why))
    }

    /// The store's incarnation according to the metadata.
    pub(crate) fn expected_incarnation(checked: &CheckResult) -> Option<Incarnation> {
        match &checked.known {
            Expected::Record(record) => Some(record.incarnation),
            _ => None,
        }
    }

    /// How many times the store has started, according to the metadata.
    pub(crate) fn expected_boots(checked: &CheckResult) -> u64 {
        match &checked.known {
            Expected::Record(record) => record.boot,
            _ => 0,
        }
    }

    /// Checks that the store is the one that the metadata expects. Call this before opening the store.
    pub(crate) async fn check(
        &self,
        metadata: &dyn MetadataStore,
        store: &StoreIdentity,
    ) -> Result<CheckResult> {
        let checked = self.read_expected(metadata).await?;
        compare(&checked.known, store).map_err(|why| self.refused(&why))?;
        Ok(checked)
    }

    async fn read_expected(&self, metadata: &dyn MetadataStore) -> Result<CheckResult> {
        let failed =
            |error: MetaError| failure::about(&error, "reading the metadata in", &self.metadata_path);
        let all = metadata.list(&self.keys.bookies_prefix(), None, 16).await.map_err(failed)?;
        let mine = self.keys.bookie(&self.id);
        if let Some(stored) = all.iter().find(|stored| stored.key == mine) {
            let record = BookieRecord::decode(&stored.value).map_err(|error| {
                let path = self.metadata_path.display();
                let text = format!(
                    "the record of bookie {} in {path}: {error}; a newer version may have written it",
                    self.id
                );
                failure::coded(Code::FORMAT_TOO_NEW, text)
            })?;
            return Ok(CheckResult { known: Expected::Record(record), revision: Some(stored.mod_revision) });
        }
        let other = all.iter().find_map(|stored| self.keys.bookie_of_key(&stored.key));
        let known = match other {
            Some(other) => Expected::Renamed(other.to_string()),
            None if metadata.get(&self.keys.ids()).await.map_err(failed)?.is_some() => Expected::Unregistered,
            None => Expected::Empty,
        };
        Ok(CheckResult { known, revision: None })
    }

    /// Checks that the metadata's id counter is above every ledger id in the store. If it is not and
    /// `accept_rollback` is set, raises the counter so that new ledgers do not collide with stored ones.
    async fn check_ledger_ids(
        &self,
        metadata: &dyn MetadataStore,
        bookie: &Bookie,
        accept_rollback: bool,
    ) -> Result<()> {
        let failed =
            |error: MetaError| failure::about(&error, "reading the metadata in", &self.metadata_path);
        let key = self.keys.ids();
        let known = next_unleased(metadata, &key).await.map_err(failed)?;
        let found = LedgerId(bookie.stats().highest_ledger);
        if found < known {
            return Ok(());
        }
        let older = Mismatch::OlderMetadata { known, found };
        if !accept_rollback {
            return Err(self.refused(&older));
        }
        tracing::error!(
            code = %Code::DATA_DIRECTORY_FOREIGN, metadata = %self.metadata_path.display(),
            "starting because of --serve-damaged, although {older}"
        );
        raise_ids(metadata, &key, found).await.map_err(failed)
    }

    /// Runs the checks that need the open store, then updates the bookie's record.
    pub(crate) async fn register(
        &self,
        metadata: &dyn MetadataStore,
        checked: CheckResult,
        bookie: &Bookie,
        accept_rollback: bool,
    ) -> Result<()> {
        let former = bookie.accepted_losses().iter().map(|loss| loss.incarnation).collect();
        let opened = StoreIdentity::Store { incarnation: bookie.incarnation(), boot: bookie.boot(), former };
        compare(&checked.known, &opened).map_err(|why| self.refused(&why))?;
        if checked.known == Expected::Empty && bookie.stats().ledgers > 0 {
            return Err(self.refused(&Mismatch::MetadataEmpty));
        }
        self.check_ledger_ids(metadata, bookie, accept_rollback).await?;
        let lost = *bookie.health().borrow() == Health::DataLoss;
        if lost {
            tracing::error!(
                code = %Code::DATA_LOSS,
                store = %self.store_path.display(),
                "the store has lost data: it serves the remaining entries and accepts no writes; `geminga \
                 bookie inspect` shows what is missing"
            );
        }
        for loss in bookie.accepted_losses() {
            tracing::warn!(
                code = %Code::LOST_FOR_GOOD, store = %self.store_path.display(),
                incarnation = %loss.incarnation, at_ms = loss.at_ms, lost = %loss.lines.join("; "),
                "this store has an accepted data loss; reads of the affected entries report them as lost"
            );
        }
        let record = BookieRecord {
            incarnation: bookie.incarnation(),
            boot: bookie.boot(),
            // The bookie needs no address, because only this process calls it.
            address: String::new(),
            labels: Labels::default(),
            state: if lost { NodeState::DataLoss } else { NodeState::ReadWrite },
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: *bookie.damage().borrow(),
            // The record's disk space state is never updated, because there is no other bookie to place
            // ledgers on.
            room: *bookie.disk_space().borrow(),
        };
        let key = self.keys.bookie(&self.id);
        let condition = match checked.revision {
            Some(revision) => Compare::ModRevision(key.clone(), revision),
            None => Compare::Absent(key.clone()),
        };
        let mut ops = vec![Op::put(key, record.encode()), level::announce_bookie(&self.keys, &self.id)];
        if checked.known == Expected::Empty {
            ops.push(level::set_to_supported(&self.keys));
        }
        match metadata.txn(Txn { compares: vec![condition], ops }).await {
            Ok(TxnOutcome::Committed(_)) => Ok(()),
            Ok(TxnOutcome::CompareFailed) => Err(failure::coded(
                Code::INTERNAL,
                "the bookie's metadata record changed although this process has locked the data directory",
            )),
            Err(error) => Err(failure::coded(
                error.code(),
                format_args!("writing the store's record to {}: {error}", self.metadata_path.display()),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(incarnation: u64, boot: u64) -> Expected {
        Expected::Record(BookieRecord {
            incarnation: Incarnation(incarnation),
            boot,
            address: String::new(),
            labels: Labels::default(),
            state: NodeState::ReadWrite,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        })
    }

    fn store(incarnation: u64, boot: u64) -> StoreIdentity {
        StoreIdentity::Store { incarnation: Incarnation(incarnation), boot, former: Vec::new() }
    }

    #[test]
    fn an_interrupted_first_start_can_continue() {
        assert_eq!(compare(&Expected::Missing, &StoreIdentity::Nothing), Ok(()));
        assert_eq!(compare(&Expected::Empty, &StoreIdentity::Nothing), Ok(()));
        for boot in [0, 1, 7] {
            assert_eq!(compare(&Expected::Empty, &store(1, boot)), Ok(()));
        }
        assert_eq!(compare(&known(1, 1), &store(1, 1)), Ok(()));
        assert_eq!(compare(&known(1, 1), &store(1, 9)), Ok(()), "interrupted starts");
        assert_eq!(compare(&Expected::Unregistered, &store(1, 3)), Ok(()), "written without a record");
    }

    #[test]
    fn missing_or_foreign_data_is_refused() {
        let refused = |known: Expected, store| compare(&known, &store).unwrap_err();
        for there in [store(1, 1), StoreIdentity::Damaged] {
            assert_eq!(refused(Expected::Missing, there), Mismatch::MetadataMissing);
        }
        assert_eq!(refused(known(1, 1), StoreIdentity::Nothing), Mismatch::StoreMissing);
        assert_eq!(refused(Expected::Unregistered, StoreIdentity::Nothing), Mismatch::StoreMissing);
        assert!(matches!(refused(known(1, 1), store(2, 5)), Mismatch::OtherStore { .. }));
        assert_eq!(refused(known(1, 9), store(1, 8)), Mismatch::OlderCopy { known: 9, found: 8 });
        assert_eq!(refused(Expected::Renamed("a".into()), store(1, 8)), Mismatch::Renamed("a".into()));
    }

    #[test]
    fn a_store_matches_its_former_incarnations_after_an_accepted_loss() {
        let former = vec![Incarnation(1), Incarnation(2)];
        let accepted =
            |boot| StoreIdentity::Store { incarnation: Incarnation(3), boot, former: former.clone() };
        for before in [1, 2, 3] {
            assert_eq!(compare(&known(before, 5), &accepted(6)), Ok(()));
        }
        assert!(matches!(compare(&known(4, 5), &accepted(6)), Err(Mismatch::OtherStore { .. })));
        assert!(matches!(compare(&known(2, 9), &accepted(6)), Err(Mismatch::OlderCopy { .. })));
    }
}
