//! `geminga admin accept-loss` after files are lost: the server continues with the remaining data and
//! reports what is missing.

use super::killed_server::{FLUSHED, Killed, UNFLUSHED};
use super::says;
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::command_subscribe::{InitialPosition, SubType};
use geminga_tests::process::{Standalone, refused, run};
use geminga_tests::wire::{Message, Wire};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Messages per server run. The server runs twice before files are removed.
const MESSAGES: u64 = 1000;
const ACKED: u64 = 100;
/// Entries per ledger. Entries lost from the end of the last ledger may go uncounted.
const ROLL: u64 = 300;

fn payload(number: u64) -> Vec<u8> {
    let mut bytes = format!("{number:08} ").into_bytes();
    bytes.extend((0..1500_u64).map(|at| (at.wrapping_mul(number + 7) >> 3) as u8));
    bytes
}

fn number(message: &Message) -> Result<u64> {
    let text = std::str::from_utf8(message.payload.get(..8).context("too short")?)?;
    let number = text.parse()?;
    ensure!(message.payload[..] == payload(number)[..], "message {number} has other bytes");
    Ok(number)
}

pub(crate) fn publish(server: &Standalone, numbers: std::ops::Range<u64>) -> Result<()> {
    let mut wire = Wire::connect(&server.pulsar)?;
    wire.producer("kept", 1)?;
    for block in numbers.collect::<Vec<u64>>().chunks(50) {
        block.iter().try_for_each(|number| wire.publish(1, *number, &payload(*number)))?;
        block.iter().try_for_each(|number| wire.receipt(*number).map(drop))?;
    }
    Ok(())
}

/// Receives messages until none arrives for two seconds, without acknowledging them.
pub(crate) fn consume(server: &Standalone, subscription: &str) -> Result<Vec<(u64, Message)>> {
    let mut wire = Wire::connect(&server.pulsar)?;
    // `Latest` is most clients' default. A subscription whose cursor was lost must not skip to the end.
    let initial = if subscription == "s" { InitialPosition::Latest } else { InitialPosition::Earliest };
    wire.subscribe_from("kept", subscription, 1, SubType::Exclusive, initial)?;
    wire.flow(1, 100_000)?;
    let mut got = Vec::new();
    let mut wait = Duration::from_secs(10);
    while let Some(message) = wire.message_within(wait)? {
        got.push((number(&message)?, message));
        wait = Duration::from_secs(2);
    }
    Ok(got)
}

/// Without retention, the ledgers that `s` has skipped would be trimmed while a new subscription counts their entries.
fn keep_messages(server: &Standalone) -> Result<()> {
    let forever = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#;
    let set = server.request_with("POST", "/admin/v2/namespaces/public/default/retention", forever)?;
    ensure!(set.0 == 204, "{set:?}");
    Ok(())
}

impl Killed {
    /// Publishes over two server runs and several ledgers. Subscription `s` acknowledges `ACKED` messages.
    fn twice(settings: &str) -> Result<Self> {
        let killed = Self::with(settings, "ledger_entries = 300\n")?;
        for life in 0..2 {
            let server = Standalone::start(&killed.data(), &killed.args())?;
            if life == 0 {
                let made =
                    server.request("PUT", "/admin/v2/persistent/public/default/kept/subscription/s")?;
                ensure!(made.0 == 204, "{made:?}");
                keep_messages(&server)?;
            }
            publish(&server, life * MESSAGES..(life + 1) * MESSAGES)?;
            if life == 0 {
                let mut wire = Wire::connect(&server.pulsar)?;
                wire.subscribe("kept", "s", 1, SubType::Exclusive)?;
                wire.flow(1, ACKED as u32)?;
                let ids: Result<Vec<_>> = (0..ACKED).map(|_| Ok(wire.message()?.id)).collect();
                wire.ack(1, ids?)?;
            }
            std::thread::sleep(Duration::from_millis(700));
            server.kill()?;
        }
        killed.keep()?;
        Ok(killed)
    }

    pub(crate) fn accept(&self, yes: bool) -> Result<(bool, String, String)> {
        let data = self.data().display().to_string();
        let args = ["admin", "accept-loss", "--config", &self.config, "--data-dir", &data];
        if yes { run(&[&args[..], &["--yes"]].concat()) } else { run(&args) }
    }

    /// Removes the files `parts`, and checks that the server refuses to start and that `accept-loss` without
    /// `--yes` changes nothing. Then accepts the loss and checks the server. Returns the number of lost
    /// messages.
    fn goes_on_without(&self, parts: &[&Path]) -> Result<u64> {
        self.reset()?;
        let first = parts.first().context("something is lost")?;
        // If all journal files are missing, the error can name only the directory.
        let no_journal = parts.len() > 1 && first.extension().is_some_and(|is| is == "jnl");
        let named = if no_journal { first.parent().context("a directory")? } else { first };
        for part in parts {
            std::fs::remove_file(self.data().join(part))?;
        }
        let said = refused(&self.data(), &self.args())?;
        says(&said, &["GM-4005", "accept-loss", &named.display().to_string()])?;
        ensure!(!said.contains("other bookies"), "there are none: {said}");
        let (good, told, error) = self.accept(false)?;
        ensure!(good, "{error}");
        says(&told, &["lost: ", &named.display().to_string(), "nothing was changed", "--yes"])?;
        // The dry run changed nothing, so the start fails with the same error.
        ensure!(refused(&self.data(), &self.args())? == said, "the look changed something");
        let (good, accepted, error) = self.accept(true)?;
        ensure!(good, "{error}");
        says(&accepted, &["the loss is accepted", "incarnation"])?;
        let (_, again, _) = self.accept(true)?;
        says(&again, &["nothing is missing"])?;
        let log = self.dir.path().join("log");
        let _old = std::fs::remove_file(&log);
        let server = Standalone::start_logged(&self.data(), &self.args(), &log)?;
        // The existing subscription gets its messages in order and without duplicates.
        let got: Vec<u64> = consume(&server, "s")?.into_iter().map(|(number, _)| number).collect();
        ensure!(got.is_sorted_by(|a, b| a < b), "not in order: {got:?}");
        // A new subscription gets all remaining messages.
        let all: Vec<u64> = consume(&server, "fresh")?.into_iter().map(|(number, _)| number).collect();
        ensure!(all.is_sorted_by(|a, b| a < b), "not in order: {all:?}");
        ensure!(all.iter().filter(|n| **n >= ACKED).all(|n| got.contains(n)), "`s` has skipped something");
        let lost = 2 * MESSAGES - all.len() as u64;
        self.tells(&server, &log, lost, &told)?;
        publish(&server, 5000..5100)?;
        let after: Vec<u64> = consume(&server, "s")?.into_iter().map(|(number, _)| number).collect();
        ensure!(after.ends_with(&(5000..5100).collect::<Vec<u64>>()), "what is new does not come: {after:?}");
        server.kill()?;
        // Another restart needs no further action.
        let server = Standalone::start(&self.data(), &self.args())?;
        let again: Vec<u64> = consume(&server, "fresh")?.into_iter().map(|(number, _)| number).collect();
        ensure!(again.len() == all.len() + 100 && again.starts_with(&all), "not the same after a restart");
        if lost > 0 {
            self.restores_the_same(&server, &again)?;
        }
        server.terminate()?;
        let store = self.data().join("bookie").display().to_string();
        let (good, shown, error) = run(&["bookie", "inspect", &store])?;
        ensure!(good, "{shown}{error}");
        says(&shown, &["accepted at ", &named.display().to_string()])?;
        Ok(lost)
    }

    /// Checks that a backup leaves out the lost entries, and no others.
    fn restores_the_same(&self, server: &Standalone, expected: &[u64]) -> Result<()> {
        let place = tempfile::tempdir_in(self.dir.path())?;
        for verb in [&["backup", "create"][..], &["restore", "--overwrite"]] {
            let (good, _, error) =
                run(&[verb, &[&place.path().display().to_string(), "--http", &server.http]].concat())?;
            ensure!(good, "{error}");
        }
        let restored: Vec<u64> = consume(server, "fresh")?.into_iter().map(|(number, _)| number).collect();
        ensure!(restored == expected, "{} of {} messages after a restore", restored.len(), expected.len());
        Ok(())
    }

    /// Checks the count of lost entries in the dry run's output, the log, the stats and the metrics.
    fn tells(&self, server: &Standalone, log: &Path, lost: u64, told: &str) -> Result<()> {
        let log = std::fs::read_to_string(log)?;
        says(&log, &["GM-4019", "this store has an accepted data loss"])?;
        let count: Option<u64> = told.lines().find_map(|line| {
            let (count, rest) = line.split_once(" entries of ")?;
            rest.contains("topics are known to be lost").then(|| count.parse().ok())?
        });
        let count = count.with_context(|| format!("no count in {told}"))?;
        ensure!(
            (lost.saturating_sub(ROLL)..=lost).contains(&count),
            "{count} are said to be lost, {lost} are"
        );
        let stats = server.stats("kept")?;
        let passed = stats["subscriptions"]["fresh"]["lostEntries"].as_u64().unwrap_or(0);
        if passed > 0 {
            let metrics = server.request("GET", "/metrics/")?.1;
            let line = metrics.lines().find(|line| {
                line.starts_with("geminga_subscription_lost_entries_total") && line.contains("\"fresh\"")
            });
            says(line.context("no metric")?, &[&format!("}} {passed}.0")])?;
            says(&log, &["entries of the topic are permanently lost", "fresh"])?;
        }
        let closings =
            log.lines().filter(|l| l.contains("closed after an accepted loss") && l.contains("kept"));
        let tails: u64 =
            closings.map(behind_the_end).sum::<Option<u64>>().context("a closing that tells nothing")?;
        let told = passed + tails;
        ensure!(
            (lost.saturating_sub(ROLL)..=lost).contains(&told),
            "{lost} are lost, {passed} + {tails} told: {log}"
        );
        Ok(())
    }
}

/// Parses the log line of a ledger closed after a loss, and counts the lost entries beyond its end. Lost
/// entries before the end are counted by the subscription that skips them.
fn behind_the_end(line: &str) -> Option<u64> {
    let (before, lost) = line.split_once(" lost=")?;
    let last = before.split_once(" last=")?.1.split(' ').next()?.parse::<i64>().unwrap_or(-1);
    let run = |run: &str| {
        let (first, end) = run.split_once("..=")?;
        let first = first.parse::<i64>().ok()?;
        let end = end.parse::<i64>().ok()?;
        Some(if first > last { (end - first + 1) as u64 } else { 0 })
    };
    lost.split_whitespace().map(run).sum()
}

#[test]
fn loss_of_manifest_identity_or_segments_can_be_accepted() -> Result<()> {
    let killed = Killed::twice(FLUSHED)?;
    for part in ["bookie/manifest.redb", "bookie/IDENTITY", "bookie/journal/IDENTITY"] {
        let lost = killed.goes_on_without(&[Path::new(part)]).with_context(|| part.to_owned())?;
        ensure!(lost == 0, "{part}: {lost} messages were lost, and all are in segments or journal");
    }
    let both = [Path::new("bookie/IDENTITY"), Path::new("bookie/journal/IDENTITY")];
    ensure!(killed.goes_on_without(&both).context("both identities")? == 0, "messages were lost");
    let segments = killed.files("bookie/segments", "seg")?;
    let size =
        |path: &PathBuf| std::fs::metadata(killed.kept().join(path)).map(|data| data.len()).unwrap_or(0);
    let largest = segments.iter().max_by_key(|path| size(path)).context("no segment was written")?;
    let lost = killed.goes_on_without(&[largest]).with_context(|| largest.display().to_string())?;
    ensure!(lost > 0, "nothing lay in {}", largest.display());
    // Ledgers with little data, such as the cursor log's, are in separate, small segment files.
    let smallest = segments.iter().min_by_key(|path| size(path)).context("no segment was written")?;
    killed.goes_on_without(&[smallest]).with_context(|| smallest.display().to_string())?;
    let all: Vec<&Path> = segments.iter().map(PathBuf::as_path).collect();
    let lost = killed.goes_on_without(&all).context("all segments")?;
    ensure!(lost > MESSAGES, "only {lost} were lost");
    Ok(())
}

#[test]
fn loss_of_journal_files_can_be_accepted() -> Result<()> {
    let killed = Killed::twice(UNFLUSHED)?;
    let files = killed.files("bookie/journal", "jnl")?;
    ensure!(files.len() >= 4, "only {} journal files", files.len());
    let lost = killed.goes_on_without(&[&files[files.len() / 2]]).context("one in the middle")?;
    ensure!(lost > 0, "nothing lay in the middle one");
    let all: Vec<&Path> = files.iter().map(PathBuf::as_path).collect();
    killed.goes_on_without(&all).context("all of them")?;
    Ok(())
}

#[test]
fn accept_loss_refuses_a_bookie_directory() -> Result<()> {
    let killed = Killed::twice(FLUSHED)?;
    let store = killed.data().join("bookie").display().to_string();
    let (good, _, error) = run(&["admin", "accept-loss", "--data-dir", &store, "--yes"])?;
    ensure!(!good, "it was accepted");
    says(&error, &["GM-6014", "repaired from the other bookies"])
}

/// Ledger metadata still names the store's incarnations from before each loss. If the store loses its own
/// list of those, or its count of starts, `accept-loss` must recover them from metadata.
#[test]
fn repeated_loss_of_identity_and_loss_records_can_be_accepted() -> Result<()> {
    let killed = Killed::twice(FLUSHED)?;
    let identities = ["bookie/IDENTITY", "bookie/journal/IDENTITY"];
    let memory = ["bookie/LOSSES", "bookie/journal/LOSSES"];
    for parts in [&["bookie/manifest.redb"][..], &memory, &identities, &memory, &identities] {
        for part in parts {
            std::fs::remove_file(killed.data().join(part)).with_context(|| (*part).to_owned())?;
        }
        says(&refused(&killed.data(), &killed.args())?, &["GM-4005", "accept-loss"])?;
        let (good, accepted, error) = killed.accept(true)?;
        ensure!(good, "{parts:?}: {accepted}{error}");
        for _ in 0..2 {
            let server = Standalone::start(&killed.data(), &killed.args())
                .with_context(|| format!("after {parts:?} were lost and that was accepted"))?;
            let fresh = format!("fresh-{}", std::process::id());
            let all: Vec<u64> = consume(&server, &fresh)?.into_iter().map(|(number, _)| number).collect();
            ensure!(all == (0..2 * MESSAGES).collect::<Vec<_>>(), "{parts:?}: {} are left", all.len());
            server.kill()?;
        }
    }
    Ok(())
}
