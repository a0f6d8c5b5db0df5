//! Measures what each tenant uses, and exchanges the figures with the other brokers.
//!
//! In a cluster, each broker keeps one leased record per tenant, with its traffic, its connections and the
//! sizes of the bundles that it tracks. It rewrites only the records that have changed, and watches those of
//! other brokers, so a quiet tenant causes no work.

use geminga_api::quotas::{Activity, StorageActivity, TenantUsage};
use geminga_broker_catalog::{Changes, Namespaces, RecordCache, Scope, TableRecords, decode, encode};
use geminga_broker_cluster::ownership::orphans;
use geminga_broker_storage::managed_ledger::record;
use geminga_broker_topic::TopicHandle;
use geminga_broker_topic::loading::Topics;
use geminga_broker_topic::quota::storage::Size;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{MetaError, Op, Record, TXN_OPS_MAX, Txn};
use geminga_common::names::{Bundle, TenantName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time between two exchanges of figures.
const INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two reactions to changes in the metadata.
const PAUSE: Duration = Duration::from_millis(50);

/// One broker's figures for one tenant, as they are stored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    activity: Activity,
    #[serde(skip_serializing_if = "StorageActivity::is_empty")]
    storage: StorageActivity,
    /// The ownership epoch and the size of each bundle, by its name.
    bundles: BTreeMap<String, (u64, Size)>,
}

/// The reports that this broker has stored.
#[derive(Default)]
struct StoredReports {
    /// The generation of the lease that they were written under.
    generation: u64,
    /// A report is empty if it is unknown what is stored.
    reports: HashMap<TenantName, Box<[u8]>>,
}

type RemoteReports = Vec<(String, Arc<[u8]>)>;

/// Keeps the usage of all tenants up to date.
pub(crate) struct UsageTracker {
    topics: Arc<Topics>,
    in_cluster: bool,
    /// The tenants whose namespaces, bundles or reports have changed.
    changed: Arc<Changes<TenantName>>,
    /// The encoded reports of other brokers, with their ids.
    elsewhere: Arc<parking_lot::Mutex<HashMap<TenantName, RemoteReports>>>,
    stored: Mutex<StoredReports>,
}

impl UsageTracker {
    pub(crate) async fn start(topics: Arc<Topics>, in_cluster: bool) -> Result<Arc<Self>, MetaError> {
        let this = Arc::new(Self {
            topics,
            in_cluster,
            changed: Default::default(),
            elsewhere: Default::default(),
            stored: Default::default(),
        });
        this.topics.bundles.assignment.forward(&this.changed, |it| Some(it.namespace.tenant().clone()));
        this.namespaces().changed_scopes().forward(&this.changed, |scope| match scope {
            Scope::Tenant(tenant) => Some(tenant.clone()),
            Scope::Namespace(namespace) => Some(namespace.tenant().clone()),
            Scope::Cluster | Scope::Topic(_) => None,
        });
        TableRecords(this.namespaces())
            .changes()
            .forward(&this.changed, |topic| Some(topic.tenant().clone()));
        let context = Arc::downgrade(&this.topics.context);
        let declared =
            move |tenant: &TenantName| context.upgrade().map_or(0, |it| it.quotas.storage.declared(tenant));
        this.namespaces().metadata_quota().count_declarations(declared);
        if in_cluster {
            this.watch_reports().await?;
        }
        Ok(this)
    }

    async fn watch_reports(&self) -> Result<(), MetaError> {
        let storage = &self.topics.storage;
        let own_id = self.broker_id().to_owned();
        let keys = storage.keys.clone();
        let changed = self.changed.clone();
        let elsewhere = self.elsewhere.clone();
        let cache = RecordCache::<Arc<[u8]>>::with_decoder(keys.usage_prefix(), |value| Ok(value.into()));
        cache.observe(move |key, _, new| {
            let Some((broker, tenant)) = keys.usage_of_key(key).filter(|it| it.0 != own_id) else { return };
            let mut elsewhere = elsewhere.lock();
            let mut reports = elsewhere.remove(&tenant).unwrap_or_default();
            reports.retain(|(id, _)| *id != broker);
            reports.extend(new.map(|new| (broker, new.clone())));
            if !reports.is_empty() {
                elsewhere.insert(tenant.clone(), reports);
            }
            changed.extend([tenant]);
        });
        cache.start(&storage.metadata, &storage.tasks, || ()).await
    }

    fn namespaces(&self) -> &Namespaces {
        &self.topics.bundles.namespaces
    }

    fn broker_id(&self) -> &str {
        &self.topics.bundles.ownership.member().id
    }

    /// Follows changes, and reports the figures of active tenants periodically. It never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let report = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                match self.exchange().await {
                    Ok(()) => self.topics.context.quotas.storage.recent.next_round(),
                    Err(error) => tracing::debug!(%error, "cannot update the usage of tenants"),
                }
            }
        };
        futures::future::join(self.follow(), report).await;
    }

    /// Applies the reports of other brokers and changes of bundles as they arrive. It never returns.
    pub(crate) async fn follow(&self) {
        loop {
            self.changed.wait().await;
            let pause = if self.apply_changes().await.is_ok() { PAUSE } else { INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    async fn apply_changes(&self) -> Result<(), MetaError> {
        let mut changed = self.changed.take();
        while let Some(tenant) = changed.pop_first() {
            if let Err(error) = self.refresh(&tenant).await {
                self.changed.extend(changed.into_iter().chain([tenant]));
                return Err(error);
            }
            self.topics.context.quotas.storage.recent.insert(&tenant);
        }
        Ok(())
    }

    /// Applies the figures of other brokers and stores those of this one.
    pub(crate) async fn exchange(&self) -> Result<(), MetaError> {
        self.apply_changes().await?;
        let tenants = self.topics.context.quotas.storage.recent.list();
        for tenant in &tenants {
            self.refresh(tenant).await?;
            self.wake_near_quota(tenant);
        }
        if self.in_cluster { self.report(tenants).await } else { Ok(()) }
    }

    /// Lets the idle topics of a tenant near its storage quota close their ledgers and their producers.
    fn wake_near_quota(&self, tenant: &TenantName) {
        let max = self.namespaces().quotas().of_tenant(tenant).max_storage_bytes;
        if max.is_some_and(|max| self.topics.context.quotas.storage.stored(tenant) >= max.get() / 2) {
            for namespace in self.namespaces().namespaces_of(tenant) {
                self.topics.loaded_of(&namespace).iter().for_each(TopicHandle::policies_changed);
            }
        }
    }

    /// A tenant's usage in the whole cluster. The figures of other brokers are a few seconds old.
    pub(crate) async fn in_cluster(&self, tenant: &TenantName) -> Result<TenantUsage, MetaError> {
        let elsewhere = self.refresh(tenant).await?;
        let mut usage = self.usage(tenant);
        usage.activity.add(elsewhere.0);
        usage.storage.add(elsewhere.1);
        Ok(usage)
    }

    /// Each tenant's traffic and connections on this broker, with its storage and topics in the whole
    /// cluster. It reads no metadata.
    pub(crate) fn on_broker(&self) -> BTreeMap<TenantName, TenantUsage> {
        self.namespaces().tenants().into_iter().map(|tenant| (tenant.clone(), self.usage(&tenant))).collect()
    }

    fn usage(&self, tenant: &TenantName) -> TenantUsage {
        let quotas = &self.topics.context.quotas;
        let namespaces = self.namespaces();
        let size = quotas.storage.total(tenant);
        let own_namespaces = namespaces.namespaces_of(tenant);
        let partitioned = own_namespaces.iter().flat_map(|name| namespaces.partitioned_topics(name));
        TenantUsage {
            activity: quotas.activity(tenant),
            storage: self.storage_activity(tenant),
            storage_size: size.stored,
            offloaded_storage_size: size.offloaded,
            topics: size.topics + partitioned.map(|(_, count)| u64::from(count)).sum::<u64>(),
        }
    }

    fn storage_activity(&self, tenant: &TenantName) -> StorageActivity {
        let context = &self.topics.context;
        let [bookkeeper_bytes_in, object_bytes_in] = context.quotas.bytes_by_class(tenant);
        // The objects of a deleted tenant are still being removed.
        let tier = context.tier.as_ref().filter(|_| self.namespaces().tenant(tenant).is_some());
        let used = tier.map(|tier| tier.meters.usage_of(tenant.as_str())).unwrap_or_default();
        StorageActivity {
            bookkeeper_bytes_in,
            object_bytes_in,
            object_log_puts: (used.log_puts_millionths + 500_000) / 1_000_000,
            offload_requests: used.requests.iter().sum(),
            offload_bytes: used.sent + used.received,
        }
    }

    /// Brings the sizes of a tenant's bundles up to date. Returns its activity on the other brokers.
    async fn refresh(&self, tenant: &TenantName) -> Result<(Activity, StorageActivity), MetaError> {
        let storage = &self.topics.storage;
        let table = &self.topics.context.quotas.storage;
        let elsewhere = self.apply_known(tenant);
        for (bundle, epoch) in table.unscanned(tenant) {
            let size = |record: &Record| self.size_of(record);
            let topics = orphans::topics_of(&*storage.metadata, &storage.keys, &bundle, size).await?;
            table.scanned(&bundle, epoch, topics);
        }
        tokio::task::consume_budget().await;
        Ok(elsewhere)
    }

    /// The size of a topic's closed ledgers. A ledger that is open under a dead owner counts once it is
    /// recovered, which loads the topic.
    fn size_of(&self, stored: &Record) -> Option<(TopicName, Size)> {
        let name = self.topics.storage.keys.topic_of_key(&stored.key)?;
        let (state, _) = record::decode(&stored.value).ok()?;
        let size = Size::of_topic(&name, state.stored_bytes(), state.offloaded_bytes());
        Some((name, size))
    }

    /// Applies the assignment of a tenant's bundles and the reports of other brokers, and returns their activity.
    fn apply_known(&self, tenant: &TenantName) -> (Activity, StorageActivity) {
        // The lock also keeps a concurrent call from applying older figures after newer ones.
        let reports = self.elsewhere.lock();
        let quotas = &self.topics.context.quotas;
        let bundles = &self.topics.bundles;
        let namespaces = self.namespaces().namespaces_of(tenant);
        let boundaries = self.namespaces().boundaries();
        let existing: HashSet<Bundle> = namespaces.iter().flat_map(|it| boundaries.list(it)).collect();
        let assigned = existing.iter().filter_map(|it| bundles.assignment.get(it));
        quotas.storage.assign(tenant, &assigned.map(|it| (it.bundle, it.epoch)).collect());
        let mut elsewhere = Activity::default();
        let mut storage = StorageActivity::default();
        for report in reports.get(tenant).into_iter().flatten().filter_map(|it| decode::<Report>(&it.1).ok())
        {
            elsewhere.add(report.activity);
            storage.add(report.storage);
            for (bundle, (epoch, size)) in report.bundles {
                if let Some(bundle) = Bundle::parse(&bundle).ok().and_then(|it| existing.get(&it)) {
                    quotas.storage.reported(bundle, OwnerEpoch(epoch), size);
                }
            }
        }
        quotas.storage.set_tables(tenant, TableRecords(self.namespaces()).bytes_of(tenant));
        quotas.storage.retain(tenant, |bundle| existing.contains(bundle) || boundaries.contains(bundle));
        quotas.set_elsewhere(tenant, elsewhere.connections);
        (elsewhere, storage)
    }

    /// `None` if there is nothing to report.
    fn current_report(&self, tenant: &TenantName) -> Option<Box<[u8]>> {
        let quotas = &self.topics.context.quotas;
        let bundles = quotas.storage.own_bundles(tenant).into_iter();
        let bundles = bundles.map(|(bundle, epoch, size)| (bundle.to_string(), (epoch.0, size))).collect();
        let report =
            Report { activity: quotas.activity(tenant), storage: self.storage_activity(tenant), bundles };
        (report != Report::default()).then(|| encode(&report)[..].into())
    }

    /// Stores the reports that have changed, and deletes those that have become empty.
    async fn report(&self, mut tenants: BTreeSet<TenantName>) -> Result<(), MetaError> {
        let storage = &self.topics.storage;
        let recent = &self.topics.context.quotas.storage.recent;
        let Some((lease, generation)) = storage.lease.held() else {
            tenants.iter().for_each(|tenant| recent.insert(tenant));
            return Ok(());
        };
        let mut stored = self.stored.lock().await;
        if stored.generation != generation {
            stored.reports.values_mut().for_each(|report| *report = Box::default());
            tenants.extend(stored.reports.keys().cloned());
        }
        let mut changed: Vec<_> =
            tenants.into_iter().map(|tenant| (self.current_report(&tenant), tenant)).collect();
        changed.retain(|(report, tenant)| stored.reports.get(tenant) != report.as_ref());
        for batch in changed.chunks(TXN_OPS_MAX) {
            let mut ops = Vec::new();
            for (report, tenant) in batch {
                stored.reports.insert(tenant.clone(), Box::default());
                let key = storage.keys.usage(self.broker_id(), tenant);
                ops.push(match report {
                    Some(report) => Op::Put { key, value: report.clone().into(), lease: Some(lease) },
                    None => Op::delete(key),
                });
            }
            storage.metadata.txn(Txn { compares: Vec::new(), ops }).await?;
            for (report, tenant) in batch {
                match report {
                    Some(report) => stored.reports.insert(tenant.clone(), report.clone()),
                    None => stored.reports.remove(tenant),
                };
            }
        }
        stored.generation = generation;
        Ok(())
    }
}
