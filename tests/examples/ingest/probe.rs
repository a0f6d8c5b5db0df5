//! The disk baseline: fixed-size synced writes to a preallocated file, with the same calls as the journal.

use anyhow::Result;
use geminga_common::disk::{AlignedBuf, Disk as _, DiskFile, OpenMode, RealDisk};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The size of the file that the disk benchmark writes. Writes wrap around at its end.
const FILE: u64 = 128 << 20;

/// Returns the bytes per second of `in_flight` threads that each write `size` bytes at a time.
pub(crate) fn synced_writes(dir: &Path, size: usize, in_flight: usize, secs: u64) -> Result<f64> {
    let path = dir.join("probe");
    let _absent = RealDisk.remove(&path);
    let plain = RealDisk.open(&path, OpenMode::CreateNew)?;
    let zeroes = vec![0; 4 << 20];
    for at in (0..FILE).step_by(zeroes.len()) {
        plain.write_all_at(&zeroes, at)?;
    }
    plain.sync_data()?;
    let file = RealDisk.open(&path, OpenMode::JournalDirect)?;
    let next = Arc::new(AtomicU64::new(0));
    let written = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let until = begun + Duration::from_secs(secs);
    let threads: Vec<_> = (0..in_flight)
        .map(|_| {
            let file = file.clone();
            let next = next.clone();
            let written = written.clone();
            std::thread::spawn(move || writer(&*file, size, until, &next, &written))
        })
        .collect();
    for thread in threads {
        thread.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??;
    }
    let rate = written.load(Ordering::Relaxed) as f64 / begun.elapsed().as_secs_f64();
    RealDisk.remove(&path)?;
    Ok(rate)
}

/// Measures the bytes per second of synced writes while a thread spins on each core. A virtual disk often
/// shares the guest's cores, and is slower when they are busy.
pub(crate) fn synced_writes_on_busy_cores(
    dir: &Path,
    size: usize,
    in_flight: usize,
    secs: u64,
) -> Result<f64> {
    let cores = std::thread::available_parallelism()?.get();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let rate = synced_writes(dir, size, in_flight, secs);
        done.store(true, Ordering::Relaxed);
        rate
    })
}

fn writer(
    file: &dyn DiskFile,
    size: usize,
    until: Instant,
    next: &AtomicU64,
    written: &AtomicU64,
) -> Result<()> {
    let mut buf = AlignedBuf::zeroed(size);
    buf.as_mut_slice().fill(7);
    let len = buf.len() as u64;
    let places = FILE / buf.len() as u64;
    while Instant::now() < until {
        let at = next.fetch_add(1, Ordering::Relaxed) % places * len;
        file.write_all_at(buf.as_slice(), at)?;
        written.fetch_add(len, Ordering::Relaxed);
    }
    Ok(())
}
