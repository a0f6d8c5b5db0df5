//! `geminga admin clusters`: the clusters to which this one can replicate.

use crate::credentials::read_token;
use crate::output::{Column, details};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use crate::unknown_fields::WithUnknown;
use anyhow::{Result, bail};
use geminga_api::clusters::RemoteCluster;
use geminga_common::error::Code;
use reqwest::Method;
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

const FIELDS: &[Column<RemoteCluster>] = &[
    ("Service URL", |it| text(&it.broker_service_url)),
    ("Service URL with TLS", |it| text(&it.broker_service_url_tls)),
    ("REST API", |it| text(&it.service_url)),
    ("REST API with TLS", |it| text(&it.service_url_tls)),
    ("Connect with TLS", |it| text(it.broker_client_tls_enabled)),
    ("CA file", |it| text(&it.broker_client_trust_certs_file_path)),
    ("Authentication", |it| text(&it.authentication_plugin)),
];

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::List => out.names("CLUSTER", client.get(&Resource::cluster("clusters")).await?),
            Self::Get(Cluster { cluster }) => {
                let mut record: WithUnknown<RemoteCluster> = client.get(&Resource::peer(&cluster)).await?;
                record.known.authentication_parameters = None;
                out.show(&record.to_json(), || details(&record.known, FIELDS))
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
    fn record(&self) -> Result<RemoteCluster> {
        let Self { peer_url: url, peer_http: http, peer_tls_ca_file: ca, .. } = self;
        let mut record = match [url, http].map(|url| url.split_once("://").unwrap_or_default().0) {
            ["pulsar", "http"] if ca.is_none() => RemoteCluster {
                broker_service_url: Some(url.clone()),
                service_url: Some(http.clone()),
                ..RemoteCluster::default()
            },
            ["pulsar+ssl", "https"] => RemoteCluster {
                broker_service_url_tls: Some(url.clone()),
                service_url_tls: Some(http.clone()),
                broker_client_tls_enabled: true,
                broker_client_trust_certs_file_path: ca.clone(),
                ..RemoteCluster::default()
            },
            _ => bail!(
                "{}: cannot use the peer URLs {url} and {http}. Pass pulsar+ssl:// and https://, or else pulsar:// \
                 and http:// without --peer-tls-ca-file",
                Code::CONFIG_INVALID
            ),
        };
        if let Some(path) = &self.peer_token_file {
            record.authentication_plugin = Some(TOKEN_PLUGIN.to_owned());
            record.authentication_parameters =
                Some(format!("token:{}", read_token(path, "--peer-token-file")?));
        }
        Ok(record)
    }
}
