//! `geminga admin tenants quota` and `tenants usage`.

use super::operands::Tenant;
use crate::output::{Column, details, table};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{parse_count, size, text};
use anyhow::Result;
use geminga_common::config::ByteSize;
use geminga_common::names::TenantName;
use reqwest::Method;
use serde_json::{Map, Value, json};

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
    publish_rate: Option<Value>,
    /// Bytes published per second, such as `10MB`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    publish_bytes: Option<Value>,
    /// Messages delivered per second.
    #[arg(long, value_name = "N", value_parser = count)]
    dispatch_rate: Option<Value>,
    /// Bytes delivered per second.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    dispatch_bytes: Option<Value>,
    /// Stored bytes, such as `50GiB`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    storage: Option<Value>,
    /// Topics, counting each partition.
    #[arg(long, value_name = "N", value_parser = count)]
    topics: Option<Value>,
    /// Client connections.
    #[arg(long, value_name = "N", value_parser = count)]
    connections: Option<Value>,
    /// Namespaces. `unlimited` returns to the tenant's default.
    #[arg(long, value_name = "N", value_parser = count)]
    namespaces: Option<Value>,
    /// Bytes of schemas, ACLs, users, policies and AMQP declarations. `unlimited` returns to the tenant's default.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    metadata: Option<Value>,
}

/// The limits, in the order of the fields of [`Limits`].
const LIMITS: [Column; 9] = [
    ("publish-rate", "publishRateInMsgs", text),
    ("publish-bytes", "publishRateInBytes", size),
    ("dispatch-rate", "dispatchRateInMsgs", text),
    ("dispatch-bytes", "dispatchRateInBytes", size),
    ("storage", "maxStorageBytes", size),
    ("topics", "maxTopics", text),
    ("connections", "maxConnections", text),
    ("namespaces", "maxNamespaces", text),
    ("metadata", "maxMetadataBytes", size),
];

const TRAFFIC: &[Column] = &[
    ("Offloaded", "offloadedStorageSize", size),
    ("Messages in", "msgInCounter", text),
    ("Bytes in", "bytesInCounter", size),
    ("Bytes in, class bookkeeper", "bookkeeperBytesIn", size),
    ("Bytes in, class object", "objectBytesIn", size),
    ("Log PUTs, class object", "objectLogPuts", text),
    ("Offload requests", "offloadRequests", text),
    ("Offload traffic", "offloadBytes", size),
    ("Messages out", "msgOutCounter", text),
    ("Bytes out", "bytesOutCounter", size),
];

fn count(text: &str) -> Result<Value, String> {
    if text == "unlimited" { Ok(Value::Null) } else { parse_count(text).map(Value::from) }
}

fn bytes(text: &str) -> Result<Value, String> {
    if text == "unlimited" {
        return Ok(Value::Null);
    }
    text.parse::<ByteSize>().map(|size| size.bytes().into()).map_err(|error| error.to_string())
}

fn limit(quota: &Value, (_, field, format): &Column) -> String {
    quota.get(field).map_or_else(|| "unlimited".to_owned(), format)
}

/// The quota with the default limits, which the usage has.
fn with_defaults(quota: &Value, usage: &Value) -> Value {
    let limits = LIMITS
        .iter()
        .filter_map(|(_, field, _)| Some((*field, quota.get(field).or(usage.get(field))?.clone())));
    limits.collect()
}

impl Verb {
    pub(super) async fn run(&self, Session { client, out }: &Session) -> Result<()> {
        let (Self::Get(name) | Self::Set { name, .. } | Self::Remove(name)) = self;
        let resource = Resource::tenant(&name.tenant).at("quota");
        match self {
            Self::Get(_) => {}
            Self::Set { limits, .. } => {
                let Limits {
                    publish_rate,
                    publish_bytes,
                    dispatch_rate,
                    dispatch_bytes,
                    storage,
                    topics,
                    connections,
                    namespaces,
                    metadata,
                } = &**limits;
                let given = [
                    publish_rate,
                    publish_bytes,
                    dispatch_rate,
                    dispatch_bytes,
                    storage,
                    topics,
                    connections,
                    namespaces,
                    metadata,
                ];
                let mut quota: Map<String, Value> = client.get(&resource).await?;
                quota.extend(
                    LIMITS.iter().zip(given).filter_map(|(it, value)| Some((it.1.into(), value.clone()?))),
                );
                client.write(Method::POST, &resource, &quota).await?;
            }
            Self::Remove(_) => client.call(Method::DELETE, &resource).await?,
        }
        let quota: Value = client.get(&resource).await?;
        let limits = with_defaults(&quota, &client.get(&Resource::tenant(&name.tenant).at("usage")).await?);
        let rows = LIMITS.map(|it| json!({ "name": it.0, "limit": limit(&limits, &it) }));
        out.show(&quota, || table(&rows, &[("QUOTA", "name", text), ("LIMIT", "limit", text)]))
    }
}

pub(super) async fn usage(Session { client, out }: &Session, tenant: &TenantName) -> Result<()> {
    let resource = Resource::tenant(tenant);
    let usage: Value = client.get(&resource.at("usage")).await?;
    let quota: Value = client.get(&resource.at("quota")).await?;
    let limits = with_defaults(&quota, &usage);
    let row = |(it, field): (&Column, &str)| {
        let share = usage[field].as_f64().zip(limits[it.1].as_f64()).map(|(used, all)| 100.0 * used / all);
        let share = share.map(|share| format!("{share:.0}%"));
        json!({ "name": it.0, "used": it.2(&usage[field]), "limit": limit(&limits, it), "share": share })
    };
    let rows: Vec<_> = LIMITS[4..]
        .iter()
        .zip(["storageSize", "topics", "connections", "namespaces", "metadataBytes"])
        .map(row)
        .collect();
    let columns: &[Column] = &[
        ("QUOTA", "name", text),
        ("USED", "used", text),
        ("LIMIT", "limit", text),
        ("SHARE", "share", text),
    ];
    let render = || format!("{}\n\n{}", table(&rows, columns), details(&usage, TRAFFIC));
    out.show(&json!({ "usage": usage, "quota": quota }), render)
}
