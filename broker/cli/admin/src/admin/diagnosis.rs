//! `geminga admin explain` and `geminga admin doctor`.

use super::inventory::{QUEUES, SESSIONS};
use crate::output::escape;
use crate::resource::Resource;
use crate::session::Session;
use anyhow::Result;
use geminga_api::{Diagnosis, Finding, Severity};
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use std::process::ExitCode;

/// The exit status of `doctor` after a critical finding. A check that fails exits with 1.
const CRITICAL: u8 = 3;

#[derive(clap::Args, Clone, Debug)]
pub struct ExplainArgs {
    /// The topic: `NAME` in public/default, `TENANT/NAMESPACE/NAME`, or a full name.
    #[arg(value_parser = TopicName::parse, required_unless_present_any = ["subscription", "queue", "session"])]
    #[arg(conflicts_with_all = ["queue", "session", "namespace"])]
    topic: Option<TopicName>,
    /// Explain only this subscription, Kafka or RocketMQ group, or NSQ channel. Without a topic, in all its topics.
    #[arg(long, short, visible_aliases = ["group", "channel"], value_name = "NAME")]
    #[arg(value_parser = SubscriptionName::parse, conflicts_with_all = ["queue", "session"])]
    subscription: Option<SubscriptionName>,
    /// Explain this AMQP queue.
    #[arg(long, value_name = "NAME", conflicts_with = "session")]
    queue: Option<String>,
    /// Explain the MQTT session of this client id.
    #[arg(long, value_name = "CLIENT")]
    session: Option<String>,
    /// The namespace, if no topic is given.
    #[arg(long, value_parser = NamespaceName::parse, default_value = "public/default")]
    namespace: NamespaceName,
}

impl ExplainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let resource = match (self.topic, self.subscription) {
            (Some(topic), only) => Resource::topic(&topic).at("explain").with_optional("subscription", only),
            (None, Some(name)) => Resource::group(&self.namespace, &name).at("explain"),
            (None, None) => {
                let collection = match self.queue {
                    Some(_) => QUEUES.resource(&self.namespace),
                    None => SESSIONS.resource(&self.namespace),
                };
                collection.at("explain").with_optional("name", self.queue.or(self.session))
            }
        };
        show(session, &resource).await.map(drop)
    }
}

pub(crate) async fn doctor(session: &Session) -> Result<ExitCode> {
    let Diagnosis { findings } = show(session, &Resource::cluster("doctor")).await?;
    let is_critical = findings.iter().any(|finding| finding.severity == Severity::Critical);
    Ok(if is_critical { CRITICAL.into() } else { ExitCode::SUCCESS })
}

async fn show(Session { client, out }: &Session, resource: &Resource) -> Result<Diagnosis> {
    let diagnosis: Diagnosis = client.get(resource).await?;
    out.show(&diagnosis, || diagnosis.findings.iter().map(paragraph).collect::<Vec<_>>().join("\n\n"))?;
    Ok(diagnosis)
}

fn paragraph(finding: &Finding) -> String {
    let severity = format!("{:?}", finding.severity).to_uppercase();
    let command = finding.command.as_ref().map(|command| format!("\n  $ {}", escape(command)));
    format!("{severity}: {}{}", escape(&finding.text), command.unwrap_or_default())
}
