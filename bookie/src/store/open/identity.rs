//! Reads, creates and reconciles `FORMAT` and the `IDENTITY` files in both directories of each shard.
//!
//! Invariants:
//! - `FORMAT` is written last, so a store that has it also has its identities.
//! - The data directory's identity is written before the journal's, and shards increment their boot count one
//!   at a time. A crash thus leaves a copy at most one start behind; a larger gap means a rollback.

use super::misplaced_directories::{check_blank, check_directories};
use super::paths::is_data;
use super::{OpenError, Opening, ShardPaths};
use crate::format::identity::{Format, FormatError, Identity, PLAIN_VERSION};
use crate::injected_bugs::{InjectedBug, active};
use crate::store::files::{read_file, replace_file};
use geminga_common::disk::Disk;
use geminga_common::ids::Incarnation;
use geminga_common::rng::Rng;
use std::io;
use std::path::Path;

impl Opening<'_> {
    /// Rejects a wrong version, cluster or directory layout. Runs first, because files would otherwise appear
    /// lost.
    pub(super) fn refuse_others(&self) -> Result<(), OpenError> {
        match read_file(self.disk, &self.config.data_dir.join("FORMAT"))?.map(|bytes| Format::decode(&bytes))
        {
            Some(Err(FormatError::Newer(version))) => Err(OpenError::Newer(version)),
            Some(Ok(format)) if format.cluster != self.config.cluster => {
                Err(OpenError::OtherCluster(format.cluster))
            }
            Some(Ok(format)) => check_directories(self.disk, self.config, &format),
            Some(Err(FormatError::Corrupt)) => Ok(()),
            None => check_blank(self.disk, self.config),
        }
    }

    pub(super) fn format(&self) -> Result<Format, OpenError> {
        let config = self.config;
        let Some(bytes) = read_file(self.disk, &config.data_dir.join("FORMAT"))? else {
            // `FORMAT` is missing. A new store must not replace one that has data.
            for place in &self.shard_paths {
                for dir in [&place.data_dir, &place.data_dir.join("segments"), &place.journal_dir] {
                    if self.disk.list(dir)?.iter().any(|name| is_data(name)) {
                        return Err(OpenError::Format);
                    }
                }
            }
            return self.fresh();
        };
        let format = match Format::decode(&bytes) {
            Err(FormatError::Newer(version)) => return Err(OpenError::Newer(version)),
            Err(FormatError::Corrupt) => return Err(OpenError::Format),
            Ok(format) => format,
        };
        if format.encode() != bytes {
            // Rewrite `FORMAT` in the current version first, so that an older build refuses the store instead
            // of misreading newer files.
            replace_file(self.disk, &config.data_dir, "FORMAT", &format.encode())?;
        }
        Ok(format)
    }

    /// Formats a store: identities first, `FORMAT` last, so that a store with a `FORMAT` has its identities.
    fn fresh(&self) -> Result<Format, OpenError> {
        let shards = self.shard_paths[0].map.clone();
        let (data_dirs, journal_dirs) = self.config.directory_counts();
        let mut rng = self.config.seed.map_or_else(Rng::from_system, Rng::seeded);
        let store = rng.next_u64();
        let cluster = self.config.cluster.clone();
        let format = Format { version: PLAIN_VERSION, store, cluster, shards, data_dirs, journal_dirs };
        let incarnation = Incarnation(rng.next_u64() >> 1 | 1);
        for place in &self.shard_paths {
            let identity = Identity {
                store,
                incarnation,
                boot: 0,
                data_loss: false,
                journaled: false,
                shard: place.shard,
            };
            write_identity(self.disk, place, &identity)?;
        }
        replace_file(self.disk, &self.config.data_dir, "FORMAT", &format.encode())?;
        Ok(format)
    }

    /// Returns the identities of all shards, with the data-loss flag set where the copies are missing or
    /// inconsistent.
    pub(super) fn identities(&self, format: &Format) -> io::Result<Vec<Identity>> {
        let found: Vec<Option<Identity>> =
            self.shard_paths.iter().map(|place| self.identity(place, format)).collect::<io::Result<_>>()?;
        let incarnation = found
            .iter()
            .flatten()
            .map(|identity| identity.incarnation)
            .next()
            // All identities are lost. Use the incarnation from metadata, so that the store is recognised as
            // having lost data.
            .or(self.config.known)
            .unwrap_or_else(|| {
                // The incarnation is unknown, so draw one that no ledger refers to.
                let mut rng = self.config.seed.map_or_else(Rng::from_system, |s| Rng::seeded(s ^ 1));
                Incarnation(rng.next_u64() >> 1 | 1)
            });
        // If a shard's boot count is more than one behind the others, its directories were restored from an
        // older copy.
        let latest = found.iter().flatten().map(|identity| identity.boot).max().unwrap_or(0);
        let all = self.shard_paths.iter().zip(found).map(|(place, identity)| match identity {
            Some(identity) => {
                let back = identity.boot + 1 < latest;
                let lost = identity.data_loss || identity.incarnation != incarnation || back;
                Identity { data_loss: lost, incarnation, ..identity }
            }
            None => Identity {
                store: format.store,
                incarnation,
                boot: self.config.known_boot.max(1 << 20),
                data_loss: true,
                journaled: true,
                shard: place.shard,
            },
        });
        Ok(all.collect())
    }

    /// Brings all shards to the same boot count before it is incremented, so that a crash leaves none more
    /// than one start behind. Every shard has a manifest by now, so a started shard without one has lost it.
    pub(super) fn catch_up(&self, identities: &mut [Identity]) -> io::Result<()> {
        let latest = identities.iter().map(|identity| identity.boot).max().unwrap_or(0);
        for (place, identity) in self.shard_paths.iter().zip(identities) {
            if identity.boot < latest {
                identity.boot = latest;
                write_identity(self.disk, place, identity)?;
            }
        }
        Ok(())
    }

    fn identity(&self, place: &ShardPaths, format: &Format) -> io::Result<Option<Identity>> {
        let read = |dir: &Path| -> io::Result<Option<Identity>> {
            let bytes = read_file(self.disk, &dir.join("IDENTITY"))?;
            let identity = bytes.and_then(|bytes| Identity::decode(&bytes));
            Ok(identity.filter(|identity| (identity.store, identity.shard) == (format.store, place.shard)))
        };
        Ok(match (read(&place.data_dir)?, read(&place.journal_dir)?) {
            (Some(a), Some(b)) => {
                // Each start updates the data directory's `IDENTITY` before the journal directory's, so a
                // crash can leave its boot count one higher.
                let torn = a.boot == b.boot || a.boot == b.boot + 1;
                let sound = a.incarnation == b.incarnation && torn;
                let data_loss = a.data_loss || b.data_loss || !sound;
                if sound && a.boot > b.boot {
                    // Update the journal directory's `IDENTITY` now, so that the two boot counts never differ
                    // by two.
                    replace_file(self.disk, &place.journal_dir, "IDENTITY", &a.encode())?;
                }
                let journaled = a.journaled || b.journaled;
                Some(Identity { boot: a.boot.max(b.boot), data_loss, journaled, ..a })
            }
            (Some(one), None) | (None, Some(one)) => {
                let excused = active(InjectedBug::IdentityMissingOk);
                Some(Identity { data_loss: !excused, journaled: one.journaled && !excused, ..one })
            }
            (None, None) => None,
        })
    }
}

pub(in crate::store) fn write_identity(
    disk: &dyn Disk,
    place: &ShardPaths,
    identity: &Identity,
) -> io::Result<()> {
    replace_file(disk, &place.data_dir, "IDENTITY", &identity.encode())?;
    replace_file(disk, &place.journal_dir, "IDENTITY", &identity.encode())
}
