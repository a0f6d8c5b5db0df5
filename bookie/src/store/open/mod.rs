//! Opens a store: checks its identity, detects losses and replays the journal.
//!
//! A store has one `FORMAT`, in its first data directory. Each shard has one directory for identity, manifest
//! and segments, and one for identity and journal.
//!
//! Opening runs on one thread and holds the locks of all directories. All shards are checked before any boot
//! count is incremented. A refused store is therefore unchanged, except for crash recovery of a lagging
//! identity or of the manifest.
//!
//! | File | Contents |
//! |---|---|
//! | `error` | [`OpenError`] |
//! | `paths` | the directories of each shard; identifying a store without opening it |
//! | `misplaced_directories` | detects mixed-up directories |
//! | `identity` | `FORMAT` and `IDENTITY` |
//! | `added_shards` | gives a store more shards |
//! | `inventory` | reads a shard's state and finds missing data |
//! | `start` | replay, a new journal file, removal of orphaned files |

mod added_shards;
mod error;
mod identity;
mod inventory;
mod misplaced_directories;
mod paths;
mod start;
#[cfg(test)]
mod tests;

use crate::Config;
use crate::format::accepted_losses::AcceptedLoss;
use crate::format::identity::Format;
use crate::segments::HandleCache;
use crate::shard::Status;
use crate::store::disk_space::cut_ballast;
use crate::store::files::read_file;
use crate::store::loss_detection::{self, Losses, Lost};
use crate::store::{Locks, Store, accept_loss, is_full};
pub use error::OpenError;
use geminga_common::clock::Clock;
use geminga_common::disk::Disk;
use geminga_common::error::Code;
pub(super) use identity::write_identity;
use inventory::Found;
pub(crate) use misplaced_directories::check_directories;
pub(crate) use paths::{ShardPaths, shard_paths};
pub use paths::{StoreIdentity, identify_store, stored_shards};
use paths::{shard_map, stored_format};
use std::io;
use std::sync::Arc;

/// What a store is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// Open the store to serve requests.
    Serve,
    /// Open the store read-only, to show what remains after a data loss.
    View,
    /// Open the store to accept a data loss. The data-loss flag is made durable in every shard before any
    /// other change. `seen` means that corruption was found or metadata shows a loss, even if no file is
    /// missing.
    Accept { seen: bool },
}

/// Opens all shards, formatting a blank store. If one shard has lost data, all enter the data-loss state.
/// Otherwise the store gets the shards that it lacks.
pub(crate) fn open_all(
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<Vec<Store>, OpenError> {
    config.validate()?;
    let lacks_shards = |format: &Format| {
        !config.keeps_shards && format.shards.count() < config.shards && format.cluster == config.cluster
    };
    if let Some(format) = stored_format(&*disk, &config.data_dir)?.filter(lacks_shards) {
        if !config.may_add_shards {
            return Err(OpenError::layout(&format));
        }
        // A view does not count as a start, which could hide a rollback of the volume.
        let view = open_for(Purpose::View, config.clone(), disk.clone(), clock.clone());
        let added = view.and_then(|(stores, lost)| match lost.is_empty() {
            true => added_shards::add(&config, &stores),
            false => Err(OpenError::Lost(Losses(lost))),
        });
        match added {
            Err(OpenError::Lost(_)) => {
                tracing::warn!("no shards are added while data is missing; restart after the repair");
            }
            Err(OpenError::Disk(error)) if is_full(&error) => {
                tracing::warn!("no shards are added while the disk is full; restart when it has room");
            }
            other => other?,
        }
    }
    Ok(open_for(Purpose::Serve, config, disk, clock)?.0)
}

/// Like [`open_all`], but also returns the losses, and adds no shards.
pub(crate) fn open_for(
    purpose: Purpose,
    config: Config,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> Result<(Vec<Store>, Vec<Lost>), OpenError> {
    config.validate()?;
    let config = Arc::new(config);
    let paths = shard_paths(&config, &shard_map(&config, &*disk)?);
    match try_open(purpose, &config, &paths, &disk, &clock) {
        // A store must start on a full disk, so that it can process deletions.
        Err(OpenError::Disk(error)) if is_full(&error) && cut_ballast(&*disk, &paths) => {
            try_open(purpose, &config, &paths, &disk, &clock)
        }
        other => other,
    }
}

fn try_open(
    purpose: Purpose,
    config: &Arc<Config>,
    paths: &[ShardPaths],
    disk: &Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
) -> Result<(Vec<Store>, Vec<Lost>), OpenError> {
    let opening = Opening {
        shard_paths: paths.to_vec(),
        config,
        disk: &**disk,
        held: HandleCache::new(disk.clone(), config),
    };
    let locks = opening.lock()?;
    if shard_map(config, &**disk)? != paths[0].map {
        // Another process had the lock, and has created the store or added shards.
        return Err(OpenError::InUse(config.data_dir.clone()));
    }
    opening.refuse_others()?;
    let mut lost = opening.lost_directories()?;
    if purpose == Purpose::View && !lost.is_empty() {
        // Opening would have to create the missing directories, which a read-only view must not do.
        return Err(OpenError::Lost(Losses(lost)));
    }
    if purpose == Purpose::Serve {
        opening.refuse(std::mem::take(&mut lost))?;
    }
    for place in &opening.shard_paths {
        create_directories(&**disk, place)?;
    }
    let format = opening.format()?;
    let mut identities = opening.identities(&format)?;
    let accepted: Arc<[AcceptedLoss]> =
        accept_loss::read(&**disk, &opening.shard_paths, format.store)?.into();
    let each = opening.shard_paths.iter().zip(&mut identities);
    let found: Vec<Found> = each
        .map(|(place, identity)| opening.look(place, format.store, identity, &mut lost))
        .collect::<Result<_, _>>()?;
    if let Some(place) = found.iter().position(|found| found.content.losses > accepted.len() as u64) {
        lost.push(loss_detection::record(&opening.shard_paths[place]));
        identities.iter_mut().for_each(|identity| identity.data_loss = true);
    }
    match purpose {
        Purpose::Serve => opening.refuse(std::mem::take(&mut lost))?,
        Purpose::Accept { seen: false } if lost.is_empty() => return Err(OpenError::NotLost),
        Purpose::View | Purpose::Accept { .. } => {
            identities.iter_mut().for_each(|identity| identity.data_loss = true);
        }
    }
    if purpose != Purpose::View {
        opening.catch_up(&mut identities)?;
    }
    let mut stores = Vec::new();
    for ((place, identity), found) in opening.shard_paths.iter().zip(identities).zip(found) {
        let context = start::Context {
            purpose,
            config: config.share(format.shards.count()),
            disk: disk.clone(),
            clock: clock.clone(),
            id: format.store,
            accepted: accepted.clone(),
            locks: locks.clone(),
        };
        stores.push(Store::open(context, place.clone(), identity, found)?);
    }
    if stores.iter().any(|store| store.shard.lock().status == Status::DataLoss) {
        stores.iter().for_each(|store| store.shard.lock().status = Status::DataLoss);
    }
    Ok((stores, lost))
}

fn create_directories(disk: &dyn Disk, place: &ShardPaths) -> io::Result<()> {
    disk.create_dir_all(&place.journal_dir)?;
    disk.create_dir_all(&place.data_dir.join("segments"))?;
    for dir in [&place.data_dir, &place.journal_dir] {
        disk.sync_dir(dir)?;
        dir.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))?;
    }
    Ok(())
}

struct Opening<'a> {
    shard_paths: Vec<ShardPaths>,
    config: &'a Config,
    disk: &'a dyn Disk,
    held: Arc<HandleCache>,
}

impl Opening<'_> {
    /// Finds missing directories. Returns none if the store is not formatted yet.
    fn lost_directories(&self) -> io::Result<Vec<Lost>> {
        match read_file(self.disk, &self.config.data_dir.join("FORMAT"))? {
            Some(_) => loss_detection::directories(self.disk, &self.shard_paths),
            None => Ok(Vec::new()),
        }
    }

    /// Fails if there are losses and `refuse_losses` is set. Otherwise logs each loss.
    fn refuse(&self, lost: Vec<Lost>) -> Result<(), OpenError> {
        if self.config.refuse_losses && !lost.is_empty() {
            return Err(OpenError::Lost(Losses(lost)));
        }
        let until = if self.config.only_copy {
            "it is restored from a backup while the server is stopped"
        } else {
            "repair has copied them from other bookies, or the file is restored while this bookie is \
             stopped. If an earlier start logged this too, repair may have finished: check `whole` in GET \
             /admin/v2/bookies/repair"
        };
        for Lost { path, what, .. } in lost {
            let path = path.display();
            tracing::error!(
                code = %Code::DATA_LOSS, %path,
                "{path} {what}. Its entries cannot be read here until {until}"
            );
        }
        Ok(())
    }

    fn lock(&self) -> Result<Locks, OpenError> {
        let mut locks = Vec::new();
        for dir in self.config.directories() {
            self.disk.create_dir_all(dir)?;
            dir.parent().map_or(Ok(()), |parent| self.disk.sync_dir(parent))?;
            locks.push(self.disk.lock(&dir.join("LOCK")).map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock => OpenError::InUse(dir.clone()),
                _ => OpenError::Disk(error),
            })?);
        }
        Ok(Arc::new(locks))
    }
}
