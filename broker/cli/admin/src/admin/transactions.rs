//! `geminga admin transactions`.

use crate::output::{Column, details, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{duration, parse_duration, text, time};
use anyhow::Result;
use geminga_api::transactions::{
    TransactionInBufferStats, TransactionInPendingAckStats, TransactionMetadata,
};
use reqwest::Method;
use serde_json::json;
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

const COLUMNS: &[Column<TransactionMetadata>] = &[
    ("TRANSACTION", |it| short_id(&it.txn_id)),
    ("STATUS", |it| text(&it.status)),
    ("OWNER", |it| text(&it.owner)),
    ("BEGAN", |it| time(it.open_timestamp)),
    ("TIMEOUT", |it| timeout(it.timeout_at)),
];
const FIELDS: &[Column<TransactionMetadata>] = &[
    ("Status", |it| text(&it.status)),
    ("Owner", |it| text(&it.owner)),
    ("Began", |it| time(it.open_timestamp)),
    ("Timeout", |it| timeout(it.timeout_at)),
];
const PUBLISHED: &[Column<(String, TransactionInBufferStats)>] =
    &[("PUBLISHES TO", |(name, _)| text(name)), ("FIRST MESSAGE", |(_, it)| text(&it.start_position))];
const ACKNOWLEDGED: &[Column<(String, String, TransactionInPendingAckStats)>] = &[
    ("ACKNOWLEDGES ON", |(topic, ..)| text(topic)),
    ("SUBSCRIPTION", |(_, name, _)| text(name)),
    ("UP TO", |(.., it)| text(&it.cumulative_ack_position)),
];

fn short_id(id: &str) -> String {
    Id::parse(id).map_or_else(|_| id.to_owned(), |id| id.to_string())
}

/// Despite its name, Pulsar's `timeoutAt` is a duration in milliseconds.
fn timeout(ms: u64) -> String {
    duration(Duration::from_millis(ms))
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::List { older_than } => {
                let resource = Resource::transactions("slowTransactions", "transactions".to_owned());
                let all: BTreeMap<String, TransactionMetadata> =
                    client.get(&resource.at(older_than.unwrap_or_default().as_millis())).await?;
                let mut rows: Vec<_> = all.into_values().collect();
                rows.sort_by_key(|row| row.open_timestamp);
                out.list(&rows, COLUMNS)
            }
            Self::Show(Transaction { id }) => {
                let record: TransactionMetadata = client.get(&id.resource("transactionMetadata")).await?;
                out.show(&json!(record), || {
                    let fields = details(&record, FIELDS);
                    let acknowledged =
                        record.acked_partitions.into_iter().flat_map(|(topic, subscriptions)| {
                            subscriptions.into_iter().map(move |(name, stats)| (topic.clone(), name, stats))
                        });
                    fields
                        + &section(record.produced_partitions, PUBLISHED)
                        + &section(acknowledged, ACKNOWLEDGED)
                })
            }
            Self::Abort(Transaction { id }) => {
                client.call(Method::POST, &id.resource("abortTransaction")).await?;
                out.done(format_args!("Aborted transaction {id}."))
            }
        }
    }
}
