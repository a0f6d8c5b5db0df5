//! The verbs `grants`, `grant` and `revoke` of namespaces and topics.

use super::scope::Scope;
use crate::output::{Column, table};
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use reqwest::Method;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb<S: Scope> {
    /// List the roles that have access. A topic's list includes the grants on its namespace.
    Grants(S),
    /// Set what a role may do, replacing its earlier grant.
    Grant {
        #[command(flatten)]
        scope: S,
        /// The role.
        role: String,
        /// The actions, separated by commas or spaces.
        #[arg(required = true, value_delimiter = ',', value_parser = ["produce", "consume"])]
        actions: Vec<String>,
    },
    /// Remove a role's grant.
    Revoke {
        #[command(flatten)]
        scope: S,
        /// The role.
        role: String,
    },
}

const COLUMNS: &[Column<(String, Vec<String>)>] =
    &[("ROLE", |(role, _)| text(role)), ("ACTIONS", |(_, actions)| text(actions))];

impl<S: Scope> Verb<S> {
    pub(super) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let (Self::Grants(scope) | Self::Grant { scope, .. } | Self::Revoke { scope, .. }) = &self;
        let grants = scope.resource().at("permissions");
        match self {
            Self::Grants(scope) => {
                // The route lists a namespace's grants for any topic name, so check that the topic exists.
                if S::INHERITS {
                    client.call(Method::GET, &scope.resource().at("partitions")).await?;
                }
                let all: BTreeMap<String, Vec<String>> = client.get(&grants).await?;
                out.show(&json!(all), || table(all, COLUMNS))
            }
            Self::Grant { role, actions, .. } => {
                client.write(Method::POST, &grants.named(&role), &actions).await?;
                out.done(format_args!("{role} may now {} on {}.", actions.join(" and "), grants.label))
            }
            Self::Revoke { role, .. } => {
                client.call(Method::DELETE, &grants.named(&role)).await?;
                out.done(format_args!("{role} now has no grant on {}.", grants.label))
            }
        }
    }
}
