//! `geminga admin groups`.

use crate::confirm::{Consent, Loss};
use crate::output::{Column, details, escape, section, table};
use crate::position::Position;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::Result;
use geminga_api::groups::{
    GroupDetails, GroupMember, GroupPartition, GroupSummary, OffsetChange, ResetRequest, ResetResult,
    ResetTarget,
};
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use reqwest::Method;
use serde_json::json;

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
    #[command(visible_alias = "describe", aliases = ["get", "info"])]
    Show(Group),
    /// Move the offsets of a group that has no members, and count the messages that it skips or repeats.
    #[command(alias = "seek")]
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
    to: Option<ResetTarget>,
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

fn parse_target(text: &str) -> Result<ResetTarget, String> {
    match Position::parse(text) {
        Ok(Position::Time(ms)) => Ok(ResetTarget::Time(ms)),
        Ok(Position::Earliest) => Ok(ResetTarget::Earliest),
        Ok(Position::Latest) => Ok(ResetTarget::Latest),
        _ => Err("expected earliest, latest, a time like 2026-05-01T12:00:00Z, or an age like 2h".to_owned()),
    }
}

const CHANGES: &[Column<OffsetChange>] = &[
    ("PARTITION", |it| text(it.topic.local())),
    ("FROM", |it| text(it.from)),
    ("TO", |it| text(it.to)),
    ("SKIPPED", |it| text(it.skipped)),
    ("REPEATED", |it| text(it.repeated)),
    ("NEW LAG", |it| text(it.lag)),
];
pub(super) const COLUMNS: &[Column<GroupSummary>] = &[
    ("GROUP", |it| text(&it.name)),
    ("STATE", |it| text(it.state)),
    ("PROTOCOL", |it| text(&it.group_type)),
    ("MEMBERS", |it| text(it.members)),
    ("LAG", |it| text(it.lag)),
    ("TOPICS", |it| text(&it.topics)),
];
const FIELDS: &[Column<GroupDetails>] = &[
    ("Group", |it| text(&it.status.name)),
    ("State", |it| text(it.status.state)),
    ("Protocol", |it| text(&it.status.group_type)),
    ("Member type", |it| text(&it.status.protocol_type)),
    ("Assignor", |it| text(&it.status.assignor)),
    ("Generation", |it| text(it.status.generation)),
    ("Lag", |it| text(it.lag)),
];
const PARTITIONS: &[Column<GroupPartition>] = &[
    ("PARTITION", |it| text(it.topic.local())),
    ("START", |it| text(it.start_offset)),
    ("COMMITTED", |it| text(it.committed_offset)),
    ("END", |it| text(it.end_offset)),
    ("LAG", |it| text(it.lag)),
    ("RETENTION", |it| text(it.has_retention)),
    ("MEMBER", |it| text(&it.member)),
];
const MEMBERS: &[Column<GroupMember>] = &[
    ("MEMBER", |it| text(&it.id)),
    ("INSTANCE", |it| text(&it.instance_id)),
    ("CLIENT", |it| text(&it.client_id)),
    ("HOST", |it| text(&it.host)),
    ("DELAYS REBALANCE", |it| text(it.delays_rebalance)),
];

impl Reset {
    async fn run(self, session: &Session) -> Result<()> {
        let Group { namespace, group } = &self.name;
        let dry_run = self.consent.dry_run;
        let to = self
            .to
            .or(self.offset.map(ResetTarget::Offset))
            .unwrap_or(ResetTarget::Shift(self.shift.unwrap_or(0)));
        let topic = self.topic.map(|it| if it.contains('/') { it } else { format!("{namespace}/{it}") });
        let resource = Resource::group(namespace, group).at("reset");
        let send = async |dry_run: bool| {
            let body = ResetRequest { to, topic: topic.clone(), dry_run };
            session.client.exchange::<ResetResult>(Method::POST, &resource, &body).await
        };
        let effect = |result: &ResetResult| {
            let [skipped, repeated] = [result.skipped, result.repeated].map(|count| plural(count, "message"));
            format!("reset {}, to skip {skipped} and repeat {repeated}", resource.label)
        };
        let mut result = send(true).await?;
        if !dry_run {
            self.consent.confirm(session, &effect(&result))?;
            result = send(false).await?;
        }
        let summary = match (dry_run, result.members as u64) {
            (false, _) => format!("Done: {}.", effect(&result)),
            (true, 0) => format!("Would {}. Nothing was changed.", effect(&result)),
            (true, members) => {
                format!("Would {}. Stop its {} first.", effect(&result), plural(members, "member"))
            }
        };
        session.out.show(&json!(result), || {
            format!("{}\n\n{}", table(&result.partitions, CHANGES), escape(&summary))
        })
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { namespace, topic } => {
                let parent = topic.as_ref().map_or_else(|| Resource::namespace(&namespace), Resource::topic);
                out.list(&client.get::<Vec<_>>(&parent.at("groups")).await?, COLUMNS)
            }
            Self::Show(Group { namespace, group }) => {
                let group: GroupDetails = client.get(&Resource::group(&namespace, &group)).await?;
                out.show(&json!(group), || {
                    details(&group, FIELDS)
                        + &section(&group.status.partitions, PARTITIONS)
                        + &section(&group.status.members, MEMBERS)
                })
            }
            Self::Reset(reset) => reset.run(session).await,
            Self::Delete { name: Group { namespace, group }, consent } => {
                let resource = Resource::group(&namespace, &group);
                let group: GroupDetails = client.get(&resource).await?;
                let offsets = group.status.partitions.iter().filter(|it| it.committed_offset.is_some());
                let action =
                    format!("delete {} with {}", resource.label, plural(offsets.count() as u64, "offset"));
                // Its consumers would start again at the end.
                let unread: Option<u64> =
                    group.status.partitions.iter().map(|partition| partition.unread()).sum();
                let loss =
                    unread.map_or(Loss::Unknown("a partition did not answer".to_owned()), Loss::Exactly);
                consent.run(session, &action, loss, client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
