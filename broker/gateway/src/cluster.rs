//! The cluster as this broker sees it: brokers, bookies, placement and repair.

use geminga_bookie_client::placement::PlacementStats;
use geminga_bookie_client::record::{Fragment, LedgerRecord};
use geminga_bookie_client::registry::record::{BookieRecord, NodeState};
use geminga_bookie_client::registry::settings::ScrubReport;
use geminga_bookie_client::rpc::{BookieRef, ControlError};
use geminga_broker_catalog::NamespaceError;
use geminga_broker_cluster::bookies::BookieAdmin;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::{Addresses, TlsUrls};
use geminga_broker_rules::TopicError;
use geminga_broker_storage::repair;
use geminga_broker_topic::loading::Deps;
use geminga_broker_topic::loading::storage::Storage;
use geminga_common::error::{Code, Coded as _};
use geminga_common::ids::LedgerId;
use geminga_common::metadata::{MetaError, Record, list_all};
use std::sync::Arc;
use std::time::Duration;

/// How often, and at which interval, the leader key is read while there is no leader.
const ELECTION_CHECKS: u32 = 20;
const ELECTION_PAUSE: Duration = Duration::from_millis(100);

/// Reports the cluster's brokers and bookies, and the state of ledger placement and repair.
pub struct Cluster {
    storage: Arc<Storage>,
    addresses: Addresses,
    member: Member,
    boot: u64,
    /// The bookie names to report if no bookie is registered, as in a standalone server.
    default_bookies: Vec<String>,
    /// Access to the bookies; `None` with a single bookie.
    pub repair: Option<repair::BookieAccess>,
    repair_status: Arc<repair::Status>,
    bookie_admin: Option<BookieAdmin>,
}

impl Cluster {
    pub(crate) fn new(storage: Arc<Storage>, deps: &Deps) -> Self {
        Self {
            bookie_admin: deps.repair.as_ref().map(|_| BookieAdmin {
                metadata: storage.metadata.clone(),
                keys: storage.keys.clone(),
                clock: storage.clock.clone(),
                default_quorum: deps.ledgers.default_quorum(),
            }),
            storage,
            member: deps.addresses.member(),
            addresses: deps.addresses.clone(),
            boot: deps.boot,
            default_bookies: deps.bookies.clone(),
            repair: deps.repair.clone(),
            repair_status: Arc::default(),
        }
    }

    /// Joins the election of the broker that repairs ledgers.
    pub fn start_repair(&self) {
        let Some(bookies) = self.repair.clone() else { return };
        let deps = repair::Deps {
            bookies,
            clock: self.storage.clock.clone(),
            metadata: self.storage.gated.clone(),
            keys: self.storage.keys.clone(),
            session: self.storage.lease.clone(),
            member: self.member.id.clone(),
            process: self.boot,
            status: self.repair_status.clone(),
        };
        repair::Controller::start(deps, &self.storage.tasks);
    }

    /// This broker's addresses.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// This broker's id and URLs.
    #[must_use]
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// The TLS URLs of a broker. `None` if it has none, or if this broker has none: clients that reach this
    /// broker do not use TLS then.
    pub async fn tls_urls(&self, member: &Member) -> Result<Option<TlsUrls>, TopicError> {
        if self.addresses.tls.is_none() || *member == self.member {
            return Ok(self.addresses.tls.clone());
        }
        let key = self.storage.keys.broker_tls_urls(&member.id);
        let record = self.storage.metadata.get(&key).await.map_err(|error| TopicError::metadata(&error))?;
        let unreadable = |error| TopicError::Metadata(Code::RECORD_UNREADABLE, format!("{key}: {error}"));
        record.map(|record| serde_json::from_slice(&record.value).map_err(unreadable)).transpose()
    }

    /// The leader, which runs repair and balancing; `None` if an election does not end soon.
    /// A standalone server leads itself.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub async fn leader(&self) -> Result<Option<Member>, NamespaceError> {
        if self.repair.is_none() {
            return Ok(Some(self.member.clone()));
        }
        for _ in 0..ELECTION_CHECKS {
            let id = repair::leader_name(&*self.storage.metadata, &self.storage.keys).await?;
            let leader =
                self.live_members().await?.into_iter().find(|member| Some(&member.id) == id.as_ref());
            if leader.is_some() {
                return Ok(leader);
            }
            tokio::time::sleep(ELECTION_PAUSE).await;
        }
        Ok(None)
    }

    /// The live brokers, always including this one.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub async fn live_members(&self) -> Result<Vec<Member>, NamespaceError> {
        let live = list_all(&*self.storage.metadata, &self.storage.keys.live_brokers_prefix()).await?;
        let mut members: Vec<Member> =
            live.iter().filter_map(|record| Member::decode(&record.value).ok()).collect();
        if !members.contains(&self.member) {
            members.push(self.member.clone());
        }
        Ok(members)
    }

    /// The names of the registered bookies that have not been removed.
    pub async fn bookies(&self) -> Result<Vec<String>, MetaError> {
        let keys = &self.storage.keys;
        let records = list_all(&*self.storage.metadata, &keys.bookies_prefix()).await?;
        let is_removed =
            |stored: &Record| BookieRecord::decode(&stored.value).is_ok_and(|it| it.state == NodeState::Gone);
        let ids = records.iter().filter(|it| !is_removed(it)).filter_map(|it| keys.bookie_of_key(&it.key));
        Ok(if records.is_empty() {
            self.default_bookies.clone()
        } else {
            ids.map(|id| id.to_string()).collect()
        })
    }

    /// What each bookie's scrubber has verified.
    pub async fn scrub_reports(&self) -> Result<std::collections::BTreeMap<String, ScrubReport>, MetaError> {
        ScrubReport::list(&*self.storage.metadata, &self.storage.keys).await
    }

    /// The fragments of a ledger that is open, or that its topic has not yet recorded as closed.
    pub(crate) async fn fragments_of(&self, ledger: LedgerId) -> Result<Vec<Fragment>, TopicError> {
        let stored = self.storage.metadata.get(&self.storage.keys.ledger(ledger)).await;
        let failed = |error: MetaError| TopicError::Metadata(error.code(), error.to_string());
        let stored = stored.map_err(failed)?;
        let in_log = self.storage.keys.wal_ledger(ledger);
        if stored.is_none() && self.storage.metadata.get(&in_log).await.map_err(failed)?.is_some() {
            return Ok(Vec::new());
        }
        // The topic has closed the ledger since it was asked.
        let record = LedgerRecord::decode(&stored.ok_or(TopicError::NotReady)?.value);
        Ok(record
            .map_err(|error| TopicError::Metadata(Code::RECORD_UNREADABLE, error.to_string()))?
            .fragments)
    }

    /// What this broker has done with write-ahead logs on object storage; `None` if it has used none.
    #[must_use]
    pub fn wal_stats(&self) -> Option<geminga_broker_wal::Stats> {
        self.storage.ledgers.stats()
    }

    /// Drains, racks and affinity groups; `None` on a standalone server.
    #[must_use]
    pub fn bookie_admin(&self) -> Option<&BookieAdmin> {
        self.bookie_admin.as_ref()
    }

    /// Stats on the choice of bookies for ledgers; `None` with a single bookie.
    #[must_use]
    pub fn placement(&self) -> Option<PlacementStats> {
        let placement = &self.repair.as_ref()?.placement;
        Some(PlacementStats { degraded: placement.degraded(), slow_verdicts: placement.slow_verdicts() })
    }

    /// Repair stats of this broker; `None` with a single bookie.
    #[must_use]
    pub fn repairs(&self) -> Option<repair::RepairStats> {
        self.repair.as_ref().map(|_| self.repair_status.stats())
    }

    /// The bookies that hold a lease, but do not answer this broker within `limit`.
    pub async fn silent_bookies(&self, limit: Duration) -> Vec<String> {
        let Some(access) = &self.repair else { return Vec::new() };
        let view = access.registry.view();
        let mut probes = Vec::new();
        for (id, known) in &view.bookies {
            let Some(record) = known.live.as_ref().and(known.record.as_ref()) else { continue };
            let bookie = BookieRef { id: id.clone(), incarnation: record.incarnation };
            // Any ledger id works: a bookie answers once its journal holds all earlier writes.
            probes.push(async move {
                let answer = tokio::time::timeout(limit, access.rpc.stat(&bookie, LedgerId(0))).await;
                (!matches!(answer, Ok(Ok(_) | Err(ControlError::Tombstoned)))).then(|| bookie.id.to_string())
            });
        }
        futures::future::join_all(probes).await.into_iter().flatten().collect()
    }

    /// Repair stats from a fresh audit of the bookies and the metadata store; `None` with a single bookie.
    pub async fn audit_repairs(&self) -> Option<repair::RepairStats> {
        let rpc = &*self.repair.as_ref()?.rpc;
        let audit = repair::ReplicaAudit { rpc, metadata: &*self.storage.metadata, keys: &self.storage.keys };
        Some(audit.run(&self.repair_status).await)
    }
}
