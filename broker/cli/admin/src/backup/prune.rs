//! Deletes the oldest backups, and then the files that no other backup needs.

use super::CONCURRENCY;
use super::brokers::call;
use super::damage::skip_damaged;
use super::repository::{NAMESPACES, Repository, TOPICS, streams, topic_directory};
use crate::client::Client;
use crate::resource::Resource;
use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_broker_backup::calls::{Protection, Protections};
use geminga_broker_backup::image::TopicImage;
use reqwest::Method;
use std::collections::HashMap;

/// What the remaining backups need, or a running one may need.
#[derive(Default)]
struct Needed {
    backups: Vec<String>,
    /// When the newest one began.
    newest_ms: u64,
    /// The numbers of the first chunk and after the last, by directory.
    chunks: HashMap<String, (u64, u64)>,
    /// For the directory of each remaining topic, the views that deleted backups had.
    views: HashMap<String, Vec<u64>>,
    /// The first protected ledger, by topic id.
    objects: HashMap<u64, u64>,
}

impl Needed {
    async fn of(repository: &Repository, backups: Vec<String>) -> Result<Self> {
        let mut this = Self { newest_ms: u64::MAX, ..Self::default() };
        for id in &backups {
            let Some(manifest) = skip_damaged(repository.manifest(id).await)? else { continue };
            this.newest_ms = manifest.began_ms;
            repository
                .intact_namespaces(id, |image| image.topics.iter().for_each(|topic| this.add(topic)))
                .await?;
        }
        Ok(Self { backups, ..this })
    }

    /// After a rollback, a later backup may start earlier.
    fn add(&mut self, topic: &TopicImage) {
        for (directory, stream) in streams(topic) {
            let (first, end) = self.chunks.entry(directory).or_insert((u64::MAX, 0));
            *first = stream.first_chunk.min(*first);
            *end = stream.end_chunk.max(*end);
        }
        self.views.entry(topic_directory(topic)).or_default();
        if topic.is_protected {
            let first = self.objects.entry(topic.id).or_insert(u64::MAX);
            *first = topic.first_object.min(*first);
        }
    }

    fn includes(&self, name: &str) -> bool {
        let Some((directory, number)) = name.rsplit_once('/') else { return true };
        if let Some(id) = directory.strip_prefix(NAMESPACES) {
            return self.backups.iter().any(|it| it == id)
                || self.backups.last().is_some_and(|it| it.as_str() < id);
        }
        match (self.chunks.get(directory), number.parse::<u64>()) {
            (Some((first, _)), Ok(number)) => number >= *first,
            (None, Ok(_)) => self.is_newer(directory),
            (_, Err(_)) => true,
        }
    }

    /// Whether a directory that no backup has may belong to a running one.
    fn is_newer(&self, directory: &str) -> bool {
        let Some((topic, stream)) = directory.rsplit_once('/') else { return true };
        let number = |text: Option<&str>| text?.parse::<u64>().ok();
        let is_new_topic = number(topic.strip_prefix(TOPICS).and_then(|it| it.split('-').next()))
            .is_none_or(|created_ms| created_ms >= self.newest_ms);
        let view = number(stream.strip_prefix("view-"));
        is_new_topic
            || self.views.get(topic).is_some_and(|obsolete| view.is_some_and(|it| !obsolete.contains(&it)))
    }
}

async fn views_of(repository: &Repository, backup: &str) -> Result<Vec<(String, u64)>> {
    let mut views = Vec::new();
    for nth in 0..repository.manifest(backup).await?.cluster.namespaces.len() {
        let topics = repository.namespace(backup, nth).await?.topics;
        views.extend(
            topics.iter().filter_map(|it| Some((topic_directory(it), it.view.as_ref()?.stream.start.ledger))),
        );
    }
    Ok(views)
}

/// Returns the number of backups that it has deleted. The caller must have verified the newest one.
pub(super) async fn run(client: &Client, repository: &Repository, keep: usize) -> Result<usize> {
    let settings = repository.settings().await?;
    let mut old = repository.backups().await?;
    let mut needed = Needed::of(repository, old.split_off(old.len().saturating_sub(keep))).await?;
    for id in &old {
        // A damaged backup must not keep itself from being deleted.
        for (directory, view) in views_of(repository, id).await.unwrap_or_default() {
            needed.views.entry(directory).and_modify(|obsolete| obsolete.push(view));
        }
        repository.remove_manifest(id).await?;
    }
    for prefix in [NAMESPACES, TOPICS] {
        let mut names = repository.list(prefix, None).await?;
        while let Some(last) = names.last().cloned() {
            let unneeded = names.iter().filter(|name| !needed.includes(name));
            stream::iter(unneeded)
                .map(|it| repository.remove(it))
                .buffer_unordered(CONCURRENCY)
                .try_collect::<()>()
                .await?;
            names = repository.list(prefix, Some(&last)).await?;
        }
    }
    let is_written = |name: &str| {
        let parsed = name
            .rsplit_once('/')
            .and_then(|(directory, it)| Some((needed.chunks.get(directory)?, it.parse::<u64>().ok()?)));
        parsed.is_some_and(|((_, end), number)| number < *end)
    };
    repository.remove_unfinished(|name| is_written(name) || !needed.includes(name)).await?;
    if settings.refers_to_offloaded {
        let topics =
            needed.objects.iter().map(|(&topic, &first)| Protection { topic, first, last: 0 }).collect();
        let resource = Resource::cluster("backup/protections").at(settings.id);
        call::<()>(client, Method::POST, &resource, &Protections { topics, releases_others: true }).await?;
    }
    Ok(old.len())
}
