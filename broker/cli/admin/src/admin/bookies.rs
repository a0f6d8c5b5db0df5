//! `geminga admin bookies`: lists, drains and undrains bookies over REST.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Column, escape, items};
use crate::progress::{POLL_INTERVAL, Progress};
use crate::refusal::status_of;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use geminga_common::error::Code;
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;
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

const COLUMNS: &[Column] = &[
    ("BOOKIE", "bookieId", text),
    ("ADDRESS", "address", text),
    ("RUNNING", "running", text),
    ("STATE", "state", text),
    ("ZONE", "zone", text),
    ("RACK", "rack", text),
    ("GROUP", "group", text),
    // One word, because scripts split this table at spaces.
    ("FREE", "freeBytes", |bytes| bytes.as_f64().map(|it| format!("{:.1}GB", it / 1e9)).unwrap_or_default()),
    ("DRAIN", "drain", |drain| Drain::deserialize(drain).map(|it| it.describe()).unwrap_or_default()),
    ("REBALANCE", "rebalance", |moves| Drain::deserialize(moves).map(|it| it.describe()).unwrap_or_default()),
];

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let status = match self {
            Self::List => return out.list(&client.get(&Resource::cluster("bookies/status")).await?, COLUMNS),
            Self::Drain(DrainArgs { target, wait }) => drain(client, &target.id, wait).await?,
            Self::Undrain(Target { id }) => {
                client.exchange(Method::DELETE, &resource("drain", &id), &()).await?
            }
        };
        out.show(&status, || describe(&status))
    }
}

/// Drains a bookie, waits until it is empty, and returns a line with its state. Returns `None` if the cluster
/// has no such bookie.
pub async fn drain_if_registered(client: &Client, id: &str) -> Result<Option<String>> {
    let all: Value = client.get(&Resource::cluster("bookies/status")).await?;
    if !items(&all).iter().any(|bookie| bookie["bookieId"] == id) {
        return Ok(None);
    }
    Ok(Some(describe(&drain(client, id, true).await?)))
}

fn resource(operation: &str, id: &str) -> Resource {
    Resource::cluster("bookies").at(operation).named(id)
}

/// Requests a drain. With `wait`, shows its progress until the bookie is empty.
async fn drain(client: &Client, id: &str, wait: bool) -> Result<Value> {
    let mut status: Value = client.exchange(Method::PUT, &resource("drain", id), &()).await?;
    let mut progress = Progress::polled();
    let mut last_progress = (Instant::now(), 0);
    loop {
        let Ok(drain) = Drain::deserialize(&status["drain"]) else {
            let text =
                format_args!("the drain of {id} has ended early; the bookie is {}", text(&status["state"]));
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
async fn next_status(client: &Client, id: &str) -> Result<Value> {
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
fn describe(status: &Value) -> String {
    let drain =
        Drain::deserialize(&status["drain"]).map(|it| format!(", {}", it.describe())).unwrap_or_default();
    escape(&format!("{}: {}{drain}", text(&status["bookieId"]), text(&status["state"]))).into_owned()
}

/// The field `drain` of a bookie's status.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Drain {
    drained: bool,
    ledgers_moved: u64,
    bytes_moved: u64,
    ledgers_left: u64,
    bytes_left: u64,
    open_ledgers: u64,
    seconds_left: Option<u64>,
    problem: Option<String>,
}

impl Drain {
    fn describe(&self) -> String {
        let Self { ledgers_moved, bytes_moved, open_ledgers, .. } = *self;
        let [moved, all] = [bytes_moved, bytes_moved + self.bytes_left].map(|bytes| bytes as f64 / 1e6);
        let ledgers = ledgers_moved + self.ledgers_left;
        let mut text = format!("{ledgers_moved} of {ledgers} ledgers moved, {moved:.1} of {all:.1} MB");
        if open_ledgers > 0 {
            text += &format!(", {open_ledgers} more still open");
        }
        if let Some(seconds) = self.seconds_left {
            text += &format!(", about {} left", humantime::format_duration(Duration::from_secs(seconds)));
        }
        if let Some(problem) = &self.problem {
            text += &format!("; blocked: {problem}");
        }
        text
    }
}
