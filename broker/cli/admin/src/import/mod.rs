//! `geminga admin import`: copies the metadata of an Apache Pulsar cluster over REST.
//!
//! The source only gets GET requests. Each item is compared with the target before it is written, and nothing
//! is removed, so an import can be repeated.

mod job;
mod namespaces;
mod policies;
mod schemas;
mod topics;

use crate::client::Client;
use crate::credentials::Credentials;
use crate::error::coded;
use crate::progress::Progress;
use crate::resource::Resource;
use crate::session::Session;
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TenantName};
use job::Job;
use reqwest::Method;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

const SYSTEM_TENANT: &str = "pulsar";
/// The namespace of Pulsar's function workers.
const FUNCTIONS_NAMESPACE: &str = "public/functions";

#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// URL of the source's REST API. The connection flags and `GEMINGA_TOKEN` apply only to the target.
    #[arg(long, value_name = "URL")]
    from: String,
    /// File with the token of a super user of the source.
    #[arg(long, value_name = "FILE")]
    from_token_file: Option<PathBuf>,
    /// PEM file with the CA certificates against which the source is verified. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    from_tls_ca_file: Option<PathBuf>,
    /// Copy this tenant with all its namespaces. May be repeated. Default: all, unless --namespace is given.
    #[arg(long, value_parser = TenantName::parse)]
    tenant: Vec<TenantName>,
    /// Copy this namespace, and the record of its tenant. May be repeated.
    #[arg(long, value_parser = NamespaceName::parse)]
    namespace: Vec<NamespaceName>,
    /// List what would be copied and what cannot be, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// The namespaces of each tenant. The names are the source's, which may be invalid here.
type Selection = BTreeMap<String, BTreeSet<String>>;

fn is_system(name: &str) -> bool {
    name.split('/').next() == Some(SYSTEM_TENANT) || name == FUNCTIONS_NAMESPACE
}

impl Args {
    pub(crate) async fn run(self, Session { client: target, out }: &Session) -> Result<ExitCode> {
        let token_file = self.from_token_file.clone();
        let tls_ca_file = self.from_tls_ca_file.clone();
        let source = Client::of_source(
            &self.from,
            &Credentials { token_file, tls_ca_file, ..Credentials::default() },
        )?;
        if source.url == target.url {
            let text =
                format_args!("{} is both the source and the target. Pass the target with --http", source.url);
            return Err(coded(Code::CONFIG_INVALID, text));
        }
        let selection = self.select(&source).await?;
        // Fails at once unless the caller is a super user of the target.
        target.call(Method::GET, &Resource::cluster("tenants")).await?;
        let mut job = Job::new(&source, target, self.dry_run);
        let outcome = copy(&mut job, &selection).await;
        // After a lost connection, the report still shows the changes so far.
        let status = job.report(*out)?;
        outcome.map(|()| status)
    }

    async fn select(&self, source: &Client) -> Result<Selection> {
        let mut tenants: Vec<String> = self.tenant.iter().map(ToString::to_string).collect();
        let named = self.namespace.iter().map(NamespaceName::as_str);
        if let Some(name) = named.chain(tenants.iter().map(String::as_str)).find(|name| is_system(name)) {
            let text =
                format_args!("{name} holds the source's internal state and cannot be imported. Leave it out");
            return Err(coded(Code::NOT_ALLOWED, text));
        }
        if tenants.is_empty() && self.namespace.is_empty() {
            tenants = source.get(&Resource::cluster("tenants")).await?;
        }
        let mut selection = Selection::new();
        for tenant in tenants.into_iter().filter(|name| !is_system(name)) {
            let mut names = BTreeSet::<String>::new();
            if let Ok(tenant) = TenantName::parse(&tenant) {
                names = source.get(&Resource::of_tenant("namespaces", &tenant)).await?;
            }
            names.retain(|name| !is_system(name));
            selection.insert(tenant, names);
        }
        for name in &self.namespace {
            source.call(Method::GET, &Resource::namespace(name)).await?;
            selection.entry(name.tenant().to_string()).or_default().insert(name.to_string());
        }
        Ok(selection)
    }
}

async fn copy(job: &mut Job<'_>, selection: &Selection) -> Result<()> {
    let mut progress = Progress::counting();
    let mut done = 0;
    let total = selection.values().map(|names| names.len() as u64).sum();
    for (tenant, names) in selection {
        job.part(tenant, async |job| namespaces::copy_tenant(job, &TenantName::parse(tenant)?).await).await?;
        for name in names {
            progress.update(done, Some(total), format!("Namespace {} of {total}: {name}", done + 1));
            job.part(name, async |job| namespaces::copy(job, &NamespaceName::parse(name)?).await).await?;
            done += 1;
        }
    }
    Ok(())
}
