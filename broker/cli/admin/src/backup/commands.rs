//! The verbs of `geminga backup`. The doc comments here are the `--help` text.

use super::create::Backup;
use super::entries::Entries;
use super::prune;
use super::repository::{Repository, directory_of};
use super::verify::Verification;
use crate::error::coded;
use crate::output::Column;
use crate::session::Session;
use crate::units::{plural, size, text, time};
use anyhow::Result;
use geminga_broker_backup::image::{Manifest, ObjectStore};
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TenantName};
use serde_json::json;
use std::fs::DirBuilder;
use std::num::NonZeroUsize;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

/// A verb of `geminga backup`.
#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// Take a backup. It copies only the messages that earlier backups in the same place lack.
    Create {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        scope: Scope,
        /// Refer to offloaded ledgers instead of copying them, and protect their objects from deletion.
        #[arg(long)]
        refer_to_offloaded: bool,
        /// Close the topics' open ledgers first. After `restore --stage` of this backup, the next restore then need not
        /// write them again.
        #[arg(long)]
        close_ledgers: bool,
        /// Afterwards, delete all but this many backups. The new one is verified first.
        #[arg(long, value_name = "COUNT")]
        keep: Option<NonZeroUsize>,
    },
    /// List the backups in a place. It needs no broker.
    List(Place),
    /// Read a backup completely and check it, without restoring it. It needs no broker.
    Verify {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        source: Source,
    },
    /// Delete the oldest backups, and release the offloaded objects that only they refer to. The newest backup is verified
    /// first.
    Prune {
        #[command(flatten)]
        place: Place,
        /// The number of backups that stay.
        #[arg(long, value_name = "COUNT")]
        keep: usize,
    },
}

/// Where backups are stored.
#[derive(clap::Args, Clone, Debug)]
pub struct Place {
    /// A directory, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`. Credentials come from
    /// the environment, as for `offload.url`.
    #[arg(value_name = "PLACE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    url: String,
    /// The endpoint of the bucket's service. Default: the provider's public one.
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The region of an S3 bucket. Default: `AWS_REGION`, else `us-east-1`.
    #[arg(long)]
    region: Option<String>,
    /// Put the name of an S3 bucket in the host name. Newer AWS regions need this.
    #[arg(long)]
    virtual_hosted: bool,
}

impl Place {
    /// Like [`Self::open`], but a missing directory is created. Only its owner can enter it, because backups hold secrets.
    fn create(self) -> Result<Repository> {
        if let Some(path) = directory_of(&self.url) {
            let failed = |error| {
                coded(Code::CONFIG_INVALID, format_args!("cannot create the directory {path}: {error}"))
            };
            DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
        }
        self.open()
    }

    pub(super) fn open(self) -> Result<Repository> {
        if let Some(path) = directory_of(&self.url).filter(|it| !Path::new(it).is_dir()) {
            return Err(coded(Code::NOT_FOUND, format_args!("there is no directory {path}")));
        }
        let endpoint = self.endpoint.unwrap_or_default();
        let region = self.region.unwrap_or_default();
        Repository::open(ObjectStore { url: self.url, endpoint, region, path_style: !self.virtual_hosted })
    }
}

/// A part of a cluster.
#[derive(clap::Args, Clone, Debug)]
pub struct Scope {
    /// Only this tenant.
    #[arg(long, value_parser = TenantName::parse, conflicts_with = "namespace")]
    tenant: Option<TenantName>,
    /// Only this namespace.
    #[arg(long, value_name = "TENANT/NAMESPACE", value_parser = NamespaceName::parse)]
    namespace: Option<NamespaceName>,
}

impl Scope {
    /// A tenant, `tenant/namespace`, or empty for everything.
    pub(super) fn text(&self) -> String {
        let tenant = self.tenant.as_ref().map(TenantName::as_str);
        tenant.or(self.namespace.as_ref().map(NamespaceName::as_str)).unwrap_or_default().to_owned()
    }
}

/// Selects a backup.
#[derive(clap::Args, Clone, Debug)]
pub struct Source {
    /// The backup, as `geminga backup list` shows it. Default: the newest.
    #[arg(long, value_name = "ID")]
    pub(super) backup: Option<String>,
    /// Where the offloaded objects are that it refers to. Default: `offload.url` of the cluster that was backed up.
    #[arg(long, value_name = "URL")]
    offload_url: Option<String>,
    /// The endpoint of that store. Default: `offload.endpoint` of that cluster.
    #[arg(long, value_name = "URL")]
    offload_endpoint: Option<String>,
}

impl Source {
    pub(super) fn entries<'a>(&self, repository: &'a Repository, manifest: &Manifest) -> Entries<'a> {
        let mut store = manifest.cluster.store.clone().unwrap_or_default();
        store.url = self.offload_url.clone().unwrap_or(store.url);
        store.endpoint = self.offload_endpoint.clone().unwrap_or(store.endpoint);
        Entries::new(repository, Some(store))
    }
}

const COLUMNS: &[Column<Summary>] = &[
    ("BACKUP", |it| text(&it.id)),
    ("BEGAN", |it| time(it.began)),
    ("NAMESPACES", |it| text(it.namespaces)),
    ("TOPICS", |it| text(it.topics)),
    ("SIZE", |it| size(it.bytes)),
    ("COPIED", |it| size(it.copied_bytes)),
];

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    id: String,
    began: u64,
    cluster: String,
    namespaces: usize,
    topics: u64,
    bytes: u64,
    copied_bytes: u64,
}

fn describe(id: &str, it: &Manifest) -> Summary {
    Summary {
        id: id.to_owned(),
        began: it.began_ms,
        cluster: it.cluster.name.clone(),
        namespaces: it.cluster.namespaces.len(),
        topics: it.topics,
        bytes: it.bytes,
        copied_bytes: it.copied_bytes,
    }
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::Create { place, scope, refer_to_offloaded, close_ledgers, keep } => {
                let repository = place.create()?;
                let backup = Backup::start(client, &repository, scope.text(), refer_to_offloaded).await?;
                let (id, it) = backup.closing_ledgers(close_ledgers).run(keep).await?;
                out.show(&json!(describe(&id, &it)), || {
                    let all = size(it.bytes);
                    let copied = size(it.copied_bytes);
                    format!("Created backup {id}: {} with {all}; copied {copied}", plural(it.topics, "topic"))
                })
            }
            Self::List(place) => {
                let repository = place.open()?;
                let mut rows = Vec::new();
                for id in repository.backups().await? {
                    rows.push(describe(&id, &repository.manifest(&id).await?));
                }
                out.list(&rows, COLUMNS)
            }
            Self::Verify { place, source } => {
                let repository = place.open()?;
                let id = repository.select(source.backup.as_ref()).await?.pop().unwrap_or_default();
                let manifest = repository.manifest(&id).await?;
                repository.settings().await?;
                let all: Vec<_> = (0..manifest.cluster.namespaces.len()).collect();
                let entries = Verification::of(&source.entries(&repository, &manifest), &id, &all)
                    .await?
                    .into_result()?;
                out.done(format_args!(
                    "Backup {id} is intact: {}, {entries} entries",
                    plural(manifest.topics, "topic")
                ))
            }
            Self::Prune { place, keep } => {
                let repository = place.open()?;
                let backups = repository.backups().await?;
                if let Some(newest) = backups.last().filter(|_| (1..backups.len()).contains(&keep)) {
                    Verification::before_pruning(&repository, newest).await?.into_result()?;
                }
                let deleted = prune::run(client, &repository, keep).await?;
                out.done(format_args!("Deleted {}", plural(deleted as u64, "backup")))
            }
        }
    }
}
