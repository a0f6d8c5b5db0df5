//! A disk that blocks selected threads, or reports a full disk to them, under a test's control.

use crate::until;
use geminga_common::disk::sim::SimDisk;
use geminga_common::disk::{Disk, DiskFile, OpenMode, Space};
use parking_lot::{Condvar, Mutex};
use std::any::Any;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Blocks threads when they read a file or write a new one.
pub(crate) struct Gate {
    /// Name prefix of the affected threads.
    threads: &'static str,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    shut: bool,
    full: bool,
    standing: Option<i32>,
}

impl Gate {
    /// Creates a disk, and the gate with which a test can block the threads whose names start with `threads`.
    /// The gate starts open.
    pub(crate) fn for_threads(threads: &'static str) -> (Arc<Self>, Arc<dyn Disk>) {
        let gate = Arc::new(Self { threads, state: Mutex::default(), changed: Condvar::new() });
        (gate.clone(), Arc::new(Gated(SimDisk::new(), gate)))
    }

    fn pass(&self) -> io::Result<()> {
        if !std::thread::current().name().is_some_and(|name| name.starts_with(self.threads)) {
            return Ok(());
        }
        let mut state = self.state.lock();
        while state.shut {
            state.standing = Some(niceness());
            self.changed.wait(&mut state);
        }
        state.standing = None;
        if state.full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    pub(crate) fn set_full(&self, full: bool) {
        self.state.lock().full = full;
    }

    pub(crate) fn set(&self, shut: bool) {
        self.state.lock().shut = shut;
        self.changed.notify_all();
    }

    /// The nice value of the blocked thread, if there is one.
    pub(crate) fn standing(&self) -> Option<i32> {
        self.state.lock().standing
    }

    pub(crate) async fn somebody_stands(&self) -> i32 {
        until("a thread comes to the gate", || self.standing().is_some()).await;
        self.standing().unwrap()
    }
}

/// The nice value of the calling thread.
pub(crate) fn niceness() -> i32 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    stat.rsplit(')').next().unwrap().split_whitespace().nth(16).unwrap().parse().unwrap()
}

struct Gated(SimDisk, Arc<Gate>);

impl Disk for Gated {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.open(path, mode)?;
        let gated = matches!(mode, OpenMode::Read | OpenMode::CreateDirect);
        Ok(if gated { Arc::new(GatedFile(file, self.1.clone())) } else { file })
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.0.lock(path)
    }
}

struct GatedFile(Arc<dyn DiskFile>, Arc<Gate>);

impl DiskFile for GatedFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.1.pass()?;
        self.0.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.1.pass()?;
        self.0.write_all_at(buf, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}
