//! `geminga admin topics table` and `geminga admin namespaces table`.

use super::scope::{Namespace, Scope as _, Topic};
use crate::client::Client;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::{Column, details};
use crate::partitions::each;
use crate::refusal::{unless, unless_unsupported};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{duration, parse_duration, plural, size, text, time};
use anyhow::Result;
use geminga_api::policies::POLICIES;
use geminga_api::tables::{TableLag, TablePolicy, TableStatus};
use geminga_common::error::Code;
use geminga_common::names::TopicName;
use reqwest::{Method, StatusCode};
use serde_json::json;
use std::time::Duration;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum TopicVerb {
    /// Create the table, and copy the topic's history and its new messages into it.
    Enable {
        #[command(flatten)]
        name: Topic,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        consent: Consent,
    },
    /// Stop copying. The table stays, and continues when it is enabled again.
    Disable(Topic),
    /// Show the table's size and lag.
    Status(Topic),
    /// Disable the table, and delete it with all its rows.
    Drop {
        #[command(flatten)]
        name: Topic,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum NamespaceVerb {
    /// Give each topic a table from its first message on, unless the topic has its own policy.
    Enable {
        #[command(flatten)]
        name: Namespace,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        consent: Consent,
    },
    /// Stop copying. The tables stay.
    Disable(Namespace),
}

/// A setting that is not given keeps its value.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct Settings {
    /// The time between commits, from 5s to 1d. At first 1m.
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    commit_interval: Option<u32>,
    /// How long the table keeps a row, or `unlimited`. At first unlimited.
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    retention: Option<u32>,
}

fn parse_seconds(text: &str) -> Result<u32, String> {
    let time = Some(parse_duration(text)?).filter(|it| it.subsec_nanos() == 0 && !it.is_zero());
    time.and_then(|it| it.as_secs().try_into().ok())
        .ok_or_else(|| "give whole seconds, from 1s to 100 years".to_owned())
}

fn parse_retention(text: &str) -> Result<u32, String> {
    if text == "unlimited" { Ok(0) } else { parse_seconds(text) }
}

impl Settings {
    fn applied_to(self, current: Option<TablePolicy>, enabled: bool) -> TablePolicy {
        let current = current.unwrap_or_default();
        TablePolicy {
            enabled,
            commit_interval_seconds: self.commit_interval.unwrap_or(current.commit_interval_seconds),
            retention_seconds: self.retention.map_or(current.retention_seconds, u64::from),
        }
    }

    /// Enables the tables of `owner`, and asks first if the retention drops rows. Returns false after a dry run.
    async fn enable(
        self,
        session: &Session,
        owner: Resource,
        current: Option<TablePolicy>,
        consent: Consent,
    ) -> Result<bool> {
        let client = &session.client;
        let policy = self.applied_to(current, true);
        let mut loss = Loss::Exactly(0);
        if let Some(row) = POLICIES.iter().find(|it| it.name == "table" && self.retention.is_some()) {
            loss = Loss::of_policy(client, owner.clone(), row, Some(&json!(policy))).await?;
        }
        let action = format!("keep the rows of {} for {}", owner.label, seconds(policy.retention_seconds));
        if consent.dry_run {
            return consent.run(session, &action, loss, async { Ok(()) }).await.map(|()| false);
        }
        if loss != Loss::Exactly(0) {
            consent.confirm(session, &format!("{action} and drop {loss}"))?;
        }
        store(client, owner, policy).await.map(|()| true)
    }
}

async fn store(client: &Client, owner: Resource, policy: TablePolicy) -> Result<()> {
    client.write(Method::POST, &owner.at("table"), &policy).await
}

pub(super) fn lag(lag: &TableLag) -> String {
    format!("{}, {} s", plural(lag.lag_messages, "message"), lag.lag_seconds)
}

fn seconds(seconds: u64) -> String {
    if seconds == 0 { "unlimited".to_owned() } else { duration(Duration::from_secs(seconds)) }
}

const STATUS: &[Column<TableStatus>] = &[
    ("Enabled", |it| text(it.policy.is_some_and(|it| it.enabled))),
    ("Commit interval", |it| text(it.policy.map(|it| seconds(it.commit_interval_seconds.into())))),
    ("Retention", |it| text(it.policy.map(|it| seconds(it.retention_seconds)))),
    ("Catalog", |it| text(it.location.as_ref().map(|_| if it.external { "external" } else { "built-in" }))),
    ("Location", |it| text(&it.location)),
    ("Rows", |it| text(it.rows)),
    ("Files", |it| text(it.files)),
    ("Size", |it| size(it.bytes)),
    ("Last commit", |it| time(it.last_commit)),
    ("Lag", |it| lag(&it.lag)),
    ("Missed messages", |it| text(it.missed_messages)),
    ("Error", |it| text(it.lag.error.as_ref().or(it.maintenance_error.as_ref()))),
];

pub(crate) fn table_of(topic: &TopicName) -> Resource {
    Resource::topic(topic).at("icebergTable")
}

/// The tables of some topics, such as "2 tables of 30 rows", if they have any. The previous release has no such route.
pub(super) async fn describe(client: &Client, topics: Vec<&TopicName>) -> Option<String> {
    let status = async |topic| {
        let found = client.get::<TableStatus>(&table_of(topic)).await;
        Ok(unless_unsupported(unless(StatusCode::NOT_FOUND, found))?.flatten())
    };
    // A damaged topic can still be deleted.
    let found = match each(topics, status).await {
        Ok(found) => found,
        Err(error) => return Some(format!("an unknown number of tables ({error})")),
    };
    let rows: Vec<u64> =
        found.iter().flatten().filter(|it| it.location.is_some()).map(|it| it.rows).collect();
    let text = format!("{} of {}", plural(rows.len() as u64, "table"), plural(rows.iter().sum(), "row"));
    (!rows.is_empty()).then_some(text)
}

impl TopicVerb {
    pub(super) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        let (Self::Enable { name, .. } | Self::Disable(name) | Self::Status(name) | Self::Drop { name, .. }) =
            &self;
        let topic = &name.topic;
        let table = table_of(topic);
        let status: TableStatus = client.get(&table).await?;
        let disable = || store(client, name.resource(), Settings::default().applied_to(status.policy, false));
        match &self {
            Self::Enable { settings, consent, .. } => {
                if !settings.enable(session, name.resource(), status.policy, *consent).await? {
                    return Ok(());
                }
                let created = client.call(Method::PUT, &table).await;
                created.map_err(|error| {
                    error.context(
                        "the policy is set, but the table does not exist yet; the broker keeps trying",
                    )
                })?;
                // This loads the partitions, which then keep their messages.
                let status: TableStatus = client.get(&table).await?;
                let tenant = topic.tenant();
                let name = format!("{}.{}", topic.namespace().local(), topic.local());
                out.done(match status.external {
                    true => format!("Enabled table {tenant}.{name} in the external catalog."),
                    false => format!(
                        "Enabled table {name} in warehouse {tenant} of the catalog {}/iceberg.",
                        client.url.trim_end_matches('/')
                    ),
                })
            }
            Self::Status(_) => out.show(&status, || details(&status, STATUS)),
            _ if status.policy.is_none() && status.location.is_none() => Err(no_table(topic)),
            Self::Disable(_) => {
                disable().await?;
                out.done(format_args!("Disabled the table of topic {topic}. It keeps its rows."))
            }
            Self::Drop { .. } if status.location.is_none() => Err(no_table(topic)),
            Self::Drop { consent, .. } => {
                let drop = async {
                    disable().await?;
                    let dropped = client.call(Method::DELETE, &table).await;
                    if let Some(policy) = status.policy.filter(|policy| policy.enabled && dropped.is_err()) {
                        store(client, name.resource(), policy).await?;
                    }
                    dropped
                };
                let action =
                    format!("delete the table of topic {topic} with its {}", plural(status.rows, "row"));
                consent.run(session, &action, Loss::Exactly(0), drop).await
            }
        }
    }
}

fn no_table(topic: &TopicName) -> anyhow::Error {
    coded(Code::BAD_REQUEST, format_args!("topic {topic} has no table"))
}

impl NamespaceVerb {
    pub(super) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        let (Self::Enable { name, .. } | Self::Disable(name)) = &self;
        let current =
            serde_json::from_value(client.get_json_or_text(&name.resource().at("table")).await?).ok();
        if let Self::Enable { settings, consent, .. } = &self {
            if !settings.enable(session, name.resource(), current, *consent).await? {
                return Ok(());
            }
            return out.done(format_args!("Enabled tables for namespace {}.", name.namespace));
        }
        store(client, name.resource(), Settings::default().applied_to(current, false)).await?;
        out.done(format_args!("Disabled tables for namespace {}.", name.namespace))
    }
}
