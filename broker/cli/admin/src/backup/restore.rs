//! `geminga restore`: checks all target namespaces first, and then restores one after the other.

use super::CONCURRENCY;
use super::brokers::{call, exchange, resource};
use super::commands::{Place, Scope, Source};
use super::deletion::{delete, staged_from};
use super::entries::Entries;
use super::expiry::Expiry;
use super::point_in_time::{Hidden, PointInTime};
use super::repository::Repository;
use super::table_loss;
use super::tally::Tally;
use super::upload::Upload;
use super::verify::{self, Verification};
use crate::admin::secrets;
use crate::client::Client;
use crate::error::coded;
use crate::output::note;
use crate::position::Position;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{now_ms, plural};
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{
    CANCELLED, Checked, RestoreCluster, RestoreNamespace, RestoreStatus, STAGED,
};
use geminga_broker_backup::image::{ClusterImage, Manifest, NamespaceImage, RecordKind};
use geminga_common::error::Code;
use geminga_common::names::{NamespaceName, TenantName};
use reqwest::Method;

/// Arguments of `geminga restore`.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "restore")]
pub struct Args {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    scope: Scope,
    /// A new name for the tenant or namespace that is restored.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Leave out the messages that were published after a time like 2026-05-01T12:00:00Z, or an age like 2h. The default
    /// backup is then the first that began after it, unless that lacks messages of the one before.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    /// With --until, accept that a transaction which was open at that time may be restored in part. This concerns Kafka's
    /// transactions, and compacted topics.
    #[arg(long, requires = "until")]
    split_transactions: bool,
    /// Delete namespaces of the same names with all their messages, and replace users and quotas. The backup is
    /// verified first.
    #[arg(long)]
    overwrite: bool,
    /// With --overwrite, also delete Iceberg tables that have rows of messages that their topics no longer keep. No backup
    /// has those rows.
    #[arg(long, requires = "overwrite")]
    drop_tables: bool,
    /// Leave out the policies for persistence and offloading, for a target with other storage.
    #[arg(long)]
    default_storage: bool,
    /// Remove the retention times, TTLs and evicting age quotas from the restored policies, so that the messages stay which
    /// have expired since the backup.
    #[arg(long)]
    keep_expired: bool,
    /// Restore even if most messages have expired since the backup, and will be removed at once.
    #[arg(long, conflicts_with = "keep_expired")]
    drop_expired: bool,
    /// Copy the messages, but do not create the namespaces yet. A later restore from the same place, with or without
    /// this flag, then copies only the ledgers that are new or have grown.
    #[arg(long, conflicts_with_all = ["until", "abort"])]
    stage: bool,
    /// Delete what an unfinished restore has written, instead of continuing it.
    #[arg(long, conflicts_with_all = ["overwrite", "until", "default_storage", "keep_expired", "drop_expired"])]
    abort: bool,
}

fn parse_time(text: &str) -> Result<u64, String> {
    match Position::parse(text) {
        Ok(Position::Time(ms)) => Ok(ms),
        _ => Err("expected a time like 2026-05-01T12:00:00Z, or an age like 2h".to_owned()),
    }
}

/// A namespace to restore.
struct Target {
    /// Its place in the manifest.
    nth: usize,
    name: NamespaceName,
    origin: String,
    /// The origin of a staged restore that this one would continue.
    continues: String,
    status: RestoreStatus,
}

impl Target {
    fn resource(&self) -> Resource {
        resource("restore", &self.name, None)
    }

    fn is_unfinished(&self) -> bool {
        self.status.unfinished.is_some() || self.status.finished.as_deref() == Some(CANCELLED)
    }

    fn is_staged(&self) -> bool {
        self.status.unfinished.as_ref() == Some(&self.continues)
    }

    /// Whether the name is taken by anything but an unfinished or staged run of this restore.
    fn is_taken(&self) -> bool {
        match &self.status.unfinished {
            Some(origin) => *origin != self.origin && !self.is_staged(),
            None => self.status.is_used,
        }
    }
}

/// The scope in the backup, and the scope that it is restored as.
#[derive(Clone, Copy)]
struct Scopes<'a> {
    old: &'a str,
    new: &'a str,
}

/// Replaces the scope at the start of a name. `None` if the name is outside the scope.
fn renamed(name: &str, Scopes { old, new }: Scopes<'_>) -> Option<String> {
    let rest =
        name.strip_prefix(old).filter(|rest| old.is_empty() || rest.is_empty() || rest.starts_with('/'))?;
    Some(format!("{new}{rest}"))
}

impl Args {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let repository = self.place.clone().open()?;
        let (id, manifest) = self.choose(&repository).await?;
        let settings = repository.settings().await?;
        let old = Some(self.scope.text()).filter(|it| !it.is_empty()).unwrap_or(settings.scope);
        let scopes = Scopes { old: &old, new: self.new_scope(&old)? };
        let mut targets = self.targets(client, settings.id, &id, &manifest, scopes).await?;
        let obsolete = obsolete_namespaces(client, settings.id, &manifest, scopes).await?;
        let is_tenant =
            manifest.cluster.records.iter().any(|it| it.kind() == RecordKind::Tenant && it.name == old);
        if targets.is_empty() && !is_tenant && (obsolete.is_empty() || !self.abort) {
            return Err(coded(Code::NOT_FOUND, format_args!("backup {id} does not include {old}")));
        }
        client.learn_brokers().await;
        if self.abort {
            let unfinished = targets.into_iter().filter(Target::is_unfinished).map(|it| it.name);
            let names: Vec<_> = unfinished.chain(obsolete).collect();
            for name in &names {
                delete(client, name).await?;
            }
            return out.done(format_args!("Deleted {}", plural(names.len() as u64, "unfinished namespace")));
        }
        targets.retain(|it| {
            let is_done = !self.overwrite && it.status.finished.as_ref() == Some(&it.origin);
            if is_done {
                note(format_args!("Namespace {} was already restored from this backup", it.name));
            }
            !is_done
        });
        let entries = self.source.entries(&repository, &manifest);
        let numbers: Vec<_> = targets.iter().map(|it| it.nth).collect();
        let expired = self.check(client, &entries, &id, &manifest, &targets).await?;
        let mut hidden = Hidden::default();
        if let Some(until_ms) = self.until {
            let point = PointInTime { entries: &entries, backup: &id, namespaces: &numbers, until_ms };
            point.check_start().await?;
            if self.source.backup.is_none() {
                point.check_earlier_backup(|name| renamed(name, scopes).is_some()).await?;
            }
            hidden = point.open_transactions(self.split_transactions).await?;
        }
        if !self.stage {
            let cluster = self.cluster(&manifest, scopes);
            call::<()>(client, Method::PUT, &Resource::cluster("restore/cluster"), &cluster).await?;
        }
        let tally = Tally::new("Restored", verify::total_bytes(&entries, &id, &numbers).await?);
        let upload = Upload {
            client,
            entries: &entries,
            tally: &tally,
            until_ms: self.until.unwrap_or(u64::MAX),
            uses_staging: self.stage || targets.iter().any(Target::is_staged),
        };
        for target in &targets {
            let mut image = repository.namespace(&id, target.nth).await?;
            hidden.apply(&mut image);
            let request = self.request(&manifest, target, image);
            copy_messages(&upload, target, &request).await?;
            if !self.stage {
                call::<()>(client, Method::POST, &target.resource(), &request).await?;
            }
        }
        drop(tally);
        for name in &obsolete {
            note(format_args!("Deleting the staged namespace {name}, which backup {id} does not include"));
            delete(client, name).await?;
        }
        out.done(self.summary(client, &id, targets.len(), expired).await?)
    }

    /// Says what was restored, and what is missing from it.
    async fn summary(&self, client: &Client, id: &str, namespaces: usize, expired: u64) -> Result<String> {
        let namespaces = plural(namespaces as u64, "namespace");
        if self.stage {
            return Ok(format!(
                "Staged {namespaces} from backup {id}. Restore without --stage to make them usable"
            ));
        }
        let mut remark = match expired {
            _ if self.keep_expired => ", without retention times and TTLs. Set those again".to_owned(),
            0 => String::new(),
            count => format!(", except for {}", plural(count, "expired message")),
        };
        if let count @ 1.. = secrets::report_unreadable(client).await? {
            remark += &format!(". The brokers cannot decrypt {}", plural(count, "secret"));
        }
        Ok(format!("Restored {namespaces} from backup {id}{remark}"))
    }

    async fn choose(&self, repository: &Repository) -> Result<(String, Manifest)> {
        let mut ids = repository.select(self.source.backup.as_ref()).await?;
        let mut chosen = None;
        while let Some(id) = ids.pop() {
            let manifest = repository.manifest(&id).await?;
            let is_late_enough = self.until.is_some_and(|until_ms| manifest.began_ms >= until_ms);
            if is_late_enough || chosen.is_none() {
                chosen = Some((id, manifest));
            }
            if !is_late_enough {
                break;
            }
        }
        Ok(chosen.unwrap_or_default())
    }

    fn new_scope<'a>(&'a self, old: &'a str) -> Result<&'a str> {
        let Some(new) = &self.new_name else { return Ok(old) };
        let checked = match old {
            "" => return Err(coded(Code::BAD_REQUEST, "--as needs --tenant or --namespace")),
            _ if old.contains('/') => NamespaceName::parse(new).map(drop),
            _ => TenantName::parse(new).map(drop),
        };
        checked
            .map(|()| new.as_str())
            .map_err(|error| coded(Code::INVALID_NAME, format_args!("--as: {error}")))
    }

    async fn targets(
        &self,
        client: &Client,
        place: u64,
        id: &str,
        manifest: &Manifest,
        scopes: Scopes<'_>,
    ) -> Result<Vec<Target>> {
        let until = self.until.map(|ms| format!(" until {ms}")).unwrap_or_default();
        let mut targets = Vec::new();
        for (nth, old) in manifest.cluster.namespaces.iter().enumerate() {
            let Some(name) = renamed(old, scopes) else { continue };
            let name = NamespaceName::parse(&name).map_err(|error| coded(Code::INVALID_NAME, error))?;
            let (status, _) = exchange(client, Method::GET, &resource("restore", &name, None), &()).await?;
            // Staged ledgers may be later than the time of --until.
            let continues = format!("{STAGED}{place:x} {old}{until}");
            let origin = if self.stage { continues.clone() } else { format!("{id} {old}{until}") };
            targets.push(Target { nth, name, origin, continues, status });
        }
        Ok(targets)
    }

    /// Refuses the restore before it has changed anything. Returns the number of messages that will expire at once.
    async fn check(
        &self,
        client: &Client,
        entries: &Entries<'_>,
        id: &str,
        manifest: &Manifest,
        targets: &[Target],
    ) -> Result<u64> {
        let taken: Vec<_> = targets.iter().filter(|it| it.is_taken()).collect();
        if let Some(Target { name, .. }) = taken.iter().find(|it| self.stage && !it.is_unfinished()) {
            let text = format_args!(
                "namespace {name} already exists, and a staged one would take its place. Pass --as, or restore without --stage"
            );
            return Err(coded(Code::CONFLICT, text));
        }
        if let Some(Target { name, status, .. }) = taken.first().filter(|_| !self.overwrite) {
            let state = match &status.unfinished {
                Some(origin) => format!("has an unfinished restore of {origin}. Pass --abort to delete that"),
                None => "already exists. Pass --as to restore under another name".to_owned(),
            };
            return Err(coded(
                Code::CONFLICT,
                format_args!("namespace {name} {state}, or --overwrite to replace it"),
            ));
        }
        for target in taken.iter().filter(|_| !self.drop_tables) {
            table_loss::refuse(client, &target.name).await?;
        }
        let mut total = Expiry::default();
        for target in targets {
            let image = entries.repository.namespace(id, target.nth).await?;
            let request = RestoreNamespace { is_check: true, ..self.request(manifest, target, image) };
            let checked: Checked = call(client, Method::PUT, &target.resource(), &request).await?;
            if self.keep_expired && !checked.knows_age_limits {
                return Err(coded(
                    Code::UNSUPPORTED_VERSION,
                    "--keep-expired needs brokers of release 0.4 or later",
                ));
            }
            let expiry =
                Expiry::of(entries, &request.image, &checked.topics, manifest.began_ms..now_ms()).await?;
            if expiry.expired > 0 {
                note(format_args!(
                    "Namespace {}: {} of {} reached the retention time or TTL after the backup, and will be removed. \
                     --keep-expired would keep them",
                    target.name,
                    expiry.expired,
                    plural(expiry.messages, "message")
                ));
            }
            total = total.plus(expiry);
        }
        if total.expired > total.messages / 2 && !self.drop_expired {
            let text = format_args!(
                "most messages of backup {id} have expired, so nothing was restored. Pass --keep-expired to restore them \
                 without retention times and TTLs, or --drop-expired to lose them"
            );
            return Err(coded(Code::PRECONDITION_FAILED, text));
        }
        let replaced: Vec<_> = taken.iter().map(|target| target.nth).collect();
        Verification::of(entries, id, &replaced).await?.into_result()?;
        Ok(total.expired)
    }

    /// A single namespace needs only its tenant.
    fn cluster(&self, manifest: &Manifest, Scopes { old, new }: Scopes<'_>) -> RestoreCluster {
        let only_creates_tenants = old.contains('/');
        let mut records = manifest.cluster.records.clone();
        let tenants = Scopes {
            old: old.split('/').next().unwrap_or_default(),
            new: new.split('/').next().unwrap_or_default(),
        };
        records.retain_mut(|it| match it.kind() {
            RecordKind::TenantQuota | RecordKind::User if only_creates_tenants => false,
            kind if kind.is_of_tenant() => renamed(&it.name, tenants).map(|name| it.name = name).is_some(),
            _ => true,
        });
        let image = ClusterImage { records, ..ClusterImage::default() };
        RestoreCluster { image, overwrites: self.overwrite && !only_creates_tenants, only_creates_tenants }
    }

    fn request(&self, manifest: &Manifest, target: &Target, image: NamespaceImage) -> RestoreNamespace {
        RestoreNamespace {
            origin: target.origin.clone(),
            cluster: manifest.cluster.name.clone(),
            image,
            uses_default_storage: self.default_storage,
            overwrites: self.overwrite,
            is_check: false,
            keeps_expired: self.keep_expired,
            continues: target.continues.clone(),
        }
    }
}

async fn copy_messages(upload: &Upload<'_>, target: &Target, request: &RestoreNamespace) -> Result<()> {
    if target.is_taken() {
        delete(upload.client, &target.name).await?;
    }
    call::<()>(upload.client, Method::PUT, &target.resource(), request).await?;
    let topics = request.image.topics.iter().map(async |topic| {
        upload
            .run(&resource("restore", &target.name, Some(&topic.name)).with("origin", &target.origin), topic)
            .await
    });
    stream::iter(topics).buffer_unordered(CONCURRENCY).try_collect().await
}

/// The namespaces that were staged from an earlier backup, and are not in this one.
async fn obsolete_namespaces(
    client: &Client,
    place: u64,
    manifest: &Manifest,
    scopes: Scopes<'_>,
) -> Result<Vec<NamespaceName>> {
    let obsolete = staged_from(client, place).await?.into_iter().filter_map(|(name, old)| {
        let is_in_scope = renamed(&old, scopes) == Some(name.to_string());
        (is_in_scope && !manifest.cluster.namespaces.contains(&old)).then_some(name)
    });
    Ok(obsolete.collect())
}
