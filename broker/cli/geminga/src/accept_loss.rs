//! `geminga admin accept-loss`: lets a standalone server continue after its store lost or corrupted data that
//! has no backup.
//!
//! The command runs offline and reads all stored data. Without `--yes` it reports the loss and changes
//! nothing. The store's part is [`geminga_bookie::accept_loss`].

use crate::cli::AcceptLossArgs;
use crate::data_dir_check::DataDirCheck;
use crate::failure;
use crate::standalone::Offline;
use anyhow::Context as _;
use geminga_bookie::{Config, LossFindings, LossView, Lost, OpenError, accept_loss, view_loss};
use geminga_bookie_client::rpc::{BookieRef, IdRange};
use geminga_common::clock::SystemClock;
use geminga_common::disk::{Disk, RealDisk};
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::{EntryId, Incarnation, LedgerId};
use geminga_common::metadata::MetadataStore;
use geminga_common::tasks::TaskGroup;
use geminga_recovery::loss_survey::{LedgerLoss, OwnerLoss, Survivors, survey};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Interval between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// The surviving entries according to a scan of the store. `cut` means that the end of the journal is missing
/// too, which may affect any open ledger.
struct Scanned<'v> {
    view: &'v LossView,
    cut: bool,
}

impl Survivors for Scanned<'_> {
    fn present(&self, ledger: LedgerId, ids: IdRange) -> Vec<IdRange> {
        self.view.presence(ledger, ids).present
    }

    fn tail(&self, ledger: LedgerId) -> (Option<EntryId>, Option<EntryId>) {
        let stat = self.view.stat(ledger);
        let known = self.view.last_lost(ledger);
        stat.map_or((None, None), |stat| (stat.present.last().map(|run| run.last), stat.lac.max(known)))
    }

    fn has_accepted_loss(&self, ledger: LedgerId) -> bool {
        let ranges = self.view.lost.iter().flat_map(|lost| &lost.ledgers);
        self.cut || ranges.into_iter().any(|(first, last)| (*first..=*last).contains(&ledger))
    }
}

/// Stands in for the scan result of a store that is too damaged to be scanned until the loss is accepted. It
/// reports every entry as possibly present.
struct Unscanned;

impl Survivors for Unscanned {
    fn present(&self, _: LedgerId, ids: IdRange) -> Vec<IdRange> {
        vec![ids]
    }

    fn tail(&self, _: LedgerId) -> (Option<EntryId>, Option<EntryId>) {
        (None, None)
    }

    fn has_accepted_loss(&self, _: LedgerId) -> bool {
        true
    }
}

/// What the check for lost data found.
enum Report {
    /// Nothing is missing or corrupt.
    Nothing,
    /// Data is lost. Holds what the scan of the store found, if a scan was possible.
    Lost(Option<LossFindings>),
}

/// The store's incarnations that appear in the ledgers' metadata. The store's `LOSSES` file, which records
/// accepted losses, must list all of them, even if an earlier `LOSSES` file was itself lost. A read addressed
/// to an unlisted incarnation would wait forever.
type Incarnations = Mutex<BTreeSet<Incarnation>>;

/// Reports the data that a standalone server has lost, and accepts the loss if `--yes` was given.
pub(crate) async fn main(args: AcceptLossArgs) -> anyhow::Result<()> {
    let tasks = TaskGroup::new();
    let data_dir = args.data_dir.as_deref();
    let Offline { dir, settings, metadata, dir_check, checked, lock } =
        crate::standalone::offline(args.config.as_deref(), data_dir, &tasks).await?;
    let named: Incarnations = Mutex::new(DataDirCheck::expected_incarnation(&checked).into_iter().collect());
    let reported = report(&settings, &dir_check, &named, &*metadata, &dir).await;
    let outcome = match reported {
        Ok(Report::Nothing) => Ok(()),
        Ok(Report::Lost(seen)) if args.yes => accept(settings, &named, &dir, seen),
        Ok(Report::Lost(_)) => print(
            "nothing was changed. If you have a backup as recent as the rest of the data, restore the \
             files from it. Otherwise, repeat the command with --yes to accept the loss permanently",
        ),
        Err(error) => Err(error),
    };
    tasks.stop();
    drop(lock);
    outcome
}

fn print(text: &str) -> anyhow::Result<()> {
    writeln!(std::io::stdout(), "{text}").context("writing to standard output")
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

/// Returns a callback that prints the scan's progress to stderr.
fn progress() -> impl FnMut(u64, u64) {
    let clock = SystemClock::shared();
    let mut last = clock.mono();
    move |done, all| {
        let now = clock.mono();
        if done == all || now.saturating_sub(last) >= PROGRESS_EVERY {
            last = now;
            // Ignore a closed stderr.
            let _ignored = writeln!(std::io::stderr(), "checked {} of {} MiB", done >> 20, all >> 20);
        }
    }
}

/// Scans the store and prints what is lost.
async fn report(
    settings: &Config,
    dir_check: &DataDirCheck,
    named: &Incarnations,
    metadata: &dyn MetadataStore,
    dir: &Path,
) -> anyhow::Result<Report> {
    let view = match view_loss(settings.clone(), disk(), SystemClock::shared(), &mut progress()) {
        Err(OpenError::Lost(losses)) => {
            owners_of(dir_check, named, metadata, &Unscanned).await?;
            losses.0.iter().try_for_each(|lost| print(&format!("lost: {}", lost.line())))?;
            print("the affected entries cannot be listed until the loss is accepted")?;
            return Ok(Report::Lost(None));
        }
        other => {
            other.map_err(|error| failure::about(&error, "scanning the store in", &dir_check.store_path))?
        }
    };
    let mut owners = owners_of(dir_check, named, metadata, &Scanned { view: &view, cut: false }).await?;
    let cut = cut(&view, &owners, &dir_check.store_path);
    if cut.is_some() {
        owners = owners_of(dir_check, named, metadata, &Scanned { view: &view, cut: true }).await?;
    }
    if view.lost.is_empty() && cut.is_none() {
        let path = dir.display();
        print(&format!("{path}: nothing is missing or corrupt, so there is no loss to accept"))?;
        return Ok(Report::Nothing);
    }
    view.lost.iter().chain(&cut).try_for_each(|lost| print(&format!("lost: {}", lost.line())))?;
    owners.iter().try_for_each(|owner| print(&owner.to_string()))?;
    let (cursors, topics): (Vec<&OwnerLoss>, Vec<&OwnerLoss>) =
        owners.iter().partition(|owner| owner.cursors);
    let entries: u64 = topics.iter().map(|topic| topic.entries()).sum();
    print(&format!(
        "{entries} entries of {} topics are known to be lost",
        topics.iter().filter(|t| t.entries() > 0).count()
    ))?;
    if !cursors.is_empty() {
        print(
            "subscription positions may be lost: messages may be redelivered, but none is skipped. The \
             subscription `lost-cursors` retains all messages of each topic until you delete it",
        )?;
    }
    if let Some(known) = settings.known {
        print(&format!("accepting the loss replaces the store's identity (incarnation {known})"))?;
    }
    Ok(Report::Lost(Some(view.into_findings(cut.into_iter().collect()))))
}

/// Detects a loss that only the metadata reveals. If closed ledgers lack entries although the store knows of
/// no loss, the disk has dropped the end of the journal after reporting it as synced.
///
/// Ledgers from a previously accepted loss name an earlier incarnation and do not count. Neither do ledgers
/// that the store has deleted.
fn cut(view: &LossView, owners: &[OwnerLoss], store: &Path) -> Option<Lost> {
    let is = view.incarnation()?;
    let known = Scanned { view, cut: false };
    let all = owners.iter().flat_map(|owner| &owner.ledgers);
    let now = all.filter(|loss| loss.counts_on.contains(&is) && !known.has_accepted_loss(loss.ledger));
    let entries: u64 = now.filter(|loss| view.stat(loss.ledger).is_some()).map(LedgerLoss::entries).sum();
    (entries > 0).then(|| {
        let what = format!(
            "has a journal that ends too early: {entries} entries of closed ledgers are missing although \
             they were acknowledged, and other data may be lost too"
        );
        Lost::of_all(store.to_owned(), what)
    })
}

/// Finds the lost entries of every topic and cursor log. Also adds the store incarnations that appear in
/// their ledgers' metadata to `named`.
async fn owners_of(
    dir_check: &DataDirCheck,
    named: &Incarnations,
    metadata: &dyn MetadataStore,
    left: &(dyn Survivors + Sync),
) -> anyhow::Result<Vec<OwnerLoss>> {
    let me = |member: &BookieRef| {
        let mine = member.id == dir_check.id;
        if mine {
            named.lock().insert(member.incarnation);
        }
        mine
    };
    survey(metadata, &dir_check.keys, &me, left).await.map_err(|error| {
        let text =
            format!("determining the losses of the store in {}: {error}", dir_check.store_path.display());
        failure::coded(error.code(), text)
    })
}

fn accept(
    settings: Config,
    named: &Incarnations,
    dir: &Path,
    seen: Option<LossFindings>,
) -> anyhow::Result<()> {
    let path = settings.data_dir.clone();
    let known: Vec<Incarnation> = named.lock().iter().copied().collect();
    let accepted = accept_loss(settings, disk(), SystemClock::shared(), &known, seen);
    let accepted =
        accepted.map_err(|error| failure::about(&error, "accepting the loss of the store in", &path))?;
    print(&format!(
        "the loss is accepted: the store is now incarnation {}, and {} lists what was lost. Start the \
         server",
        accepted.incarnation,
        path.join("LOSSES").display()
    ))?;
    tracing::warn!(
        code = %Code::LOST_FOR_GOOD, data = %dir.display(), incarnation = %accepted.incarnation,
        "an operator has accepted the data loss of this store"
    );
    Ok(())
}
