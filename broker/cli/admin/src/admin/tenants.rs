//! `geminga admin tenants`.

use super::namespaces::{Contents, Recursion, namespaces_of};
use super::operands::Tenant;
use super::quotas;
use crate::confirm::Consent;
use crate::output::{Column, details};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use crate::unknown_fields::WithUnknown;
use anyhow::Result;
use geminga_api::tenants::TenantInfo;
use reqwest::Method;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the tenants.
    #[command(alias = "ls")]
    List,
    /// Show a tenant's administrators and clusters.
    Get(Tenant),
    /// Create a tenant.
    Create {
        #[command(flatten)]
        name: Tenant,
        /// A role that administers the tenant. May be repeated.
        #[arg(long, value_name = "ROLE")]
        admin_role: Vec<String>,
        /// The clusters that its namespaces may use, separated by commas. Default: all that exist now.
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        allowed_clusters: Vec<String>,
    },
    /// Replace a tenant's administrators, its clusters or both.
    Update {
        #[command(flatten)]
        name: Tenant,
        /// A role that administers the tenant. May be repeated.
        #[arg(long, value_name = "ROLE", required_unless_present_any = ["no_admin_roles", "allowed_clusters"])]
        admin_role: Vec<String>,
        /// Remove all administrators.
        #[arg(long, conflicts_with = "admin_role")]
        no_admin_roles: bool,
        /// The clusters that its namespaces may use, separated by commas.
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        allowed_clusters: Vec<String>,
    },
    /// Delete a tenant.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        name: Tenant,
        #[command(flatten)]
        recursion: Recursion,
        #[command(flatten)]
        consent: Consent,
    },
    /// Show a tenant's usage beside its quota.
    Usage(Tenant),
    /// Show or change a tenant's quota.
    #[command(subcommand)]
    Quota(quotas::Verb),
}

const FIELDS: &[Column<TenantInfo>] =
    &[("Admin roles", |it| text(&it.admin_roles)), ("Clusters", |it| text(&it.allowed_clusters))];

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match &self {
            Self::List => out.names("TENANT", client.get(&Resource::cluster("tenants")).await?),
            Self::Get(Tenant { tenant }) => {
                let record: WithUnknown<TenantInfo> = client.get(&Resource::tenant(tenant)).await?;
                out.show(&record.to_json(), || details(&record.known, FIELDS))
            }
            Self::Create { name: Tenant { tenant }, admin_role, allowed_clusters } => {
                let mut record = TenantInfo {
                    admin_roles: admin_role.iter().cloned().collect(),
                    allowed_clusters: allowed_clusters.iter().cloned().collect(),
                };
                if allowed_clusters.is_empty() {
                    record.allowed_clusters = client.get(&Resource::cluster("clusters")).await?;
                }
                client.write(Method::PUT, &Resource::tenant(tenant), &record).await?;
                out.done(format_args!("Created tenant {tenant}."))
            }
            Self::Update { name: Tenant { tenant }, admin_role, no_admin_roles, allowed_clusters } => {
                let mut record: WithUnknown<TenantInfo> = client.get(&Resource::tenant(tenant)).await?;
                if *no_admin_roles || !admin_role.is_empty() {
                    record.known.admin_roles = admin_role.iter().cloned().collect();
                }
                if !allowed_clusters.is_empty() {
                    record.known.allowed_clusters = allowed_clusters.iter().cloned().collect();
                }
                client.write(Method::POST, &Resource::tenant(tenant), &record.to_json()).await?;
                out.done(format_args!("Updated tenant {tenant}."))
            }
            Self::Delete { name: Tenant { tenant }, recursion, consent } => {
                let contents = Contents::of(client, namespaces_of(client, tenant).await?).await?;
                contents.delete(session, Resource::tenant(tenant), true, *recursion, *consent).await
            }
            Self::Usage(Tenant { tenant }) => quotas::usage(session, tenant).await,
            Self::Quota(verb) => verb.run(session).await,
        }
    }
}
