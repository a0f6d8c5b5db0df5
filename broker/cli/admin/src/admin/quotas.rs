//! `geminga admin tenants quota` and `tenants usage`.

use super::operands::Tenant;
use crate::error::coded;
use crate::output::{Column, details, table};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{parse_count, size, text};
use anyhow::Result;
use geminga_api::quotas::{FullUsage, TenantQuota, TenantUsage};
use geminga_common::config::ByteSize;
use geminga_common::error::Code;
use geminga_common::names::TenantName;
use reqwest::Method;
use serde_json::json;
use std::num::NonZeroU64;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Show the limits.
    Get(Tenant),
    /// Change the given limits and keep the others. The value `unlimited` removes a limit.
    Set {
        #[command(flatten)]
        name: Tenant,
        #[command(flatten)]
        limits: Box<Limits>,
    },
    /// Remove all limits.
    #[command(alias = "rm")]
    Remove(Tenant),
}

/// Each value is a number, or null for no limit.
#[derive(clap::Args, Clone, Debug)]
#[group(required = true, multiple = true)]
pub struct Limits {
    /// Messages published per second.
    #[arg(long, value_name = "N", value_parser = count)]
    publish_rate: Option<Limit>,
    /// Bytes published per second, such as `10MB`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    publish_bytes: Option<Limit>,
    /// Messages delivered per second.
    #[arg(long, value_name = "N", value_parser = count)]
    dispatch_rate: Option<Limit>,
    /// Bytes delivered per second.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    dispatch_bytes: Option<Limit>,
    /// Stored bytes, such as `50GiB`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    storage: Option<Limit>,
    /// Topics, counting each partition.
    #[arg(long, value_name = "N", value_parser = count)]
    topics: Option<Limit>,
    /// Client connections.
    #[arg(long, value_name = "N", value_parser = count)]
    connections: Option<Limit>,
    /// Namespaces. `unlimited` returns to the tenant's default.
    #[arg(long, value_name = "N", value_parser = count)]
    namespaces: Option<Limit>,
    /// Bytes of schemas, ACLs, users, policies and AMQP declarations. `unlimited` returns to the tenant's default.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    metadata: Option<Limit>,
}

/// `None` means unlimited.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

impl Limits {
    fn apply(&self, quota: &mut TenantQuota) -> Result<()> {
        for (given, stored) in [
            (self.publish_rate, &mut quota.publish_rate_in_msgs),
            (self.publish_bytes, &mut quota.publish_rate_in_bytes),
            (self.dispatch_rate, &mut quota.dispatch_rate_in_msgs),
            (self.dispatch_bytes, &mut quota.dispatch_rate_in_bytes),
            (self.storage, &mut quota.max_storage_bytes),
            (self.topics, &mut quota.max_topics),
            (self.connections, &mut quota.max_connections),
            (self.namespaces, &mut quota.max_namespaces),
            (self.metadata, &mut quota.max_metadata_bytes),
        ] {
            match given {
                Some(Limit(Some(0))) => {
                    return Err(coded(Code::BAD_REQUEST, "a quota must be positive, or `unlimited`"));
                }
                Some(Limit(limit)) => *stored = limit.and_then(NonZeroU64::new),
                None => {}
            }
        }
        Ok(())
    }
}

struct Row {
    name: &'static str,
    format: fn(u64) -> String,
    limit: Option<NonZeroU64>,
    /// `None` for a rate.
    used: Option<u64>,
}

/// The limits in force, which may be defaults.
fn rows(quota: &TenantQuota, full: &FullUsage) -> [Row; 9] {
    let row = |name, format: fn(u64) -> String, limit, used| Row { name, format, limit, used };
    let namespaces = quota.max_namespaces.or(full.limits.max_namespaces.and_then(NonZeroU64::new));
    let metadata = quota.max_metadata_bytes.or(full.limits.max_metadata_bytes.and_then(NonZeroU64::new));
    [
        row("publish-rate", text, quota.publish_rate_in_msgs, None),
        row("publish-bytes", size, quota.publish_rate_in_bytes, None),
        row("dispatch-rate", text, quota.dispatch_rate_in_msgs, None),
        row("dispatch-bytes", size, quota.dispatch_rate_in_bytes, None),
        row("storage", size, quota.max_storage_bytes, Some(full.usage.storage_size)),
        row("topics", text, quota.max_topics, Some(full.usage.topics)),
        row("connections", text, quota.max_connections, Some(full.usage.activity.connections)),
        row("namespaces", text, namespaces, full.namespaces),
        row("metadata", size, metadata, full.metadata_bytes),
    ]
}

const NAME: Column<Row> = ("QUOTA", |it| text(it.name));
const USED: Column<Row> = ("USED", |it| text(it.used.map(it.format)));
const LIMIT: Column<Row> = ("LIMIT", |it| it.limit.map(u64::from).map_or("unlimited".to_owned(), it.format));
const SHARE: Column<Row> = ("SHARE", |it| {
    text(it.used.zip(it.limit).map(|(used, all)| format!("{:.0}%", 100.0 * used as f64 / all.get() as f64)))
});

const TRAFFIC: &[Column<TenantUsage>] = &[
    ("Offloaded", |it| size(it.offloaded_storage_size)),
    ("Messages in", |it| text(it.activity.messages_in)),
    ("Bytes in", |it| size(it.activity.bytes_in)),
    ("Bytes in, class bookkeeper", |it| size(it.storage.bookkeeper_bytes_in)),
    ("Bytes in, class object", |it| size(it.storage.object_bytes_in)),
    ("Log PUTs, class object", |it| text(it.storage.object_log_puts)),
    ("Offload requests", |it| text(it.storage.offload_requests)),
    ("Offload traffic", |it| size(it.storage.offload_bytes)),
    ("Messages out", |it| text(it.activity.messages_out)),
    ("Bytes out", |it| size(it.activity.bytes_out)),
];

fn count(text: &str) -> Result<Limit, String> {
    if text == "unlimited" { Ok(Limit(None)) } else { parse_count(text).map(|count| Limit(Some(count))) }
}

fn bytes(text: &str) -> Result<Limit, String> {
    if text == "unlimited" {
        return Ok(Limit(None));
    }
    text.parse::<ByteSize>().map(|size| Limit(Some(size.bytes()))).map_err(|error| error.to_string())
}

impl Verb {
    pub(super) async fn run(&self, Session { client, out }: &Session) -> Result<()> {
        let (Self::Get(name) | Self::Set { name, .. } | Self::Remove(name)) = self;
        let resource = Resource::tenant(&name.tenant).at("quota");
        match self {
            Self::Get(_) => {}
            Self::Set { limits, .. } => {
                let mut quota = client.get(&resource).await?;
                limits.apply(&mut quota)?;
                client.write(Method::POST, &resource, &quota).await?;
            }
            Self::Remove(_) => client.call(Method::DELETE, &resource).await?,
        }
        let quota: TenantQuota = client.get(&resource).await?;
        let usage = client.get(&Resource::tenant(&name.tenant).at("usage")).await?;
        out.show(&json!(quota), || table(rows(&quota, &usage), &[NAME, LIMIT]))
    }
}

pub(super) async fn usage(Session { client, out }: &Session, tenant: &TenantName) -> Result<()> {
    let resource = Resource::tenant(tenant);
    let usage: FullUsage = client.get(&resource.at("usage")).await?;
    let quota: TenantQuota = client.get(&resource.at("quota")).await?;
    let rows = rows(&quota, &usage).into_iter().filter(|it| it.used.is_some());
    let render =
        || format!("{}\n\n{}", table(rows, &[NAME, USED, LIMIT, SHARE]), details(&usage.usage, TRAFFIC));
    out.show(&json!({ "usage": usage, "quota": quota }), render)
}
