//! Checkpoint files, which let a long simulation or crash test resume after it is stopped.

use geminga_common::disk::{Disk, OpenMode, RealDisk};
use std::path::Path;

/// Replaces the file's contents atomically.
pub(crate) fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    let _absent = RealDisk.remove(&new);
    let out = RealDisk.open(&new, OpenMode::CreateNew).expect("the checkpoint can be made");
    out.write_all_at(text.as_bytes(), 0).expect("the checkpoint can be written");
    out.sync_data().expect("the checkpoint can be written");
    RealDisk.rename(&new, path).expect("the checkpoint can be replaced");
}
