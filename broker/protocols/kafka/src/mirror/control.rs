//! The stored mirrors. Every broker copies the partitions that it owns, and one broker copies everything else.

use super::copier::Copier;
use super::link::{Link, Record, Stored, local_topics};
use super::schemas::Registry;
use super::source::Source;
use super::{lag, offsets, promotion, topics};
use crate::catalog::TopicInfo;
use crate::context::{Ports, Shared};
use anyhow::Result;
use futures::future::join;
use geminga_broker_catalog::mirrors::{Mirror, MirrorStatus, Promotion};
use geminga_broker_catalog::{NamespaceError, RecordCache, decode, encode};
use geminga_broker_core::mirrors::{MirrorCall, MirrorControl, MirrorError};
use geminga_broker_core::session::Caller;
use geminga_broker_core::topology::Membership;
use geminga_common::log_limit::LogLimiter;
use geminga_common::metadata::{Compare, Op, Txn, TxnOutcome};
use geminga_common::names::{Domain, NamespaceName, TopicName};
use geminga_common::tasks::OnFailure;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often a broker checks which partitions it owns, and repeats a copy that has failed.
const OWNERSHIP_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between copies of group offsets. Topics, configs and schemas are copied in every fifth round.
const ROUND_PAUSE: Duration = Duration::from_secs(2);
const SLOW_ROUNDS: u64 = 5;

pub(crate) struct Mirrors {
    shared: Arc<Shared>,
    ports: Arc<Ports>,
    membership: Membership,
}

impl Mirrors {
    /// The REST API reaches the mirrors for as long as the result exists.
    pub(crate) fn start(shared: Arc<Shared>, ports: Arc<Ports>) -> Arc<Self> {
        let core = shared.core.clone();
        let this = Arc::new(Self { membership: Membership::of(&core), shared, ports });
        core.register_mirrors(Arc::downgrade(&this) as Weak<dyn MirrorControl>);
        let (task, stop) = (this.clone(), core.tasks().token());
        core.tasks().spawn("kafka mirrors", OnFailure::Log, async move {
            task.membership.draining.run_until_cancelled(stop.run_until_cancelled(task.supervise())).await;
        });
        this
    }

    /// Runs one task for each stored mirror, and replaces it when its record changes.
    async fn supervise(self: &Arc<Self>) {
        let (records, changed) =
            (RecordCache::<Record>::new(self.membership.keys.mirror(None)), Arc::new(Notify::new()));
        let (tasks, notify) = (self.shared.core.tasks(), changed.clone());
        let on_change = move || notify.notify_one();
        while let Err(error) = records.start(&self.membership.metadata, tasks, on_change.clone()).await {
            tracing::warn!(%error, "cannot read the mirrors; retrying");
            sleep(OWNERSHIP_INTERVAL).await;
        }
        let mut running = HashMap::<NamespaceName, (Arc<Record>, DropGuard)>::new();
        loop {
            let mut previous = std::mem::take(&mut running);
            for stored in records.collect_under("", |_, it| Some(it.clone())) {
                let task = previous
                    .remove(&stored.namespace)
                    .filter(|(old, _)| *old == stored)
                    .unwrap_or_else(|| {
                        let (this, stop, record) = (self.clone(), CancellationToken::new(), stored.clone());
                        let guard = stop.clone().drop_guard();
                        tasks.spawn(format!("mirror of {}", stored.namespace), OnFailure::Log, async move {
                            stop.run_until_cancelled(this.run(record)).await;
                        });
                        (stored.clone(), guard)
                    });
                running.insert(stored.namespace.clone(), task);
            }
            drop(previous);
            changed.notified().await;
        }
    }

    async fn run(&self, stored: Arc<Record>) {
        let (namespace, limiter) = (stored.namespace.clone(), LogLimiter::default());
        let report = |error: anyhow::Error| {
            if let Some(suppressed) = limiter.admit(self.shared.core.clock().mono()) {
                tracing::warn!(%namespace, error = format!("{error:#}"), suppressed, "a mirror cannot copy; retrying");
            }
        };
        let copy = async {
            // The key file is read again when it changes.
            while let Err(missing) = self.shared.core.catalog().secrets().open(&stored.settings) {
                report(missing.into());
                sleep(ROUND_PAUSE).await;
            }
            match self.link(&stored) {
                Ok(link) => {
                    _ = join(self.copy_records(&link, &report), self.copy_the_rest(&link, &report)).await
                }
                Err(error) => {
                    tracing::error!(%namespace, error = format!("{error:#}"), "cannot start a mirror")
                }
            }
        };
        let forget_when_void = async {
            loop {
                if !self.is_current(&*stored) {
                    let _deleted_unless_unavailable = self.read(&namespace).await;
                }
                sleep(ROUND_PAUSE).await;
            }
        };
        join(copy, forget_when_void).await;
    }

    fn link(&self, record: &Record) -> Result<Link> {
        let settings = self.shared.core.catalog().secrets().open(&record.settings)?;
        Link::new(self.shared.clone(), self.ports.clone(), Arc::new(record.with_settings(settings)))
    }

    fn is_current<S>(&self, stored: &Stored<S>) -> bool {
        let catalog = self.shared.core.catalog();
        catalog.policies(&stored.namespace).is_some()
            && catalog.incarnations().of(&stored.namespace) == stored.incarnation
    }

    /// For each name, whether this broker owns it.
    async fn owns(&self, link: &Link, names: &[TopicName]) -> Vec<bool> {
        let (leaders, is_current) = (
            self.shared.catalog.topology.leaders(link.namespace(), names).await,
            self.is_current(&*link.stored),
        );
        leaders
            .iter()
            .map(|it| {
                is_current && it.as_ref().is_some_and(|it| *it.broker == *self.ports.nodes.own().broker)
            })
            .collect()
    }

    async fn owned_partitions(&self, link: &Link) -> Vec<(Arc<TopicInfo>, i32)> {
        let topics = local_topics(&self.shared, link.namespace()).await.unwrap_or_default();
        let active = || topics.iter().filter(|(_, mirror)| mirror.is_active()).map(|(info, _)| info);
        let names: Vec<_> = active().flat_map(|it| it.partition_names()).cloned().collect();
        let owned = self.owns(link, &names).await;
        let partitions =
            active().flat_map(|info| (0..info.partitions as i32).map(|index| (info.clone(), index)));
        partitions.zip(owned).filter_map(|(partition, is_owned)| is_owned.then_some(partition)).collect()
    }

    async fn copy_records(&self, link: &Link, report: &(dyn Fn(anyhow::Error) + Sync)) {
        let keys = |all: &[(Arc<TopicInfo>, i32)]| {
            all.iter().map(|(topic, index)| (topic.id, *index)).collect::<Vec<_>>()
        };
        loop {
            let (owned, has_failed) = (self.owned_partitions(link).await, AtomicBool::new(false));
            let report = |error| {
                has_failed.store(true, Relaxed);
                report(error);
            };
            let copier = Copier { link, stop: CancellationToken::new(), report: &report };
            let watch = async {
                sleep(OWNERSHIP_INTERVAL).await;
                while !has_failed.load(Relaxed) && keys(&self.owned_partitions(link).await) == keys(&owned) {
                    sleep(OWNERSHIP_INTERVAL).await;
                }
                copier.stop.cancel();
            };
            let copy = async {
                if !owned.is_empty() {
                    copier.run(&owned).await.unwrap_or_else(report);
                }
            };
            tokio::join!(copy, watch);
        }
    }

    async fn copy_the_rest(&self, link: &Link, report: &(dyn Fn(anyhow::Error) + Sync)) {
        let placement = [TopicName::new(Domain::Persistent, link.namespace().clone(), "__mirror")
            .expect("a valid topic name")];
        let rounds = async |seen: &mut offsets::Seen| -> Result<()> {
            let (mut source, registry) = (Source::connect(link).await?, Registry::of(link)?);
            for round in 0.. {
                if round % SLOW_ROUNDS == 0 {
                    if let Some(registry) = &registry {
                        registry.copy(link, &|_| true).await.unwrap_or_else(report);
                    }
                    topics::copy(link, &mut source, None).await?.unwrap_or_else(report);
                }
                offsets::copy(link, &mut source, seen, &|_| false).await?.unwrap_or_else(report);
                sleep(ROUND_PAUSE).await;
                if !self.owns(link, &placement).await[0] {
                    break;
                }
            }
            Ok(())
        };
        let mut seen = None;
        loop {
            if self.owns(link, &placement).await[0] {
                rounds(&mut seen).await.unwrap_or_else(report);
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn load(&self, namespace: &NamespaceName) -> Result<Link, MirrorError> {
        self.link(&self.read(namespace).await?).map_err(refused)
    }

    /// Reads a mirror from the store. One that has outlived its namespace is deleted.
    async fn read(&self, namespace: &NamespaceName) -> Result<Record, MirrorError> {
        let (store, key) = (&self.membership.metadata, self.membership.keys.mirror(Some(namespace)));
        let record = store.get(&key).await.map_err(unavailable)?.ok_or(MirrorError::NotFound)?;
        let stored: Record = decode(&record.value).map_err(unavailable)?;
        let exists = match self.shared.catalog.topology.refresh_namespace(namespace).await {
            Err(NamespaceError::NamespaceNotFound(_)) => false,
            refreshed => refreshed.map(|()| self.is_current(&stored)).map_err(unavailable)?,
        };
        if !exists {
            let compares = vec![Compare::ModRevision(key.clone(), record.mod_revision)];
            store.txn(Txn { compares, ops: vec![Op::delete(&key)] }).await.map_err(unavailable)?;
            return Err(MirrorError::NotFound);
        }
        Ok(stored)
    }

    /// Does nothing if the mirror has been stopped.
    async fn add_promoted(&self, namespace: &NamespaceName, names: &[String]) -> Result<(), MirrorError> {
        let (store, key) = (&self.membership.metadata, self.membership.keys.mirror(Some(namespace)));
        while let Some(record) = store.get(&key).await.map_err(unavailable)?.filter(|_| !names.is_empty()) {
            let mut stored: Record = decode(&record.value).map_err(unavailable)?;
            stored.promoted.extend(names.iter().cloned());
            let compares = vec![Compare::ModRevision(key.clone(), record.mod_revision)];
            if let TxnOutcome::Committed(_) = store
                .txn(Txn { compares, ops: vec![Op::put(&key, encode(&stored))] })
                .await
                .map_err(unavailable)?
            {
                break;
            }
        }
        Ok(())
    }

    async fn write(&self, op: Op) -> Result<(), MirrorError> {
        self.membership
            .metadata
            .txn(Txn { compares: Vec::new(), ops: vec![op] })
            .await
            .map(drop)
            .map_err(unavailable)
    }
}

fn unavailable(error: impl std::fmt::Display) -> MirrorError {
    MirrorError::Unavailable(format!("{error:#}"))
}

fn refused(error: anyhow::Error) -> MirrorError {
    MirrorError::Refused(format!("{error:#}"))
}

impl MirrorControl for Mirrors {
    fn set<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        settings: Mirror,
        creator: Caller,
    ) -> MirrorCall<'a, ()> {
        Box::pin(async move {
            let incarnation = self.shared.core.catalog().incarnations().of(namespace);
            let promoted = match self.read(namespace).await {
                Err(error @ MirrorError::Unavailable(_)) => return Err(error),
                earlier => earlier.map(|it| it.promoted).unwrap_or_default(),
            };
            let stored =
                Arc::new(Stored { namespace: namespace.clone(), incarnation, creator, settings, promoted });
            let check = async {
                let link = Link::new(self.shared.clone(), self.ports.clone(), stored.clone())?;
                if let Some(registry) = Registry::of(&link)? {
                    registry.subjects().await?;
                }
                Source::connect(&link).await?.topics(Some(Vec::new())).await
            };
            check.await.map_err(refused)?;
            let settings =
                self.shared.core.catalog().secrets().protect(&stored.settings).await.map_err(unavailable)?;
            self.write(Op::put(
                self.membership.keys.mirror(Some(namespace)),
                encode(&stored.with_settings(settings)),
            ))
            .await
        })
    }

    fn status<'a>(&'a self, namespace: &'a NamespaceName) -> MirrorCall<'a, MirrorStatus> {
        Box::pin(async move { lag::status(&self.load(namespace).await?).await.map_err(unavailable) })
    }

    fn promote<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        request: Promotion,
    ) -> MirrorCall<'a, Vec<String>> {
        Box::pin(async move {
            let topics = if request.force {
                let topics =
                    promotion::select(&self.shared, namespace, &request.topics).await.map_err(refused)?;
                promotion::force(&self.shared, &topics).await.map(|()| topics).map_err(unavailable)?
            } else {
                promotion::promote(&self.load(namespace).await?, &request.topics).await.map_err(refused)?
            };
            let names: Vec<_> = topics.iter().map(|it| it.name.to_string()).collect();
            self.add_promoted(namespace, &names).await.map(|()| names)
        })
    }

    fn delete<'a>(&'a self, namespace: &'a NamespaceName) -> MirrorCall<'a, ()> {
        Box::pin(async move {
            let key = self.membership.keys.mirror(Some(namespace));
            self.membership.metadata.get(&key).await.map_err(unavailable)?.ok_or(MirrorError::NotFound)?;
            self.write(Op::delete(&key)).await
        })
    }
}
