//! The cluster level of a standalone server.

use crate::says;
use anyhow::{Context as _, Result, ensure};
use geminga_common::clock::SystemClock;
use geminga_common::disk::RealDisk;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::redb::RedbStore;
use geminga_common::metadata::{MetadataStore as _, Op, Txn};
use geminga_common::tasks::TaskGroup;
use geminga_tests::process::{Standalone, refused, run};
use std::path::Path;
use std::time::Duration;

/// Changes the metadata of a stopped server.
fn write(dir: &Path, op: Op) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let tasks = TaskGroup::new();
        let store =
            RedbStore::open(RealDisk::shared(), &dir.join("metadata.redb"), SystemClock::shared(), &tasks)?;
        store.txn(Txn { compares: Vec::new(), ops: vec![op] }).await?;
        tasks.stop();
        ensure!(tasks.join(Duration::from_secs(60)).await.is_empty(), "the store did not close");
        Ok(())
    })
}

fn cluster_level(dir: &Path, flags: &[&str]) -> Result<String> {
    let dir = dir.to_str().context("the path is text")?;
    let (good, out, errors) = run(&[&["admin", "cluster-level", "--data-dir", dir], flags].concat())?;
    ensure!(good, "{out}{errors}");
    Ok(out)
}

#[test]
fn new_data_is_at_the_current_level_and_old_data_rises_to_the_minimum() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let key = Keys::new("standalone").cluster_level();
    let is_current = format!("is at level {}.", Level::SUPPORTED);
    Standalone::start(dir.path(), &[])?.terminate()?;
    says(&cluster_level(dir.path(), &[])?, &[&is_current])?;

    write(dir.path(), Op::delete(&key))?;
    Standalone::start(dir.path(), &[])?.terminate()?;
    says(&cluster_level(dir.path(), &[])?, &["is at level 7."])?;
    says(&cluster_level(dir.path(), &["--raise"])?, &["Raised", &is_current])?;

    write(dir.path(), Op::put(key, Level(Level::SUPPORTED.0 + 1).encode()))?;
    says(&refused(dir.path(), &[])?, &["GM-6015"])
}
