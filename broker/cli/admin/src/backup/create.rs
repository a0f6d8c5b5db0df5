//! Takes a backup: holds its scope, takes a snapshot, copies the entries, and writes the manifest last.

use super::brokers::{call, exchange, resource};
use super::copy::{Copy, Earlier};
use super::repository::{Repository, log_chunks, streams, topic_directory, view_chunks};
use super::tally::Tally;
use super::verify::Verification;
use super::{CONCURRENCY, prune, snapshot};
use crate::client::Client;
use crate::error::coded;
use crate::output::note;
use crate::refusal::{status_of, unless};
use crate::resource::Resource;
use crate::units::now_ms;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{Hold, Protection, Protections, Read};
use geminga_broker_backup::image::{
    ClusterImage, Manifest, NamespaceImage, RecordKind, Repository as Settings, Stream, TopicImage,
};
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use geminga_common::rng::Rng;
use reqwest::{Method, StatusCode};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::time::{Duration, UNIX_EPOCH};

/// A hold expires after two minutes.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);
/// How often a snapshot is taken if bundles keep moving. The chunks of earlier attempts are used.
const ATTEMPTS: usize = 10;
/// The most topics in one request for protection.
const PROTECTIONS_MAX: usize = 1000;

pub(super) struct Backup<'a> {
    client: &'a Client,
    repository: &'a Repository,
    settings: Settings,
    hold: Resource,
    closes_ledgers: bool,
    /// The last namespace whose entries are copied.
    copied: RefCell<String>,
}

/// What a backup can reuse.
struct Existing {
    /// The topics of the latest backup by their directories, without their cursors.
    topics: HashMap<String, TopicImage>,
    /// The names of the chunks that are corrupt or missing.
    damaged: BTreeSet<String>,
}

impl Existing {
    async fn in_place(repository: &Repository) -> Result<Self> {
        let mut topics = HashMap::new();
        if let Some(latest) = repository.backups().await?.pop() {
            let take = |image: NamespaceImage| {
                for topic in image.topics {
                    let outline = TopicImage { cursors: Vec::new(), transactions: Vec::new(), ..topic };
                    topics.insert(topic_directory(&outline), outline);
                }
            };
            repository.intact_namespaces(&latest, take).await?;
        }
        let mut damaged = repository.missing_chunks(topics.values()).await?;
        damaged.extend(repository.marked_chunks().await?);
        Ok(Self { topics, damaged })
    }
}

/// Whether both logs end with the same entry. After a rollback, an entry in the same position has a later time.
fn has_same_end(old: &TopicImage, new: &TopicImage) -> bool {
    old.log.end == new.log.end
        && old.next_index == new.next_index
        && old.last_timestamp_ms == new.last_timestamp_ms
}

fn flags(settings: &Settings) -> String {
    let scope = match settings.scope.as_str() {
        "" => "neither --tenant nor --namespace".to_owned(),
        scope if scope.contains('/') => format!("--namespace {scope}"),
        scope => format!("--tenant {scope}"),
    };
    format!(
        "{scope}, {} --refer-to-offloaded",
        if settings.refers_to_offloaded { "and" } else { "and without" }
    )
}

async fn cluster(client: &Client, scope: &str) -> Result<ClusterImage> {
    let resource = Resource::cluster("backup/cluster").with("scope", scope);
    let (image, _) = exchange::<ClusterImage>(client, Method::GET, &resource, &()).await?;
    let has_tenant = image.records.iter().any(|it| it.kind == i32::from(RecordKind::Tenant));
    match scope.contains('/') {
        true if image.namespaces.is_empty() => Err(coded(
            Code::NAMESPACE_NOT_FOUND,
            format_args!("namespace {scope} does not exist, or is the broker's own"),
        )),
        false if !has_tenant => {
            Err(coded(Code::TENANT_NOT_FOUND, format_args!("tenant {scope} does not exist")))
        }
        _ => Ok(image),
    }
}

impl<'a> Backup<'a> {
    pub(super) async fn start(
        client: &'a Client,
        repository: &'a Repository,
        scope: String,
        refers_to_offloaded: bool,
    ) -> Result<Self> {
        // A wrong address or name must not fix the settings of a new place.
        cluster(client, &scope).await?;
        client.learn_brokers().await;
        let mut rng = Rng::from_system();
        let wanted = Settings { id: rng.next_u64() >> 1, scope, refers_to_offloaded };
        let settings = repository.initialize(&wanted).await?;
        if (Settings { id: wanted.id, ..settings.clone() }) != wanted {
            let url = &repository.url;
            let flags = flags(&settings);
            let text = format_args!(
                "the backups in {url} were taken with {flags}. Do the same, or use another place"
            );
            return Err(coded(Code::PRECONDITION_FAILED, text));
        }
        let hold = Resource::cluster("backup/holds").at(rng.next_u64() >> 1);
        Ok(Self { client, repository, settings, hold, copied: RefCell::default(), closes_ledgers: false })
    }

    pub(super) fn closing_ledgers(self, closes_ledgers: bool) -> Self {
        Self { closes_ledgers, ..self }
    }

    /// Takes a backup, and then deletes all but `keep` backups. Returns the id and the manifest of the new one.
    pub(super) async fn run(&self, keep: Option<NonZeroUsize>) -> Result<(String, Manifest)> {
        let repository = self.repository;
        let count = repository.backups().await?.len();
        let (mut id, mut manifest) = self.take().await?;
        if keep.is_some_and(|keep| count >= keep.get())
            && !Verification::before_pruning(repository, &id).await?.is_intact()
        {
            note("The new backup has damaged files. Taking it again");
            let damaged = id;
            let copied_bytes = manifest.copied_bytes;
            (id, manifest) = self.take().await?;
            manifest.copied_bytes += copied_bytes;
            repository.remove_manifest(&damaged).await?;
            Verification::before_pruning(repository, &id).await?.into_result()?;
        }
        if let Some(keep) = keep {
            prune::run(self.client, repository, keep.get()).await?;
        }
        Ok((id, manifest))
    }

    async fn take(&self) -> Result<(String, Manifest)> {
        let marked = self.repository.marked_chunks().await?;
        let mut attempts = 1..ATTEMPTS;
        let result = loop {
            self.copied.take();
            self.put_hold(false).await?;
            let result = tokio::select! {
                result = self.attempt() => result,
                error = self.renew_hold() => Err(error),
            };
            match result {
                Err(error)
                    if status_of(&error) == Some(StatusCode::CONFLICT) && attempts.next().is_some() =>
                {
                    note(format_args!("Taking the snapshot again: {}", crate::refusal::reason_of(&error)));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                result => break result,
            }
        };
        let _expires_anyway = exchange::<()>(self.client, Method::DELETE, &self.hold, &()).await;
        let backup = result?;
        for name in &marked {
            self.repository.unmark(name).await?;
        }
        Ok(backup)
    }

    async fn put_hold(&self, is_renewal: bool) -> Result<()> {
        let hold =
            Hold { scope: self.settings.scope.clone(), copied: self.copied.borrow().clone(), is_renewal };
        call(self.client, Method::PUT, &self.hold, &hold).await
    }

    async fn renew_hold(&self) -> anyhow::Error {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.put_hold(true).await {
                return error;
            }
        }
    }

    async fn attempt(&self) -> Result<(String, Manifest)> {
        let began_ms = now_ms();
        let scope = &self.settings.scope;
        let cluster = super::retry::persist(|| cluster(self.client, scope)).await?;
        let names: Vec<_> =
            cluster.namespaces.iter().map(|it| NamespaceName::parse(it)).collect::<Result<_, _>>()?;
        let mut images = snapshot::take(self.client, &self.hold, &names, self.closes_ledgers).await?;
        let topics = images.iter_mut().flat_map(|it| &mut it.topics);
        topics.for_each(|it| it.is_protected &= self.settings.refers_to_offloaded);
        self.protect(&images).await?;
        let copied_bytes = self.copy_all(&mut images).await?;
        images.retain(|image| !image.records.is_empty());
        if let Some(name) =
            self.repository.missing_chunks(images.iter().flat_map(|it| &it.topics)).await?.first()
        {
            return Err(self.repository.damaged(name, "deleted during the backup. Repeat the command"));
        }
        // A concurrent `prune` does not know this backup's topics yet.
        self.protect(&images).await?;
        // If the hold has lapsed, the chunks may lack entries that were trimmed since the snapshot.
        self.put_hold(true).await?;
        let topics = || images.iter().flat_map(|it| &it.topics);
        let manifest = Manifest {
            began_ms,
            cluster: ClusterImage {
                namespaces: images.iter().map(|it| it.name.clone()).collect(),
                ..cluster
            },
            topics: topics().count() as u64,
            bytes: topics().flat_map(streams).map(|it| it.1.bytes).sum(),
            copied_bytes,
        };
        let began = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(began_ms));
        let id = began.to_string().replace(['-', ':'], "");
        self.repository.complete(&id, &manifest, &images).await.map(|()| (id, manifest))
    }

    async fn protect(&self, images: &[NamespaceImage]) -> Result<()> {
        let topics = images.iter().flat_map(|it| &it.topics).filter(|it| it.is_protected);
        let all: Vec<_> = topics
            .map(|it| Protection { topic: it.id, first: it.first_object, last: it.log.end.ledger })
            .collect();
        for topics in all.chunks(PROTECTIONS_MAX) {
            let request = Protections { topics: topics.to_vec(), releases_others: false };
            call::<()>(
                self.client,
                Method::POST,
                &Resource::cluster("backup/protections").at(self.settings.id),
                &request,
            )
            .await?;
        }
        Ok(())
    }

    /// Returns the bytes that it has written.
    async fn copy_all(&self, images: &mut [NamespaceImage]) -> Result<u64> {
        let all = images.iter().flat_map(|it| &it.topics).flat_map(streams);
        let tally = Tally::new("Backed up", all.map(|it| it.1.bytes).sum());
        let mut written = 0;
        let existing = Existing::in_place(self.repository).await?;
        for image in images {
            let namespace = NamespaceName::parse(&image.name)?;
            let copy = async |mut topic: TopicImage| {
                let copied = unless(
                    StatusCode::NOT_FOUND,
                    self.copy(&namespace, &mut topic, &existing, &tally).await,
                )?;
                if copied.is_none() {
                    note(format_args!(
                        "Leaving out {namespace}/{}, which was deleted during the backup",
                        topic.name
                    ));
                }
                anyhow::Ok(copied.map(|bytes| (topic, bytes)))
            };
            let listed = image.topics.len();
            let mut copies =
                stream::iter(std::mem::take(&mut image.topics)).map(copy).buffer_unordered(CONCURRENCY);
            while let Some(copied) = copies.try_next().await? {
                written += copied.as_ref().map_or(0, |it| it.1);
                image.topics.extend(copied.map(|it| it.0));
            }
            if image.topics.len() < listed {
                snapshot::drop_deleted(self.client, image, &namespace).await?;
            }
            self.copied.replace(image.name.clone());
        }
        Ok(written)
    }

    async fn copy(
        &self,
        namespace: &NamespaceName,
        topic: &mut TopicImage,
        existing: &Existing,
        tally: &Tally,
    ) -> Result<u64> {
        let resource = resource("backup", namespace, Some(&topic.name));
        let read = Read { topic: topic.id, refers_to_offloaded: topic.is_protected, ..Read::default() };
        let gap_ms = topic.gap_ms;
        let copy = |stream: &Stream, directory, read| Copy {
            client: self.client,
            topic: &resource,
            read: Read { start: stream.start, end: stream.end, ..read },
            gap_ms,
            repository: self.repository,
            directory,
            damaged: &existing.damaged,
            share: tally.share(stream.bytes),
            written: 0,
        };
        let old = existing.topics.get(&topic_directory(topic));
        let is_unchanged = old.is_some_and(|old| has_same_end(old, topic));
        let mut written = 0;
        let view_directory = topic.view.as_ref().map(|view| view_chunks(topic, &view.stream));
        if let Some((view, directory)) = topic.view.as_mut().zip(view_directory) {
            let old_view =
                old.and_then(|old| old.view.as_ref()).filter(|old| old.stream.start == view.stream.start);
            let earlier = old_view.map(|old| Earlier {
                stream: &old.stream,
                is_unchanged: is_unchanged
                    && old.summary == view.summary
                    && old.stream.bytes == view.stream.bytes,
            });
            let read = Read { is_view: true, refers_to_offloaded: false, ..read };
            written += copy(&view.stream, directory, read).run(&mut view.stream, earlier).await?;
        }
        let earlier = old.map(|old| Earlier { stream: &old.log, is_unchanged });
        Ok(written + copy(&topic.log, log_chunks(topic), read).run(&mut topic.log, earlier).await?)
    }
}
