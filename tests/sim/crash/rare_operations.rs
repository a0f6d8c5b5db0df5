//! Crash tests of rare store operations, called ceremonies here: formatting, upgrading from format 1,
//! starting on a full disk, adding shards, a large flush, promotion to a new incarnation, and accepting a loss.

use crate::call_sites::{look_anew, on};
use crate::check::{Excuse, Expected, check, contents, open};
use crate::crashes::go_on;
use crate::damage::lose;
use crate::workload::{Run, clock};
use crate::{Fault, Recorded, Report, record};
use geminga_bookie::{Accepted, Health, OpenError, StoreIdentity, accept_loss, identify_store, promote};
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped};
use geminga_common::checksum::crc32c;
use geminga_common::disk::sim::{Crash, SimDisk};
use geminga_common::disk::{Disk as _, OpenMode};
use geminga_common::ids::{EntryId, Incarnation, LedgerId};
use geminga_common::rng::Rng;
use std::path::Path;

/// Maximum number of crash states tried after each disk operation.
const PER_POINT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ceremony {
    Format,
    FromFirstFormat,
    StartOnFullDisk,
    /// A start with two more shards.
    AddedShards,
    /// A flush that writes its segment in several pieces.
    LargeFlush,
    /// A restart under a new incarnation, after losing the files that [`lose`] selects by this number.
    Promotion(u64),
    /// Accepting the loss of the files that [`lose`] selects by this number.
    Acceptance(u64),
    /// Accepting the loss caused by a flipped bit in a segment.
    AcceptanceOfDamage(u64),
}

/// Tests crashes during each rare store operation (`Ceremony`) except the large flush, on the store that the
/// workload of `seed` produces.
pub(crate) fn ceremonies(config: &geminga_bookie::Config, seed: u64, report: &mut Report) {
    let run = record(config, seed, Fault::None);
    let first = (config.shards == 1 && !config.bulk_files).then_some(Ceremony::FromFirstFormat);
    let all = [Ceremony::Format, Ceremony::StartOnFullDisk].into_iter().chain(first);
    let promotions = (0..5).map(Ceremony::Promotion);
    let acceptances = (0..6).map(Ceremony::Acceptance).chain((0..4).map(Ceremony::AcceptanceOfDamage));
    for ceremony in all.chain(promotions).chain(acceptances) {
        enumerate(ceremony, &run, seed, report);
        if !report.violations.is_empty() {
            return;
        }
    }
    let grown = geminga_bookie::Config { shards: config.shards + 2, may_add_shards: true, ..config.clone() };
    enumerate(Ceremony::AddedShards, &Recorded { config: grown, ..run }, seed, report);
}

/// Tests crashes during a flush that is too large for a single disk write.
pub(crate) fn large_flush(report: &mut Report) {
    let mut config = crate::config();
    config.write_cache = 16 << 20;
    config.journal_file_size_first = 4 << 20;
    // Otherwise each of the thousands of reads decodes the large footer again.
    config.footer_cache = 16 << 20;
    let start = SimDisk::new();
    let mut run = Run::new(start.fork(), config.clone(), 1);
    for ids in (0..5600).collect::<Vec<u64>>().chunks(100) {
        run.add(1, ids);
        run.steps.write_all();
    }
    run.settle();
    let story = run.story.lock().unwrap().clone();
    assert!(story.iter().all(|asked| asked.acked.is_some()), "all of it fits");
    let end = run.disk.clone();
    let done = run.done();
    drop(run);
    enumerate(Ceremony::LargeFlush, &Recorded { start, end, story, config, done }, 1, report);
}

fn enumerate(ceremony: Ceremony, run: &Recorded, seed: u64, report: &mut Report) {
    let start = before(ceremony, run);
    let disk = start.fork();
    if ceremony == Ceremony::StartOnFullDisk {
        disk.capacity(Some(disk.used()));
    }
    disk.record();
    look_anew();
    let good = match ceremony {
        Ceremony::Promotion(_) => promote(run.config.clone(), on(&disk), clock()).map(drop),
        Ceremony::Acceptance(_) => accept(&disk, run).map(drop),
        Ceremony::AcceptanceOfDamage(_) => match accept(&disk, run) {
            // The store sees no loss to accept, because the corrupt bytes belonged only to deleted ledgers.
            Err(OpenError::NotLost) => return,
            other => other.map(drop),
        },
        Ceremony::LargeFlush => open(&disk, &run.config).map(|mut steps| assert!(steps.flush())),
        _ => open(&disk, &run.config).map(drop),
    };
    if let Err(error) = good {
        return report.add(&format!("seed {seed} {ceremony:?}"), vec![format!("does not work: {error}")]);
    }
    let mut history = disk.history(&start);
    let mut rng = Rng::seeded(seed);
    loop {
        let mut all = history.crashes(2, seed);
        while all.len() > PER_POINT {
            all.swap_remove(2 + rng.below(all.len() as u64 - 2) as usize);
        }
        for crash in all {
            let place = format!("seed {seed} {ceremony:?} change {} {crash:?}", history.position());
            let found = after(ceremony, &history.disk(&crash), run, rng.next_u64());
            *report.kinds.entry("ceremony").or_default() += 1;
            report.add(&place, found);
            if !report.violations.is_empty() {
                return;
            }
        }
        if !history.step() {
            return;
        }
    }
}

/// Returns the disk as it is just before the rare store operation `ceremony` starts.
fn before(ceremony: Ceremony, run: &Recorded) -> SimDisk {
    let calm = run.end.crash(&Crash::Kept);
    match ceremony {
        Ceremony::Format => SimDisk::new(),
        Ceremony::StartOnFullDisk | Ceremony::LargeFlush | Ceremony::AddedShards => calm,
        Ceremony::FromFirstFormat => first_format(&calm),
        Ceremony::Promotion(what) | Ceremony::Acceptance(what) => {
            lose(&calm, what);
            calm
        }
        Ceremony::AcceptanceOfDamage(what) => {
            let segments =
                calm.files().into_iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "seg"));
            // Corrupt the first block, a block in the middle, or the footer.
            if let Some((path, len)) = segments.max_by_key(|(_, len)| *len) {
                calm.flip(&path, [70, len / 3, len / 2, len - 30][what as usize % 4], 3);
            }
            calm
        }
    }
}

/// Checks the store after a crash during the rare operation `ceremony`. The operation must have completed, or
/// must succeed when repeated.
fn after(ceremony: Ceremony, disk: &SimDisk, run: &Recorded, dice: u64) -> Vec<String> {
    if let Ceremony::Acceptance(_) | Ceremony::AcceptanceOfDamage(_) = ceremony {
        return after_acceptance(ceremony, disk, run, dice);
    }
    let expected = match ceremony {
        Ceremony::Format => Expected::default(),
        Ceremony::Promotion(_) => Expected::issued(&run.story),
        _ => Expected::at(&run.story, usize::MAX),
    };
    let mut steps = match open(disk, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open: {error}")],
    };
    let mut found = match ceremony {
        Ceremony::Promotion(_) => contents(&mut steps, &run.story),
        _ => check(&mut steps, &expected, Excuse::Crash),
    };
    let lost = steps.health() == Health::DataLoss;
    drop(steps);
    if lost && let Err(error) = promote(run.config.clone(), on(disk), clock()) {
        found.push(format!("is not promoted: {error}"));
    }
    if let Ceremony::Promotion(_) = ceremony {
        found.extend(denied(disk, run));
    }
    if found.is_empty() && dice.is_multiple_of(4) { go_on(disk, run, &expected, dice) } else { found }
}

fn incarnation(disk: &SimDisk, run: &Recorded) -> Option<Incarnation> {
    match identify_store(&run.config, disk) {
        Ok(StoreIdentity::Store { incarnation, .. }) => Some(incarnation),
        _ => None,
    }
}

fn accept(disk: &SimDisk, run: &Recorded) -> Result<Accepted, OpenError> {
    // Pass the known incarnation, as a standalone server does from its metadata.
    let known = incarnation(&run.end.crash(&Crash::Kept), run);
    accept_loss(run.config.clone(), on(disk), clock(), known.as_slice(), None)
}

/// Checks that accepting a loss is atomic. Until it completes, a store with missing files refuses to open and
/// a store with a corrupt segment serves under its old incarnation. Afterwards the store has a new
/// incarnation and reports every missing acknowledged entry as possibly lost.
fn after_acceptance(ceremony: Ceremony, disk: &SimDisk, run: &Recorded, dice: u64) -> Vec<String> {
    let mut alone = run.config.clone();
    alone.refuse_losses = true;
    let damaged = matches!(ceremony, Ceremony::AcceptanceOfDamage(_));
    let was = incarnation(&run.end.crash(&Crash::Kept), run);
    let opened = match open(disk, &alone) {
        Ok(steps) if damaged && Some(steps.incarnation()) == was => {
            drop(steps);
            match accept(disk, run) {
                Ok(_) => open(disk, &alone),
                Err(error) => return vec![format!("its damage cannot be accepted: {error}")],
            }
        }
        Err(OpenError::Lost(_)) => match accept(disk, run) {
            Ok(_) => open(disk, &alone),
            Err(error) => return vec![format!("its loss cannot be accepted: {error}")],
        },
        other => other,
    };
    let mut steps = match opened {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open: {error}")],
    };
    let mut found = contents(&mut steps, &run.story);
    if steps.health() != Health::Serving {
        found.push(format!("it is {:?}", steps.health()));
    }
    let Some(was) = was else { return vec!["no identity".into()] };
    if steps.incarnation() == was {
        found.push("it answers under the incarnation that lost something".to_owned());
    }
    for (ledger, id) in Expected::at(&run.story, usize::MAX).lost(&steps) {
        if steps.has_accepted_loss(was, LedgerId(ledger)) != Some(true) {
            found.push(format!("{ledger}:{id} was acknowledged, is gone, and is not known to be lost"));
        }
    }
    drop(steps);
    found.extend(denied(disk, run));
    let expected = Expected::issued(&run.story);
    if found.is_empty() && dice.is_multiple_of(4) { go_on(disk, run, &expected, dice) } else { found }
}

/// Finds entries that a store's new incarnation lists but reads as "not found". Repair would wrongly count
/// them as copies.
fn denied(disk: &SimDisk, run: &Recorded) -> Vec<String> {
    let steps = match open(disk, &run.config) {
        Ok(steps) => steps,
        Err(error) => return vec![format!("does not open once it is promoted: {error}")],
    };
    let mut found = Vec::new();
    for ledger in (0..40).map(LedgerId) {
        let listed = steps.stat(ledger).map(|stat| stat.present).unwrap_or_default();
        for id in listed.iter().flat_map(|run| (run.first.0..=run.last.0).map(EntryId)) {
            let read = Read {
                ledger,
                first: id,
                last: id,
                bytes_max: 1 << 20,
                class: ReadClass::Tail,
                skipped: Skipped::NONE,
            };
            if let ReadAnswer::NotFound(_) = steps.read(read) {
                found.push(format!("lists {ledger}:{id} and says that it does not exist"));
            }
        }
    }
    found
}

/// Converts a store to format 1, whose `FORMAT` has no directory layout and whose `IDENTITY` has no shard.
fn first_format(disk: &SimDisk) -> SimDisk {
    let sealed = |mut bytes: Vec<u8>| {
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    };
    let replace = |path: &Path, bytes: &[u8]| {
        disk.remove(path).unwrap();
        let file = disk.open(path, OpenMode::CreateNew).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(path.parent().unwrap()).unwrap();
    };
    for (path, _) in disk.files() {
        let bytes = disk.bytes(&path).unwrap();
        if path.ends_with("FORMAT") {
            let mut old = bytes[..bytes.len() - 10].to_vec();
            old[8..12].copy_from_slice(&1_u32.to_le_bytes());
            replace(&path, &sealed(old));
        } else if path.ends_with("IDENTITY") {
            let mut old = bytes[..33].to_vec();
            old[7] = b'1';
            old[32] &= 1;
            replace(&path, &sealed(old));
        }
    }
    disk.crash(&Crash::Kept)
}
