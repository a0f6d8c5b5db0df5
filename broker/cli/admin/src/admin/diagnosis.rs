//! `geminga admin explain` and `geminga admin doctor`.

use super::scope::{Scope as _, Topic};
use crate::output::escape;
use crate::resource::Resource;
use crate::session::Session;
use anyhow::Result;
use geminga_common::names::SubscriptionName;
use geminga_proto::admin::{Diagnosis, Finding, Severity};
use std::process::ExitCode;

/// The exit status of `doctor` after a critical finding. A check that fails exits with 1.
const CRITICAL: u8 = 3;

#[derive(clap::Args, Clone, Debug)]
pub struct ExplainArgs {
    #[command(flatten)]
    name: Topic,
    /// Explain only this subscription or consumer group.
    #[arg(long, short, value_name = "NAME", value_parser = SubscriptionName::parse)]
    subscription: Option<SubscriptionName>,
}

impl ExplainArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let resource = self.name.resource().at("explain").with_optional("subscription", self.subscription);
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
