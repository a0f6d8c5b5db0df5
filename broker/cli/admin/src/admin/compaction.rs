//! `geminga admin topics compact`.

use super::scope::{Scope as _, Topic};
use crate::error::coded;
use crate::output::Column;
use crate::partitions::{each, partitions};
use crate::progress::{POLL_INTERVAL, Progress};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use geminga_api::{CompactionStatus, OperationState};
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use reqwest::Method;
use serde::{Deserialize, Serialize};

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    #[command(flatten)]
    name: Topic,
    /// Wait until the compaction ends, and show its progress. The exit status is not 0 if it fails.
    #[arg(long)]
    wait: bool,
    /// Show the status of the latest compaction instead of starting one.
    #[arg(long)]
    status: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    topic: Option<TopicName>,
    #[serde(flatten)]
    latest: CompactionStatus,
}

const COLUMNS: &[Column<Status>] = &[
    ("TOPIC", |it| text(&it.topic)),
    ("STATUS", |it| text(it.latest.status)),
    ("ERROR", |it| text(&it.latest.last_error)),
];

impl Args {
    pub(super) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let topic = &self.name.topic;
        let all = partitions(client, &self.name.topic).await?;
        if !self.status {
            client.call(Method::PUT, &self.name.resource().at("compaction")).await?;
        }
        let read = async |topic: &TopicName| {
            let status = client.get(&Resource::topic(topic).at("compaction")).await?;
            Ok(Status { topic: Some(topic.clone()), ..status })
        };
        let mut states = each(&all, &read).await?;
        let mut progress = Progress::polled();
        let is = |state| move |it: &&Status| it.latest.status == state;
        while let running @ 1.. = states.iter().filter(is(OperationState::Running)).count()
            && self.wait
        {
            let done = (all.len() - running) as u64;
            let total = all.len() as u64;
            progress.update(
                done,
                (total > 1).then_some(total),
                format!("{topic}: {done} of {total} compacted"),
            );
            tokio::time::sleep(POLL_INTERVAL).await;
            let next = each(&all, &read).await?;
            let was_lost = |(old, new): (&Status, &Status)| {
                old.latest.status == OperationState::Running && new.latest.status == OperationState::NotRun
            };
            if states.iter().zip(&next).any(was_lost) {
                let text = format_args!("{topic} was reloaded during the compaction. Run the command again");
                return Err(coded(Code::NOT_OWNER, text));
            }
            states = next;
        }
        drop(progress);
        if let Some(failed) = states.iter().find(is(OperationState::Error)).filter(|_| self.wait) {
            return Err(coded(
                Code::PERSISTENCE,
                format_args!("compacting {topic} failed: {}", failed.latest.last_error),
            ));
        }
        out.list(&states, COLUMNS)
    }
}
