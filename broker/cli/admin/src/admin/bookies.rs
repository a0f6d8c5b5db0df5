//! `geminga admin bookies`: lists, drains and undrains bookies over REST.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Column, escape};
use crate::progress::{POLL_INTERVAL, Progress};
use crate::refusal::status_of;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use geminga_api::bookies::{BookieStatus, DrainStatus};
use geminga_common::error::Code;
use reqwest::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// How long a drain may be blocked, or the broker unavailable, before the command stops waiting.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(120);

/// Subcommands of `admin bookies`.
#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Show each bookie's state, location, free space and drain progress.
    #[command(alias = "ls")]
    List,
    /// Stop placing ledgers on a bookie, and move its ledgers to the others.
    ///
    /// The drain runs in the cluster; repeat the command to see its progress. It is refused if too few bookies
    /// would remain for a quorum in use. A drained bookie can be stopped and removed with `remove-bookie`.
    Drain(DrainArgs),
    /// Cancel a drain, so that the bookie takes new ledgers again.
    Undrain(Target),
}

/// The flags that select a bookie.
#[derive(clap::Args, Clone, Debug)]
pub struct Target {
    /// Name of the bookie (its `--id`).
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
}

/// Flags of `admin bookies drain`.
#[derive(clap::Args, Clone, Debug)]
pub struct DrainArgs {
    #[command(flatten)]
    target: Target,
    /// Wait until the bookie is empty, and print the progress. The exit status is not 0 if the drain is
    /// cancelled, or is blocked for two minutes.
    #[arg(long)]
    wait: bool,
}

const COLUMNS: &[Column<BookieStatus>] = &[
    ("BOOKIE", |it| text(&it.bookie_id)),
    ("ADDRESS", |it| text(&it.address)),
    ("RUNNING", |it| text(it.running)),
    ("STATE", |it| text(&it.state)),
    ("ZONE", |it| text(&it.zone)),
    ("RACK", |it| text(&it.rack)),
    ("GROUP", |it| text(&it.group)),
    // One word, because scripts split this table at spaces.
    ("FREE", |it| text(it.free_bytes.map(|bytes| format!("{:.1}GB", bytes as f64 / 1e9)))),
    ("DRAIN", |it| text(it.drain.as_ref().map(describe_drain))),
    ("REBALANCE", |it| text(it.rebalance.as_ref().map(describe_drain))),
];

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let status = match self {
            Self::List => {
                return out.list(&client.get::<Vec<_>>(&Resource::cluster("bookies/status")).await?, COLUMNS);
            }
            Self::Drain(DrainArgs { target, wait }) => drain(client, &target.id, wait).await?,
            Self::Undrain(Target { id }) => {
                client.exchange(Method::DELETE, &resource("drain", &id), &()).await?
            }
        };
        out.show(&json!(status), || describe(&status))
    }
}

/// Drains a bookie, waits until it is empty, and returns a line with its state. Returns `None` if the cluster
/// has no such bookie.
pub async fn drain_if_registered(client: &Client, id: &str) -> Result<Option<String>> {
    let all: Vec<BookieStatus> = client.get(&Resource::cluster("bookies/status")).await?;
    if !all.iter().any(|bookie| bookie.bookie_id == id) {
        return Ok(None);
    }
    Ok(Some(describe(&drain(client, id, true).await?)))
}

fn resource(operation: &str, id: &str) -> Resource {
    Resource::cluster("bookies").at(operation).named(id)
}

/// Requests a drain. With `wait`, shows its progress until the bookie is empty.
async fn drain(client: &Client, id: &str, wait: bool) -> Result<BookieStatus> {
    let mut status: BookieStatus = client.exchange(Method::PUT, &resource("drain", id), &()).await?;
    let mut progress = Progress::polled();
    let mut last_progress = (Instant::now(), 0);
    loop {
        let Some(drain) = &status.drain else {
            let text = format_args!("the drain of {id} has ended early; the bookie is {}", status.state);
            return Err(coded(Code::PRECONDITION_FAILED, text));
        };
        if drain.drained || !wait {
            return Ok(status);
        }
        let line = describe(&status);
        if drain.problem.is_none() || drain.ledgers_moved != last_progress.1 {
            last_progress = (Instant::now(), drain.ledgers_moved);
        } else if last_progress.0.elapsed() > BLOCKED_TIMEOUT {
            let help = "The drain stays in force. Remove the cause, or cancel it with `undrain`";
            return Err(coded(Code::PRECONDITION_FAILED, format_args!("{line}. {help}")));
        }
        progress.update(drain.bytes_moved, Some(drain.bytes_moved + drain.bytes_left), line);
        status = next_status(client, id).await?;
    }
}

/// Asks for a bookie's status after a pause, and keeps asking while the broker restarts.
async fn next_status(client: &Client, id: &str) -> Result<BookieStatus> {
    let until = Instant::now() + BLOCKED_TIMEOUT;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = client.get(&resource("status", id)).await;
        let is_final =
            |error| status_of(error).is_some_and(|it| it.is_client_error()) || Instant::now() > until;
        if status.as_ref().err().is_none_or(is_final) {
            return status;
        }
    }
}

/// One line about a bookie and its drain.
fn describe(status: &BookieStatus) -> String {
    let drain = status.drain.as_ref().map(|it| format!(", {}", describe_drain(it))).unwrap_or_default();
    escape(&format!("{}: {}{drain}", status.bookie_id, status.state)).into_owned()
}

fn describe_drain(drain: &DrainStatus) -> String {
    let DrainStatus { ledgers_moved, bytes_moved, open_ledgers, .. } = *drain;
    let [moved, all] = [bytes_moved, bytes_moved + drain.bytes_left].map(|bytes| bytes as f64 / 1e6);
    let ledgers = ledgers_moved + drain.ledgers_left;
    let mut text = format!("{ledgers_moved} of {ledgers} ledgers moved, {moved:.1} of {all:.1} MB");
    if open_ledgers > 0 {
        text += &format!(", {open_ledgers} more still open");
    }
    if let Some(seconds) = drain.seconds_left {
        text += &format!(", about {} left", humantime::format_duration(Duration::from_secs(seconds)));
    }
    if let Some(problem) = &drain.problem {
        text += &format!("; blocked: {problem}");
    }
    text
}
