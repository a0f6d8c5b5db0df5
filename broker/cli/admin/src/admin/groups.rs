//! `geminga admin groups`.

use crate::confirm::{Consent, Loss};
use crate::output::{Column, details, items, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::Result;
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use reqwest::Method;
use serde_json::Value;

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
