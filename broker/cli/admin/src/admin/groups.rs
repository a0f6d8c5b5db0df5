//! `geminga admin groups`.

use crate::confirm::{Consent, Loss};
use crate::output::{Column, details, escape, items, section, table};
use crate::position::Position;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::Result;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use reqwest::Method;
use serde_json::{Value, json};

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the consumer groups of a namespace with their lag.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
        /// List the groups of this topic instead, with their lag in it.
        #[arg(long, value_parser = TopicName::parse, conflicts_with = "namespace")]
        topic: Option<TopicName>,
    },
    /// Show a group's members, and its offset and lag in each partition.
    #[command(alias = "get")]
    Show(Group),
    /// Move the offsets of a group that has no members, and count the messages that it skips or repeats.
    Reset(Reset),
    /// Delete a group that has no members, with its offsets.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        name: Group,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub struct Group {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    namespace: NamespaceName,
    /// The group id.
    #[arg(value_parser = SubscriptionName::parse)]
    group: SubscriptionName,
}

#[derive(clap::Args, Clone, Debug)]
#[command(group(clap::ArgGroup::new("target").required(true)))]
pub struct Reset {
    #[command(flatten)]
    name: Group,
    /// `earliest`, `latest`, a time such as `2026-05-01T12:00:00Z`, or an age such as `2h`.
    #[arg(long, value_name = "POSITION", value_parser = parse_target, group = "target")]
    to: Option<Value>,
    /// Move to this offset.
    #[arg(long, value_name = "N", group = "target")]
    offset: Option<u64>,
    /// Move by this many messages, backwards if negative.
    #[arg(long, value_name = "N", allow_negative_numbers = true, group = "target")]
    shift: Option<i64>,
    /// Only this topic of the namespace, or one partition such as `orders-partition-2`. Default: all topics for which
    /// the group has an offset.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

fn parse_target(text: &str) -> Result<Value, String> {
    match Position::parse(text) {
        Ok(Position::Time(ms)) => Ok(json!({ "time": ms })),
        Ok(end @ (Position::Earliest | Position::Latest)) => Ok(json!(end.to_string())),
        _ => Err("expected earliest, latest, a time like 2026-05-01T12:00:00Z, or an age like 2h".to_owned()),
    }
}

const CHANGES: &[Column] = &[
    ("PARTITION", "topic", local_name),
    ("FROM", "from", text),
    ("TO", "to", text),
    ("SKIPPED", "skipped", text),
    ("REPEATED", "repeated", text),
    ("NEW LAG", "lag", text),
];
pub(super) const COLUMNS: &[Column] = &[
    ("GROUP", "name", text),
    ("STATE", "state", text),
    ("PROTOCOL", "groupType", text),
    ("MEMBERS", "members", text),
    ("LAG", "lag", text),
    ("TOPICS", "topics", text),
];
const FIELDS: &[Column] = &[
    ("Group", "name", text),
    ("State", "state", text),
    ("Protocol", "groupType", text),
    ("Member type", "protocolType", text),
    ("Assignor", "assignor", text),
    ("Generation", "generation", text),
    ("Lag", "lag", text),
];
const PARTITIONS: &[Column] = &[
    ("PARTITION", "topic", local_name),
    ("START", "startOffset", text),
    ("COMMITTED", "committedOffset", text),
    ("END", "endOffset", text),
    ("LAG", "lag", text),
    ("RETENTION", "hasRetention", text),
    ("MEMBER", "member", text),
];
const MEMBERS: &[Column] = &[
    ("MEMBER", "id", text),
    ("INSTANCE", "instanceId", text),
    ("CLIENT", "clientId", text),
    ("HOST", "host", text),
    ("DELAYS REBALANCE", "delaysRebalance", text),
];

fn local_name(topic: &Value) -> String {
    TopicName::parse(&text(topic)).map_or_else(|_| text(topic), |name| name.local().to_owned())
}

impl Reset {
    async fn run(self, session: &Session) -> Result<()> {
        let Group { namespace, group } = &self.name;
        let dry_run = self.consent.dry_run;
        let to = self
            .to
            .or(self.offset.map(|it| json!({ "offset": it })))
            .unwrap_or(json!({ "shift": self.shift }));
        let topic = self.topic.map(|it| if it.contains('/') { it } else { format!("{namespace}/{it}") });
        let resource = Resource::group(namespace, group).at("reset");
        let send = async |dry_run: bool| {
            let body = json!({ "to": to, "topic": topic, "dryRun": dry_run });
            session.client.exchange::<Value>(Method::POST, &resource, &body).await
        };
        let effect = |result: &Value| {
            let count = |name: &str| plural(result[name].as_u64().unwrap_or(0), "message");
            format!("reset {}, to skip {} and repeat {}", resource.label, count("skipped"), count("repeated"))
        };
        let mut result = send(true).await?;
        if !dry_run {
            self.consent.confirm(session, &effect(&result))?;
            result = send(false).await?;
        }
        let summary = match (dry_run, result["members"].as_u64().unwrap_or(0)) {
            (false, _) => format!("Done: {}.", effect(&result)),
            (true, 0) => format!("Would {}. Nothing was changed.", effect(&result)),
            (true, members) => {
                format!("Would {}. Stop its {} first.", effect(&result), plural(members, "member"))
            }
        };
        session.out.show(&result, || {
            format!("{}\n\n{}", table(items(&result["partitions"]), CHANGES), escape(&summary))
        })
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { namespace, topic } => {
                let parent = topic.as_ref().map_or_else(|| Resource::namespace(&namespace), Resource::topic);
                out.list(&client.get(&parent.at("groups")).await?, COLUMNS)
            }
            Self::Show(Group { namespace, group }) => {
                let group: Value = client.get(&Resource::group(&namespace, &group)).await?;
                out.show(&group, || {
                    details(&group, FIELDS)
                        + &section(items(&group["partitions"]), PARTITIONS)
                        + &section(items(&group["members"]), MEMBERS)
                })
            }
            Self::Reset(reset) => reset.run(session).await,
            Self::Delete { name: Group { namespace, group }, consent } => {
                let resource = Resource::group(&namespace, &group);
                let group: Value = client.get(&resource).await?;
                let offsets = items(&group["partitions"]).iter().filter(|it| it["committedOffset"].is_u64());
                let action =
                    format!("delete {} with {}", resource.label, plural(offsets.count() as u64, "offset"));
                consent.run(session, &action, Loss::Exactly(0), client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
