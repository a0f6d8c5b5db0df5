//! `geminga admin namespaces`, and the deletion of a namespace or tenant with its contents.

use super::scope::{Namespace, Scope as _};
use super::{grants, policies, tables};
use crate::client::Client;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::partitions::{each, partitions};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::plural;
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use reqwest::Method;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List namespaces.
    #[command(alias = "ls")]
    List {
        /// The tenant. Default: all tenants.
        #[arg(value_parser = TenantName::parse)]
        tenant: Option<TenantName>,
    },
    /// Create a namespace.
    Create {
        #[command(flatten)]
        name: Namespace,
        /// The number of bundles, which are the units that brokers own. Default: the broker's setting.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        bundles: Option<u16>,
    },
    /// Delete a namespace.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        name: Namespace,
        #[command(flatten)]
        recursion: Recursion,
        #[command(flatten)]
        consent: Consent,
    },
    /// Close all topics of a namespace and release its bundles. Clients reconnect.
    Unload(Namespace),
    /// Copy all topics of a namespace into Iceberg tables.
    #[command(subcommand)]
    Table(super::tables::NamespaceVerb),
    /// Show or change the policies that a namespace's topics inherit.
    #[command(subcommand)]
    Policies(policies::Verb<Namespace>),
    #[command(flatten)]
    Grants(grants::Verb<Namespace>),
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { tenant } => {
                let tenants = match tenant {
                    Some(tenant) => vec![tenant],
                    None => client.get(&Resource::cluster("tenants")).await?,
                };
                let all = each(&tenants, async |tenant| namespaces_of(client, tenant).await).await?;
                out.list(&all.concat(), &[("NAMESPACE", ToString::to_string)])
            }
            Self::Create { name, bundles } => {
                let policies = bundles.map(|count| json!({ "bundles": { "numBundles": count } }));
                client.write(Method::PUT, &name.resource(), &policies).await?;
                out.done(format_args!("Created namespace {}.", name.namespace))
            }
            Self::Delete { name, recursion, consent } => {
                let contents = Contents::of(client, vec![name.namespace.clone()]).await?;
                contents.delete(session, name.resource(), false, recursion, consent).await
            }
            Self::Unload(name) => {
                client.call(Method::PUT, &name.resource().at("unload")).await?;
                out.done(format_args!("Unloaded namespace {}.", name.namespace))
            }
            Self::Table(verb) => verb.run(session).await,
            Self::Policies(verb) => verb.run(session).await,
            Self::Grants(verb) => verb.run(session).await,
        }
    }
}

pub(super) async fn namespaces_of(client: &Client, tenant: &TenantName) -> Result<Vec<NamespaceName>> {
    client.get(&Resource::of_tenant("namespaces", tenant)).await
}

/// The flags that delete the contents of a tenant or namespace.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Recursion {
    /// Also delete everything in it.
    #[arg(long, short)]
    recursive: bool,
    /// Disconnect the clients of its topics instead of failing.
    #[arg(long, requires = "recursive")]
    force: bool,
}

/// Some namespaces and their topics, each topic with its partitions.
pub(super) struct Contents {
    namespaces: Vec<NamespaceName>,
    topics: BTreeMap<TopicName, Vec<TopicName>>,
}

impl Contents {
    pub(super) async fn of(client: &Client, namespaces: Vec<NamespaceName>) -> Result<Self> {
        let mut topics = BTreeMap::new();
        for namespace in &namespaces {
            for domain in ["persistent", "non-persistent"] {
                let resource = Resource::of_namespace(domain, namespace);
                let partitioned: BTreeSet<TopicName> = client.get(&resource.at("partitioned")).await?;
                let mut plain: Vec<TopicName> = client.get(&resource).await?;
                plain.retain(|topic| !partitioned.contains(&topic.base()));
                topics.extend(plain.into_iter().map(|topic| (topic.clone(), vec![topic])));
                let parts = each(&partitioned, async |topic| partitions(client, topic).await).await?;
                topics.extend(partitioned.into_iter().zip(parts));
            }
        }
        Ok(Self { namespaces, topics })
    }

    /// Deletes `owner`, which is a tenant or the only namespace, together with the contents.
    pub(super) async fn delete(
        self,
        session: &Session,
        owner: Resource,
        is_tenant: bool,
        Recursion { recursive, force }: Recursion,
        consent: Consent,
    ) -> Result<()> {
        let client = &session.client;
        let total = self.topics.len() as u64;
        let namespaces = if is_tenant { &self.namespaces[..] } else { &[] };
        let mut action = format!("delete {}", owner.label);
        if total > 0 || !namespaces.is_empty() {
            let mut contents = plural(total, "topic");
            if is_tenant {
                contents += &format!(" in {}", plural(namespaces.len() as u64, "namespace"));
            }
            if !recursive {
                let text = format_args!("{} has {contents}. Pass --recursive to delete it all", owner.label);
                return Err(coded(Code::CONFLICT, text));
            }
            action += &format!(" with {contents}");
            if let Some(tables) = tables::describe(client, self.topics.keys().collect()).await {
                action += &format!(" and {tables}");
            }
        }
        let loss = Loss::stored(client, &self.topics.values().flatten().cloned().collect::<Vec<_>>()).await?;
        let target = if recursive {
            owner.with("recursive", true).with_optional("force", force.then_some(true))
        } else {
            owner
        };
        let change = async { client.wait_for(Method::DELETE, &target).await.map(drop) };
        consent.run(session, &action, loss, change).await
    }
}
