//! `geminga admin transactions`.

use crate::output::{Column, details, named_items, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{duration, parse_duration, text, time};
use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the transactions that have not ended, oldest first.
    #[command(alias = "ls")]
    List {
        /// List only those that began longer ago than this, such as `30s`.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        older_than: Option<Duration>,
    },
    /// Show a transaction with its topics and subscriptions.
    #[command(alias = "get")]
    Show(Transaction),
    /// Abort an open transaction, as its timeout would. Its messages are never delivered, and its
    /// acknowledgements are undone.
    Abort(Transaction),
}

#[derive(clap::Args, Clone, Debug)]
pub struct Transaction {
    /// The transaction, as `COORDINATOR:SEQUENCE`, or as `(COORDINATOR,SEQUENCE)` from a client's log.
    #[arg(value_parser = Id::parse)]
    id: Id,
}

#[derive(Clone, Copy, Debug)]
struct Id {
    coordinator: u64,
    sequence: u64,
}

impl Id {
    fn parse(text: &str) -> Result<Self, String> {
        let bare = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')).unwrap_or(text);
        bare.split_once([':', ','])
            .and_then(|(high, low)| {
                Some(Self { coordinator: high.parse().ok()?, sequence: low.parse().ok()? })
            })
            .ok_or_else(|| format!("'{text}' is not a transaction id like 0:17"))
    }

    fn resource(self, operation: &str) -> Resource {
        Resource::transactions(operation, format!("transaction {self}"))
            .at(self.coordinator)
            .at(self.sequence)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.coordinator, self.sequence)
    }
}

const COLUMNS: &[Column] = &[
    ("TRANSACTION", "txnId", short_id),
    ("STATUS", "status", text),
    ("OWNER", "owner", text),
    ("BEGAN", "openTimestamp", time),
    ("TIMEOUT", "timeoutAt", timeout),
];
const FIELDS: &[Column] = &[
    ("Status", "status", text),
    ("Owner", "owner", text),
    ("Began", "openTimestamp", time),
    ("Timeout", "timeoutAt", timeout),
];
const PUBLISHED: &[Column] = &[("PUBLISHES TO", "name", text), ("FIRST MESSAGE", "startPosition", text)];
const ACKNOWLEDGED: &[Column] = &[
    ("ACKNOWLEDGES ON", "topic", text),
    ("SUBSCRIPTION", "name", text),
    ("UP TO", "cumulativeAckPosition", text),
];

fn short_id(value: &Value) -> String {
    Id::parse(&text(value)).map_or_else(|_| text(value), |id| id.to_string())
}

/// Despite its name, Pulsar's `timeoutAt` is a duration in milliseconds.
fn timeout(value: &Value) -> String {
    value.as_u64().map(Duration::from_millis).map(duration).unwrap_or_default()
}

fn subscriptions(by_topic: &Value) -> Vec<Value> {
    let mut rows = Vec::new();
    for (topic, subscriptions) in by_topic.as_object().into_iter().flatten() {
        for mut row in named_items(subscriptions) {
            row["topic"] = json!(topic);
            rows.push(row);
        }
    }
    rows
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::List { older_than } => {
                let resource = Resource::transactions("slowTransactions", "transactions".to_owned());
                let all: BTreeMap<String, Value> =
                    client.get(&resource.at(older_than.unwrap_or_default().as_millis())).await?;
                let mut rows: Vec<_> = all.into_values().collect();
                rows.sort_by_key(|row| row["openTimestamp"].as_u64());
                out.list(&rows.into(), COLUMNS)
            }
            Self::Show(Transaction { id }) => {
                let record: Value = client.get(&id.resource("transactionMetadata")).await?;
                out.show(&record, || {
                    details(&record, FIELDS)
                        + &section(&named_items(&record["producedPartitions"]), PUBLISHED)
                        + &section(&subscriptions(&record["ackedPartitions"]), ACKNOWLEDGED)
                })
            }
            Self::Abort(Transaction { id }) => {
                client.call(Method::POST, &id.resource("abortTransaction")).await?;
                out.done(format_args!("Aborted transaction {id}."))
            }
        }
    }
}
