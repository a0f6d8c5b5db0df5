//! `geminga admin offload`: starts a manual offload over REST and reports its progress.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Output, escape};
use crate::partitions::partitions;
use crate::progress::{POLL_INTERVAL, Progress};
use crate::resource::Resource;
use crate::session::Session;
use anyhow::Result;
use geminga_api::{InternalStats, LedgerStats, MessageId, OffloadProgress, OperationState};
use geminga_common::config::ByteSize;
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use reqwest::Method;
use std::collections::BTreeMap;

/// Flags of `admin offload`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The topic. For a partitioned topic, all partitions are offloaded.
    #[arg(value_parser = TopicName::parse)]
    topic: TopicName,
    /// Keep the newest ledgers on bookies, up to this size per partition, such as `10GiB`. The open ledger is
    /// always kept.
    #[arg(long, value_name = "SIZE", default_value = "0B")]
    keep: ByteSize,
    /// Wait until the offload ends, and print its progress. The exit status is not 0 if it fails.
    #[arg(long)]
    wait: bool,
    /// Show the status of the latest offload instead of starting one.
    #[arg(long, conflicts_with = "keep")]
    status: bool,
}

impl Args {
    /// Runs the command for a topic, or for each of its partitions.
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        if !self.topic.is_persistent() {
            let text = format_args!("{}: a non-persistent topic has nothing to offload", self.topic);
            return Err(coded(Code::UNSUPPORTED, text));
        }
        let topics = partitions(client, &self.topic).await?;
        if !self.status {
            for topic in &topics {
                start(client, topic, self.keep.bytes()).await?;
            }
        }
        let mut all = BTreeMap::new();
        for topic in &topics {
            let progress = if self.wait { wait(client, topic).await? } else { status(client, topic).await? };
            if *out == Output::Table {
                out.show(&progress, || escape(&format!("{topic}: {}", describe(&progress))).into_owned())?;
            }
            all.insert(topic, progress);
        }
        if *out == Output::Json { out.show(&all, String::new) } else { Ok(()) }
    }
}

/// Formats an offload's status as one line for the terminal.
fn describe(progress: &OffloadProgress) -> String {
    let state = match progress.status {
        OperationState::NotRun => {
            return "no offload was requested since the topic was loaded".to_owned();
        }
        OperationState::Running => "running",
        OperationState::Success => "done",
        OperationState::Error => "failed",
    };
    let detail = match (progress.status, &progress.wait_reason) {
        (OperationState::Error, _) => format!("; {}", progress.last_error),
        (OperationState::Running, Some(reason)) => format!("; waiting: {reason}"),
        (OperationState::Success, _) if progress.ledgers == 0 => {
            "; the current ledger is offloaded only after it closes, for example on an unload".to_owned()
        }
        _ => String::new(),
    };
    let OffloadProgress { ledgers, offloaded_ledgers, .. } = progress;
    let done = progress.offloaded_bytes as f64 / 1e6;
    let all = progress.bytes as f64 / 1e6;
    format!("{state}, {offloaded_ledgers} of {ledgers} ledgers offloaded, {done:.1} of {all:.1} MB{detail}")
}

/// Returns the oldest ledger to leave on the bookies, so that at most `keep` bytes stay there. The broker
/// never offloads an open ledger.
fn first_kept(ledgers: &[LedgerStats], keep: u64) -> u64 {
    let mut newer = 0;
    let newest_offloaded = ledgers.iter().rev().find(|ledger| {
        newer += ledger.size;
        newer > keep
    });
    newest_offloaded.map_or(0, |newest| newest.ledger_id + 1)
}

async fn start(client: &Client, topic: &TopicName, keep: u64) -> Result<()> {
    let InternalStats { ledgers, .. } = client.get(&Resource::topic(topic).at("internalStats")).await?;
    let before = MessageId::of_entry(i64::try_from(first_kept(&ledgers, keep))?, 0);
    client.write(Method::PUT, &Resource::topic(topic).at("offload"), &before).await
}

async fn status(client: &Client, topic: &TopicName) -> Result<OffloadProgress> {
    client.get(&Resource::topic(topic).at("offload")).await
}

/// Waits until the offload ends, and shows its progress.
async fn wait(client: &Client, topic: &TopicName) -> Result<OffloadProgress> {
    let mut bar = Progress::polled();
    let mut has_run = false;
    loop {
        let progress = status(client, topic).await?;
        let line = describe(&progress);
        let (code, why) = match progress.status {
            OperationState::Success => return Ok(progress),
            OperationState::Running => {
                bar.update(progress.offloaded_bytes, Some(progress.bytes), format!("{topic}: {line}"));
                has_run = true;
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            OperationState::Error if progress.last_error.contains("GM-") => anyhow::bail!("{topic}: {line}"),
            OperationState::Error => (Code::PERSISTENCE, line),
            OperationState::NotRun if !has_run => (Code::PRECONDITION_FAILED, line),
            OperationState::NotRun => (
                Code::NOT_OWNER,
                "the topic was reloaded during the offload. Run the command again".to_owned(),
            ),
        };
        return Err(coded(code, format_args!("{topic}: {why}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_the_requested_bytes_are_kept() {
        let ledgers = [(3, 10), (5, 10), (9, 5)].map(|(ledger_id, size)| LedgerStats {
            ledger_id,
            size,
            ..LedgerStats::default()
        });
        let kept = [0, 4, 5, 14, 15, 24, 25].map(|keep| first_kept(&ledgers, keep));
        assert_eq!(kept, [10, 10, 6, 6, 4, 4, 0]);
        assert_eq!(first_kept(&[], 0), 0);
    }
}
