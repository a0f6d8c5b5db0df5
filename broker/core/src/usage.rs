//! Measures what each tenant uses, and exchanges the figures with the other brokers.
//!
//! In a cluster, each broker keeps one leased record per tenant, with its traffic, its connections and the
//! sizes of the bundles that it tracks. It rewrites only the records that have changed, so an idle cluster
//! writes nothing.

pub use crate::quota::activity::Activity;
use crate::quota::storage::Size;
use crate::topics::Topics;
use geminga_broker_catalog::{Namespaces, decode, encode};
use geminga_broker_cluster::ownership::orphans;
use geminga_broker_storage::managed_ledger::record;
use geminga_common::ids::OwnerEpoch;
use geminga_common::metadata::{MetaError, Op, Record, TXN_OPS_MAX, Txn, list_all};
use geminga_common::names::{Bundle, TenantName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time between two exchanges of figures.
const INTERVAL: Duration = Duration::from_secs(5);
/// In a cluster, the assignment of bundles to brokers is read once in this many intervals. It only matters
/// for bundles in which no topic is loaded.
const ASSIGNMENT_INTERVALS: u32 = 12;

/// What a tenant uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantUsage {
    /// Traffic and connections.
    #[serde(flatten)]
    pub activity: Activity,
    /// Bytes on bookies or in the object store, without replicas.
    pub storage_size: u64,
    /// The part of `storageSize` that is in the object store.
    pub offloaded_storage_size: u64,
    /// Topics, with each partition counted as one.
    pub topics: u64,
}

/// One broker's figures for one tenant, as they are stored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Report {
    activity: Activity,
    /// The ownership epoch and the size of each bundle, by its name.
    bundles: BTreeMap<String, (u64, Size)>,
}

/// The reports that this broker has stored.
#[derive(Default)]
struct StoredReports {
    /// The generation of the lease that they were written under.
    generation: u64,
    reports: BTreeMap<TenantName, Report>,
}

/// Keeps the usage of all tenants up to date.
pub(crate) struct UsageTracker {
    topics: Arc<Topics>,
    in_cluster: bool,
    /// Held while bundles are scanned, so that concurrent requests do not repeat the work.
    refreshing: Mutex<()>,
    stored: Mutex<StoredReports>,
}

impl UsageTracker {
    pub(crate) fn new(topics: Arc<Topics>, in_cluster: bool) -> Arc<Self> {
        Arc::new(Self { topics, in_cluster, refreshing: Mutex::default(), stored: Mutex::default() })
    }

    fn namespaces(&self) -> &Namespaces {
        &self.topics.bundles.namespaces
    }

    fn broker_id(&self) -> &str {
        &self.topics.bundles.ownership.member().id
    }

    /// Refreshes and reports the figures periodically. It never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut until_assignment, mut owned) = (0, BTreeSet::new());
        loop {
            // A split or a hand-over brings topics that no client may load.
            let owned_now: BTreeSet<Bundle> = self.topics.bundles.ownership.bundles().into_iter().collect();
            if owned_now != owned {
                (until_assignment, owned) = (0, owned_now);
            }
            match self.exchange(until_assignment == 0).await {
                Ok(()) if until_assignment == 0 => until_assignment = ASSIGNMENT_INTERVALS,
                Ok(()) => until_assignment -= u32::from(self.in_cluster),
                Err(error) => tracing::debug!(%error, "cannot update the usage of tenants"),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Reads the figures of other brokers and stores those of this one.
    pub(crate) async fn exchange(&self, read_assignment: bool) -> Result<(), MetaError> {
        self.refresh(read_assignment).await?;
        if self.in_cluster { self.report().await } else { Ok(()) }
    }

    /// A tenant's usage in the whole cluster. The figures of other brokers are a few seconds old.
    pub(crate) async fn in_cluster(&self, tenant: &TenantName) -> Result<TenantUsage, MetaError> {
        let elsewhere = self.refresh(true).await?;
        let mut usage = self.on_broker().remove(tenant).unwrap_or_default();
        usage.activity.add(elsewhere.get(tenant).copied().unwrap_or_default());
        Ok(usage)
    }

    /// Each tenant's traffic and connections on this broker, with its storage and topics in the whole
    /// cluster. It reads no metadata.
    pub(crate) fn on_broker(&self) -> BTreeMap<TenantName, TenantUsage> {
        let (quotas, namespaces) = (&self.topics.context.quotas, self.namespaces());
        let (activity, sizes) = (quotas.activity(), quotas.storage.totals());
        let usage = |tenant: TenantName| {
            let size = sizes.get(&tenant).copied().unwrap_or_default();
            let own_namespaces = namespaces.namespaces_of(&tenant);
            let partitioned = own_namespaces.iter().flat_map(|name| namespaces.partitioned_topics(name));
            let usage = TenantUsage {
                activity: activity.get(&tenant).copied().unwrap_or_default(),
                storage_size: size.stored,
                offloaded_storage_size: size.offloaded,
                topics: size.topics + partitioned.map(|(_, count)| u64::from(count)).sum::<u64>(),
            };
            (tenant, usage)
        };
        namespaces.tenants().into_iter().map(usage).collect()
    }

    /// Whether a bundle belongs to a namespace as it is now. The epoch counters of a deleted namespace stay
    /// in the metadata store, and may overlap the bundles of a new namespace with the same name.
    fn exists(&self, bundle: &Bundle) -> bool {
        let bounds = self.namespaces().policies(&bundle.namespace).and_then(|p| p.bundles.bounds());
        let range = [bundle.range.lower(), bundle.range.upper()];
        bounds.is_some_and(|bounds| bounds.windows(2).any(|pair| pair == range))
    }

    /// Brings the sizes of all bundles up to date. Returns each tenant's activity on the other brokers.
    async fn refresh(&self, read_assignment: bool) -> Result<BTreeMap<TenantName, Activity>, MetaError> {
        let _refreshing = self.refreshing.lock().await;
        let (storage, table) = (&self.topics.storage, &self.topics.context.quotas.storage);
        let elsewhere = if self.in_cluster { self.read_reports().await? } else { BTreeMap::new() };
        if read_assignment {
            let assigned =
                orphans::assigned_bundles(&*storage.metadata, &storage.keys, self.broker_id()).await?;
            table.assign(&assigned.into_iter().map(|assigned| (assigned.bundle, assigned.epoch)).collect());
        }
        table.retain(|bundle| self.exists(bundle));
        for (bundle, epoch) in table.unscanned() {
            let size = |record: &Record| self.size_of(record);
            let topics = orphans::topics_of(&*storage.metadata, &storage.keys, &bundle, size).await?;
            table.scanned(&bundle, epoch, topics);
        }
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

    async fn read_reports(&self) -> Result<BTreeMap<TenantName, Activity>, MetaError> {
        let (storage, quotas) = (&self.topics.storage, &self.topics.context.quotas);
        let mut elsewhere = BTreeMap::<TenantName, Activity>::new();
        for stored in list_all(&*storage.metadata, &storage.keys.usage_prefix()).await? {
            let Some((broker, tenant)) = storage.keys.usage_of_key(&stored.key) else { continue };
            let report = decode::<Report>(&stored.value).ok().filter(|_| broker != self.broker_id());
            let Some(report) = report else { continue };
            elsewhere.entry(tenant).or_default().add(report.activity);
            for (bundle, (epoch, size)) in report.bundles {
                if let Ok(bundle) = Bundle::parse(&bundle) {
                    quotas.storage.reported(&bundle, OwnerEpoch(epoch), size);
                }
            }
        }
        quotas.set_elsewhere(&elsewhere);
        Ok(elsewhere)
    }

    fn current_reports(&self) -> BTreeMap<TenantName, Report> {
        let quotas = &self.topics.context.quotas;
        let mut reports = BTreeMap::<TenantName, Report>::new();
        for (tenant, activity) in quotas.activity().into_iter().filter(|(_, a)| *a != Activity::default()) {
            reports.entry(tenant).or_default().activity = activity;
        }
        for (bundle, epoch, size) in quotas.storage.own_bundles() {
            let report = reports.entry(bundle.namespace.tenant().clone()).or_default();
            report.bundles.insert(bundle.to_string(), (epoch.0, size));
        }
        reports
    }

    /// Stores the reports that have changed, and deletes those that have become empty.
    async fn report(&self) -> Result<(), MetaError> {
        let storage = &self.topics.storage;
        let Some((lease, generation)) = storage.lease.held() else { return Ok(()) };
        let mut stored = self.stored.lock().await;
        let (current, key) = (self.current_reports(), |tenant| storage.keys.usage(self.broker_id(), tenant));
        let is_stored =
            |tenant, report| stored.generation == generation && stored.reports.get(tenant) == report;
        let changed = current.iter().filter(|(tenant, report)| !is_stored(*tenant, Some(*report)));
        let puts =
            changed.map(|(tenant, r)| Op::Put { key: key(tenant), value: encode(r), lease: Some(lease) });
        let removed = stored.reports.keys().filter(|tenant| !current.contains_key(*tenant));
        let ops: Vec<Op> = puts.chain(removed.map(|tenant| Op::delete(key(tenant)))).collect();
        // If a write fails, it is unknown what is stored, so the next call writes everything.
        stored.generation = 0;
        for ops in ops.chunks(TXN_OPS_MAX) {
            storage.metadata.txn(Txn { compares: Vec::new(), ops: ops.to_vec() }).await?;
        }
        *stored = StoredReports { generation, reports: current };
        Ok(())
    }
}
