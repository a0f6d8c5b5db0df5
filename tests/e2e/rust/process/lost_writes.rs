//! A disk that loses synced writes. The journal ends early, which only metadata can reveal.

use super::accept_loss::publish;
use super::corruption::numbers;
use super::killed_server::{Killed, ONE_JOURNAL};
use super::policies::eventually;
use super::says;
use anyhow::{Context as _, Result, ensure};
use geminga_tests::process::Standalone;
use std::path::Path;
use std::time::Duration;

const MESSAGES: u64 = 500;
/// The first message that the disk loses. All later ones are lost too.
const CUT: u64 = 400;
const PAGE: usize = 4096;

/// Zeroes the journal file from the write that holds `message` to the end of the file.
fn take_back(file: &Path, message: u64) -> Result<()> {
    let mut bytes = std::fs::read(file)?;
    let text = format!("{message:08} ");
    let at = memchr::memmem::find(&bytes, text.as_bytes());
    let page = at.context("the message is not in the file")? / PAGE;
    let begins = |page: &usize| bytes[page * PAGE..].starts_with(b"GMBT");
    let batch = (0..=page).rev().find(begins).context("no batch begins before the message")?;
    bytes[batch * PAGE..].fill(0);
    Ok(std::fs::write(file, bytes)?)
}

#[test]
fn lost_synced_writes_are_reported_and_can_be_accepted() -> Result<()> {
    let killed = Killed::with(ONE_JOURNAL, "ledger_entries = 150\n")?;
    let server = Standalone::start(&killed.data(), &killed.args())?;
    let made = server.request("PUT", "/admin/v2/persistent/public/default/kept/subscription/s")?;
    ensure!(made.0 == 204, "{made:?}");
    publish(&server, 0..MESSAGES)?;
    server.kill()?;
    killed.keep()?;
    let files = killed.files("bookie/journal", "jnl")?;
    take_back(&killed.data().join(files.first().context("no journal")?), CUT)?;

    // Consumers get the remaining messages, and the wait reason explains why no more arrive.
    let server = Standalone::start(&killed.data(), &killed.args())?;
    let left = numbers(&server, "s")?;
    ensure!(left.len() as u64 <= CUT && left.iter().copied().eq(0..left.len() as u64), "{left:?}");
    eventually(Duration::from_secs(10), || {
        let stats = server.stats("kept")?;
        let reason = stats["subscriptions"]["s"]["waitReason"].as_str().unwrap_or_default().to_owned();
        Ok(["GM-4005", "was acknowledged but is missing", "accept-loss"]
            .iter()
            .all(|word| reason.contains(word)))
    })
    .with_context(|| format!("{:?}", server.stats("kept")))?;
    server.terminate()?;

    let (good, told, error) = killed.accept(false)?;
    ensure!(good, "{error}");
    says(&told, &["lost: ", "a journal that ends too early: ", "kept: ", "nothing was changed", "--yes"])?;
    let (good, accepted, error) = killed.accept(true)?;
    ensure!(good, "{error}");
    says(&accepted, &["the loss is accepted", "incarnation"])?;
    says(&killed.accept(true)?.1, &["nothing is missing"])?;

    // The remaining messages are delivered, followed by the new ones.
    let server = Standalone::start(&killed.data(), &killed.args())?;
    publish(&server, MESSAGES..MESSAGES + 100)?;
    let got = numbers(&server, "s")?;
    let expected: Vec<u64> = left.iter().copied().chain(MESSAGES..MESSAGES + 100).collect();
    ensure!(got == expected, "{} came, {} were left: {got:?}", got.len(), left.len());
    server.terminate()?;
    says(&killed.accept(true)?.1, &["nothing is missing"])
}
