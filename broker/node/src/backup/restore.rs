//! The steps that create a namespace from a backup. Any broker serves them, and each may be repeated.

use super::errors::{invalid, of_catalog, of_import, of_metadata, unreadable};
use super::history::History;
use super::upload::Upload;
use super::{age_limits, cursors, records, staging};
use crate::backup::topic_settings::topic_settings;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use geminga_bookie_client::ledgers::{Ledgers as _, StorageClass};
use geminga_broker_backup::calls::{CANCELLED, Checked, Imported, RestoreNamespace, RestoreStatus};
use geminga_broker_backup::image::{RecordKind, TopicImage};
use geminga_broker_catalog::{Persistence, Policies, RestoreRecord, Restores, TopicRecord, decode};
use geminga_broker_cluster::ownership::encode_epoch;
use geminga_broker_rules::TopicError;
use geminga_broker_rules::format::RestoredNamespace;
use geminga_broker_storage::cursor::log::rewrite;
use geminga_broker_storage::managed_ledger::import::Import;
use geminga_broker_storage::managed_ledger::offload::Rules as OffloadRules;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_storage::managed_ledger::state::State;
use geminga_broker_topic::loading::Topics;
use geminga_common::ids::{LedgerId, OwnerEpoch, Position, TopicId};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::{Compare, Op, Pages, Txn, list_all_keys};
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The most cursor logs that are written at a time.
const CONCURRENCY: usize = 8;

/// The restore of one namespace.
#[derive(Clone, Copy)]
pub struct Restore<'a> {
    pub(crate) topics: &'a Arc<Topics>,
    pub(crate) name: &'a NamespaceName,
}

impl<'a> Restore<'a> {
    fn records(self) -> Restores<'a> {
        Restores(&self.topics.bundles.namespaces)
    }

    /// What this cluster has under the name.
    pub async fn status(self) -> Result<RestoreStatus, TopicError> {
        let store = &*self.topics.storage.metadata;
        let keys = &self.topics.storage.keys;
        let list = async |prefix: String| list_all_keys(store, &prefix).await.map_err(of_metadata);
        let mut partitioned = Vec::new();
        let mut others = Vec::new();
        for it in list(keys.partitioned_prefix(self.name)).await? {
            partitioned.extend(keys.partitioned_of_key(&it.key).map(|it| it.to_string()));
        }
        for it in
            [list(keys.topics_prefix(self.name)).await?, list(keys.non_persistent_prefix(self.name)).await?]
                .concat()
        {
            others.extend(
                keys.topic_of_key(&it.key).or(keys.non_persistent_of_key(&it.key)).map(|it| it.to_string()),
            );
        }
        let existing = self.records().existing(self.name).await.map_err(of_catalog)?;
        Ok(RestoreStatus {
            unfinished: self.records().get(self.name).await.map_err(of_catalog)?.map(|(it, _)| it.origin),
            is_used: existing
                .as_ref()
                .is_some_and(|it| it.1 || !partitioned.is_empty() || !others.is_empty()),
            finished: existing.and_then(|it| it.0),
            partitioned,
            others,
        })
    }

    /// The persistence policies that the namespace and its topics will have.
    pub fn persistence(self, request: &RestoreNamespace) -> Result<Vec<Persistence>, TopicError> {
        let mut all = Vec::from_iter(self.policies(request)?.persistence);
        for it in request.image.records.iter().filter(|it| it.kind == i32::from(RecordKind::TopicSettings)) {
            all.extend(
                topic_settings(request, &it.value)?.policies.persistence.filter(|it| !all.contains(it)),
            );
        }
        Ok(all)
    }

    fn policies(self, request: &RestoreNamespace) -> Result<Policies, TopicError> {
        let context = &self.topics.context;
        let mut policies = records::policies(request, self.name, &context.config.cluster)?;
        if request.keeps_expired {
            age_limits::lift_in_namespace(&mut policies, &context.namespaces.settings().get().topic_defaults);
        }
        Ok(policies)
    }

    /// Says at which ages the restored messages will expire.
    pub async fn check(self, request: &RestoreNamespace) -> Result<Checked, TopicError> {
        records::check_level(self.topics, &request.image.records).await?;
        let topics = age_limits::of_topics(self.topics, request, self.name, self.policies(request)?)?;
        Ok(Checked { topics, knows_age_limits: true })
    }

    /// Reserves the name, and writes the records of topics and schemas. It replaces an unused namespace, or continues a
    /// staged restore.
    pub async fn begin(self, request: &RestoreNamespace) -> Result<(), TopicError> {
        records::check_level(self.topics, &request.image.records).await?;
        let policies = self.policies(request)?;
        let record = RestoreRecord {
            origin: request.origin.clone(),
            offload: Some(Box::new(records::offload_policies(&policies))),
            persistence: policies.persistence,
        };
        match self.records().get(self.name).await.map_err(of_catalog)? {
            None => self.reserve(request, &record).await?,
            Some((staged, reserved)) if staged.origin == request.continues => {
                self.records().take_over(self.name, reserved, &record).await.map_err(of_catalog)?;
            }
            Some(_) => {}
        }
        let (_, reserved) = self.reservation(&request.origin).await?;
        for topic in staging::deleted_topics(&self.topics.storage, self.name, &request.image).await? {
            self.import(&request.origin, &topic).await?.0.delete().await.map_err(of_import)?;
        }
        records::restore_namespace(&self.topics.storage, request, self.name, &reserved).await
    }

    async fn reserve(self, request: &RestoreNamespace, record: &RestoreRecord) -> Result<(), TopicError> {
        match self.records().existing(self.name).await.map_err(of_catalog)? {
            Some((_, true)) if !request.overwrites => {
                return Err(TopicError::Conflict(format!("namespace {} already exists", self.name)));
            }
            Some(_) => {
                self.topics.bundles.namespaces.delete_namespace(self.name).await.map_err(of_catalog)?
            }
            None => {}
        }
        self.records().reserve(self.name, record).await.map_err(of_catalog)
    }

    async fn reservation(self, origin: &str) -> Result<(RestoreRecord, Compare), TopicError> {
        let found =
            self.records().get(self.name).await.map_err(of_catalog)?.filter(|(it, _)| it.origin == origin);
        found.ok_or_else(|| {
            TopicError::Conflict(format!("this restore of {} was cancelled or replaced", self.name))
        })
    }

    /// A topic's import, and its future rules for offloading.
    async fn import(self, origin: &str, topic: &TopicName) -> Result<(Import, OffloadRules), TopicError> {
        let storage = &self.topics.storage;
        let (record, reserved) = self.reservation(origin).await?;
        let own =
            storage.metadata.get(&storage.keys.topic_settings(&topic.base())).await.map_err(of_metadata)?;
        let own = own.map(|it| decode::<TopicRecord>(&it.value)).transpose().map_err(unreadable)?;
        let policy = own.as_ref().and_then(|it| it.policies.persistence.clone()).or(record.persistence);
        let default = storage.ledgers.default_target();
        let target = policy.and_then(|it| it.target(default.class())).unwrap_or(default);
        let of_namespace = record.offload.unwrap_or_default().into();
        let rules = self.topics.context.policies.preview(topic, own.map(Arc::new), of_namespace).offload;
        let deps = storage.ledger_deps(OwnerEpoch(0), vec![reserved]);
        Ok((Import { deps, topic: topic.clone(), target }, rules))
    }

    /// Creates a topic without entries, or prepares a staged one for the rest of `image`. Says what it has.
    pub async fn topic(
        self,
        origin: &str,
        topic: &TopicName,
        image: TopicImage,
    ) -> Result<Imported, TopicError> {
        let (import, _) = self.import(origin, topic).await?;
        let mut state = State::new(TopicId(0), BTreeMap::new(), self.topics.context.clock.wall_ms());
        staging::describe(&mut state, origin, &image);
        import.create(state).await.map_err(of_import)?;
        let mut state = import.state().await.map_err(of_import)?;
        if staging::advance(&import, &state, origin, &image).await? {
            state = import.state().await.map_err(of_import)?;
        }
        let last = state.segments().last().map(|it| Position::new(it.id(), it.last()).into());
        Ok(Imported { last, has_view: !state.side.is_empty(), knows_staging: true })
    }

    /// Starts to receive more ledgers of a topic's log, or the compacted view if `outline` has one.
    pub async fn upload(
        self,
        origin: &str,
        topic: &TopicName,
        outline: TopicImage,
    ) -> Result<Upload, TopicError> {
        let context = &self.topics.context;
        let (import, rules) = self.import(origin, topic).await?;
        let is_object_class = import.target.class() == StorageClass::Object;
        let history = context.tier.clone().map(|tier| History {
            tier,
            formats: context.formats.clone(),
            before: LedgerId(if is_object_class { u64::MAX } else { outline.offloaded_before }),
            until_ms: rules.age_max_ms.map(|age_ms| context.clock.wall_ms().saturating_sub(age_ms)),
            bytes_max: rules.bytes_max,
            log_bytes: outline.log.bytes,
        });
        Ok(Upload { import, view: outline.view, history })
    }

    /// Writes the cursor logs, and makes the namespace visible.
    pub async fn finish(self, request: &RestoreNamespace) -> Result<(), TopicError> {
        let existing = self.records().existing(self.name).await.map_err(of_catalog)?;
        if existing.is_some_and(|(origin, _)| origin.as_ref() == Some(&request.origin)) {
            return Ok(());
        }
        let (_, reserved) = self.reservation(&request.origin).await?;
        let policies = self.policies(request)?;
        let bundles = records::bundles_of(&policies)?;
        let context = &self.topics.context;
        let restored = RestoredNamespace {
            old: NamespaceName::parse(&request.image.name).map_err(invalid)?,
            new: self.name.clone(),
            topic_ids: self.topic_ids(&request.image.topics).await?,
            now_ms: context.clock.wall_ms(),
        };
        let lifted = if request.keeps_expired {
            cursors::declared_ttls(&request.image, self.name, &context.formats)?
        } else {
            HashMap::new()
        };
        let logs = cursors::of_bundles(&request.image, lifted, &restored, &bundles, &context.formats)?;
        if cursors::has_paged_producers(&logs) {
            context
                .level
                .require(Level::SAFE_DEFAULTS, "restoring the idempotent producers of this backup")
                .await?;
        }
        let deps = self.topics.storage.guarded_cursor_deps(OwnerEpoch(0), vec![reserved]);
        let all: Vec<_> = logs.keys().cloned().collect();
        let writes: Vec<_> = all
            .iter()
            .zip(logs.into_values())
            .map(|(bundle, it)| rewrite::replace(deps.clone(), bundle, it))
            .collect();
        let written = stream::iter(writes).buffer_unordered(CONCURRENCY).try_collect::<()>().await;
        written.map_err(|error| TopicError::storage(&error))?;
        let published =
            self.records().publish(self.name, policies, request.image.epoch, Some(request.origin.clone()));
        self.start_maintenance(&all, published.await.map_err(of_catalog)?).await
    }

    async fn topic_ids(self, images: &[TopicImage]) -> Result<BTreeMap<String, (u64, u64)>, TopicError> {
        let storage = &self.topics.storage;
        let mut new = BTreeMap::new();
        let prefix = storage.keys.topics_prefix(self.name);
        let mut pages = Pages::new(&*storage.metadata, &prefix);
        while let Some(page) = pages.next().await.map_err(of_metadata)? {
            for stored in page {
                let id = record::decode(&stored.value).map_err(unreadable)?.0.topic_id;
                new.extend(
                    storage.keys.topic_of_key(&stored.key).map(|name| (name.local().to_owned(), id.0)),
                );
            }
        }
        let ids = |image: &TopicImage| {
            let missing = || TopicError::Precondition(format!("topic {} has not been restored", image.name));
            Ok((image.name.clone(), (image.id, *new.get(&image.name).ok_or_else(missing)?)))
        };
        images.iter().map(ids).collect()
    }

    /// Brokers apply policies and timers only in bundles that have had an owner, and expect no state in a first epoch.
    async fn start_maintenance(self, bundles: &[Bundle], incarnation: u64) -> Result<(), TopicError> {
        for key in bundles.iter().map(|bundle| self.topics.storage.keys.bundle(bundle)) {
            let ops = vec![Op::put(&key, encode_epoch(OwnerEpoch(incarnation + 1)))];
            let txn = Txn { compares: vec![Compare::Absent(key)], ops };
            self.topics.storage.metadata.txn(txn).await.map_err(of_metadata)?;
        }
        Ok(())
    }

    /// Makes the topics of an unfinished restore visible without their policies and cursors, so that they can be deleted.
    pub async fn cancel(self) -> Result<(), TopicError> {
        if self.records().get(self.name).await.map_err(of_catalog)?.is_none() {
            return Ok(());
        }
        let policies = self.topics.bundles.namespaces.initial_policies();
        self.records()
            .publish(self.name, policies, 0, Some(CANCELLED.to_owned()))
            .await
            .map(drop)
            .map_err(of_catalog)
    }
}
