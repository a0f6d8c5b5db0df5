//! `geminga admin clusters`: the clusters to which this one can replicate.

use crate::credentials::read_token;
use crate::output::{Column, details};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::{Result, bail};
use geminga_common::error::Code;
use reqwest::Method;
use serde_json::{Map, Value, json};
use std::path::PathBuf;

const TOKEN_PLUGIN: &str = "org.apache.pulsar.client.impl.auth.AuthenticationToken";

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List this cluster and its peers.
    #[command(alias = "ls")]
    List,
    /// Show a cluster's addresses. Its token is never shown.
    Get(Cluster),
    /// Add a peer. Nothing is replicated until a `replication` policy names it.
    Create(Peer),
    /// Replace all settings of a peer, including its token.
    Update(Peer),
    /// Remove a peer.
    #[command(alias = "rm")]
    Delete(Cluster),
}

#[derive(clap::Args, Clone, Debug)]
pub struct Cluster {
    /// The name that the cluster uses for itself in replication.
    cluster: String,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Peer {
    #[command(flatten)]
    name: Cluster,
    /// The peer's service URL: `pulsar://HOST:6650`, or `pulsar+ssl://HOST:6651` for TLS.
    #[arg(long, value_name = "URL")]
    peer_url: String,
    /// URL of the peer's REST API, through which partitioned topics are created there. With TLS, `https://`.
    #[arg(long, value_name = "URL")]
    peer_http: String,
    /// File with the token that the brokers present to the peer. The token is stored in the metadata.
    #[arg(long, value_name = "FILE")]
    peer_token_file: Option<PathBuf>,
    /// Path, on every broker, of the PEM file with the CA certificates against which the peer is verified.
    #[arg(long, value_name = "PATH")]
    peer_tls_ca_file: Option<String>,
}

const FIELDS: &[Column<Value>] = &[
    ("Service URL", |it| text(&it["brokerServiceUrl"])),
    ("Service URL with TLS", |it| text(&it["brokerServiceUrlTls"])),
    ("REST API", |it| text(&it["serviceUrl"])),
    ("REST API with TLS", |it| text(&it["serviceUrlTls"])),
    ("Connect with TLS", |it| text(&it["brokerClientTlsEnabled"])),
    ("CA file", |it| text(&it["brokerClientTrustCertsFilePath"])),
    ("Authentication", |it| text(&it["authenticationPlugin"])),
];

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::List => out.names("CLUSTER", client.get(&Resource::cluster("clusters")).await?),
            Self::Get(Cluster { cluster }) => {
                let mut record: Map<String, Value> = client.get(&Resource::peer(&cluster)).await?;
                record.remove("authenticationParameters");
                let record = Value::from(record);
                out.show(&record, || details(&record, FIELDS))
            }
            Self::Create(peer) => {
                client.write(Method::PUT, &Resource::peer(&peer.name.cluster), &peer.record()?).await?;
                out.done(format_args!("Created cluster {}.", peer.name.cluster))
            }
            Self::Update(peer) => {
                client.write(Method::POST, &Resource::peer(&peer.name.cluster), &peer.record()?).await?;
                out.done(format_args!("Updated cluster {}.", peer.name.cluster))
            }
            Self::Delete(Cluster { cluster }) => {
                client.call(Method::DELETE, &Resource::peer(&cluster)).await?;
                out.done(format_args!("Deleted cluster {cluster}."))
            }
        }
    }
}

impl Peer {
    /// Pulsar's `ClusterData`, which has one TLS switch for both addresses.
    fn record(&self) -> Result<Value> {
        let Self { peer_url: url, peer_http: http, peer_tls_ca_file: ca, .. } = self;
        let mut record = match [url, http].map(|url| url.split_once("://").unwrap_or_default().0) {
            ["pulsar", "http"] if ca.is_none() => json!({ "brokerServiceUrl": url, "serviceUrl": http }),
            ["pulsar+ssl", "https"] => json!({
                "brokerServiceUrlTls": url, "serviceUrlTls": http,
                "brokerClientTlsEnabled": true, "brokerClientTrustCertsFilePath": ca,
            }),
            _ => bail!(
                "{}: cannot use the peer URLs {url} and {http}. Pass pulsar+ssl:// and https://, or else pulsar:// \
                 and http:// without --peer-tls-ca-file",
                Code::CONFIG_INVALID
            ),
        };
        if let Some(path) = &self.peer_token_file {
            record["authenticationPlugin"] = TOKEN_PLUGIN.into();
            record["authenticationParameters"] =
                format!("token:{}", read_token(path, "--peer-token-file")?).into();
        }
        Ok(record)
    }
}
