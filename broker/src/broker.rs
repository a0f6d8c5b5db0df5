//! The broker: what all its rooms share, and the order in which it starts and stops.
//!
//! Shutdown has phases: take no new connections, unload every topic (acks written, ledgers closed), end the connections.
//!
//! - [`cursor_logs`]: those of its bundles
//! - [`deps`]: what it is made of
//! - [`loading`]: topics it has open, each opened once
//! - [`rules`]: what policies say of a topic
//! - [`sizes`]: how large a message its bookies take

mod cursor_logs;
mod deps;
mod loading;
mod rules;
mod sizes;

pub use deps::{Addresses, Deps, Full, Narrowest};

use crate::bookies::Sweeps;
use crate::config::Config;
use crate::cursor::CursorLog;
use crate::managed_ledger::{self as ml, CacheBudget};
use crate::namespace::ownership::{self, GatedStore, Ownership};
use crate::namespace::{NamespaceError, Namespaces, ResolveError};
use crate::schema::SchemaRegistry;
use crate::service::Unfinished;
use crate::topic::messages::Message;
use crate::topic::setbacks::Setbacks;
use crate::topic::{TopicError, TopicHandle};
use cursor_logs::CursorLogs;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_bookie_client::placement::Figures as PlacementFigures;
use geminga_common::budget::Budget;
use geminga_common::clock::Clock;
use geminga_common::error::Code;
use geminga_common::lane::Lane;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::session::Session;
use geminga_common::names::TopicName;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use geminga_offload::Tier;
use loading::Slot;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What CONNECTED and `/brokers/version` say: the Pulsar release whose behaviour is offered.
pub(crate) const SERVER_VERSION: &str = "Pulsar Server Geminga-4.2.4";

/// How long ending the session may take.
const LEAVE: Duration = Duration::from_secs(1);

/// A broker.
pub struct Broker {
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) strangers: geminga_common::log_limit::LogLimiter,
    pub(crate) tasks: TaskGroup,
    pub(crate) namespaces: Namespaces,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) publish_budget: Budget,
    pub(crate) unfinished: Arc<Unfinished>,
    /// Cancelled when topics are to unload.
    pub(crate) draining: CancellationToken,
    pub(crate) ownership: Ownership,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    pub(crate) keys: Arc<Keys>,
    /// The store of topics and cursor logs: it changes nothing while the session is in doubt.
    pub(crate) gated: Arc<dyn MetadataStore>,
    metadata_url: String,
    session: Session,
    ledgers: Arc<dyn Ledgers>,
    cache: Arc<CacheBudget>,
    topic_ids: Arc<ml::TopicIds>,
    topics: Mutex<HashMap<TopicName, Slot>>,
    pub(crate) cursor_logs: CursorLogs,
    addresses: Addresses,
    next_id: AtomicU64,
    boot: u64,
    bookie_names: Vec<String>,
    in_cluster: bool,
    repair: Option<crate::repair::Means>,
    repair_status: Arc<crate::repair::Status>,
    pub(crate) sweeps: Sweeps,
    pub(crate) tier: Option<Arc<Tier>>,
    pub(crate) catch_up: Lane,
    /// Topics whose disk is full.
    pub(crate) setbacks: Mutex<Setbacks>,
    full: Full,
    pub(crate) sizes: sizes::Sizes,
    pub(crate) health: crate::health::HealthCheck,
    /// Notified when a topic is unloaded while it waits for a TTL, quota or retention deadline.
    pub(crate) unloaded_with_timer: tokio::sync::Notify,
}

impl Broker {
    /// A broker over what it is given; nothing listens yet.
    ///
    /// # Errors
    /// Metadata that cannot be read or written.
    pub async fn start(config: Config, deps: Deps) -> Result<Arc<Self>, NamespaceError> {
        let defaults = crate::namespace::Defaults::of_cluster(&config.cluster);
        let namespaces = Namespaces::start(deps.metadata.clone(), defaults, &deps.tasks).await?;
        namespaces.bootstrap().await?;
        let keys = Arc::new(Keys::new(&config.cluster));
        let (ownership, lost) = Ownership::start(
            ownership::Deps {
                metadata: deps.metadata.clone(),
                keys: keys.clone(),
                member: deps.addresses.member(),
                process: deps.boot,
                session: deps.session.clone(),
                rng: Rng::from_system(),
            },
            &deps.tasks,
        );
        let broker = Arc::new(Self {
            ownership,
            gated: Arc::new(GatedStore::new(deps.metadata.clone(), deps.session.clone())),
            metadata_url: deps.metadata_url,
            session: deps.session,
            schemas: SchemaRegistry::new(deps.metadata.clone(), &config.cluster),
            keys,
            publish_budget: Budget::new(config.publish_budget.0),
            unfinished: Arc::new(Unfinished::new(config.publish_budget.0)),
            cache: CacheBudget::new(config.cache.0 as usize),
            topic_ids: Arc::default(),
            draining: CancellationToken::new(),
            topics: Mutex::default(),
            cursor_logs: CursorLogs::default(),
            addresses: deps.addresses,
            in_cluster: deps.in_cluster,
            repair: deps.repair,
            repair_status: Arc::default(),
            sweeps: Sweeps::default(),
            tier: deps.tier,
            catch_up: deps.catch_up,
            setbacks: Mutex::default(),
            full: deps.full,
            sizes: sizes::Sizes::new(deps.narrowest),
            health: Default::default(),
            unloaded_with_timer: Default::default(),
            next_id: AtomicU64::new(1),
            boot: deps.boot,
            bookie_names: deps.bookies,
            namespaces,
            config,
            clock: deps.clock,
            strangers: geminga_common::log_limit::LogLimiter::default(),
            tasks: deps.tasks,
            metadata: deps.metadata,
            ledgers: deps.ledgers,
        });
        let (unload, stop) = (broker.clone().unload_lost(lost), broker.tasks.token());
        broker.tasks.spawn("lost bundles", OnFailure::StopProcess, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = unload => {}
            }
        });
        Ok(broker)
    }

    /// Serves clients and REST on bound listeners, so many at once.
    pub fn serve(
        self: &Arc<Self>,
        pulsar: tokio::net::TcpListener,
        http: tokio::net::TcpListener,
        bounds: geminga_common::connections::ConnectionLimits,
    ) {
        self.tasks.spawn("sweep of deleted ledgers", OnFailure::Log, crate::bookies::sweep(self.clone()));
        self.tasks.spawn("dead ledger ids", OnFailure::Log, crate::dead_ids::raise(self.clone()));
        match self.tier.clone() {
            Some(tier) => {
                let sweep = crate::offload::sweep(self.clone(), tier);
                self.tasks.spawn("sweep of the object store", OnFailure::Log, sweep);
            }
            None => {
                let (tell, stop) = (crate::offload::unconfigured::tell(self.clone()), self.tasks.token());
                self.tasks.spawn("look for offloaded ledgers", OnFailure::Log, async move {
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = tell => {}
                    }
                });
            }
        }
        self.tasks.spawn("dormant topics", OnFailure::Log, crate::dormant::look_after(self.clone()));
        self.tasks.spawn("policy changes", OnFailure::StopProcess, rules::tell_of_policies(self.clone()));
        if let Some(means) = &self.repair {
            let deps = crate::repair::Deps {
                means: means.clone(),
                clock: self.clock.clone(),
                metadata: self.gated.clone(),
                keys: self.keys.clone(),
                session: self.session.clone(),
                member: self.addresses.member().id,
                process: self.boot,
                status: self.repair_status.clone(),
            };
            crate::repair::Controller::start(deps, &self.tasks);
        }
        let limiters = geminga_common::connections::PortLimiters::new(bounds);
        let accept = crate::service::accept(self.clone(), pulsar, limiters.pulsar.clone());
        self.tasks.spawn("pulsar listener", OnFailure::StopProcess, accept);
        let rest = crate::rest::Rest {
            namespaces: self.namespaces.clone(),
            schemas: self.schemas.clone(),
            broker: Arc::new(crate::admin::Admin(self.clone())),
            clock: self.clock.clone(),
            version: SERVER_VERSION.into(),
            metadata_url: self.metadata_url.as_str().into(),
            failures: Arc::default(),
            limiters,
        };
        let stop = self.tasks.token();
        self.tasks.spawn("http listener", OnFailure::StopProcess, async move {
            rest.serve(http, stop).await;
        });
        let (broker, stop) = (self.clone(), self.draining.clone());
        self.tasks.spawn("orphans", OnFailure::Log, async move {
            let again = broker.in_cluster;
            tokio::select! {
                () = stop.cancelled() => {}
                () = broker.adopt_orphans(again) => {}
            }
        });
    }

    /// Unloads every topic and closes the cursor logs, for at most so long, then ends the session, so that others may serve them at once.
    /// Answers whether it came so far.
    pub async fn drain(&self, limit: Duration) -> bool {
        self.draining.cancel();
        let unloaded = tokio::time::timeout(limit, self.unload_all()).await.is_ok();
        self.cursor_logs.clear();
        self.ownership.release_all();
        // Late topics or not: while the lease lives, other brokers send clients of every topic here.
        if tokio::time::timeout(LEAVE, self.session.end()).await.is_err() {
            tracing::warn!("the metadata store did not take the lease back in time; it runs out by itself");
        }
        unloaded
    }

    async fn unload_all(&self) {
        let handles: Vec<TopicHandle> = self.loaded();
        for handle in handles {
            // Gone already is as good.
            let _gone = handle.ask(Message::Unload).await;
        }
        // What is closed needs no recovery, for which as many copies must be left as no log should need after an orderly end.
        let logs = self.cursor_logs.opened();
        for closed in futures::future::join_all(logs.iter().map(CursorLog::close)).await {
            if let Err(error) = closed {
                tracing::debug!(%error, "a cursor log stays open: whoever opens it next recovers it");
            }
        }
    }

    /// A number that nothing else in this process has.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// A producer name that nobody in the cluster has.
    pub(crate) fn producer_name(&self) -> String {
        format!("{}-{}-{}", self.config.cluster, self.boot, self.next_id())
    }

    /// Where clients reach it.
    pub(crate) fn service_url(&self) -> String {
        self.addresses.pulsar.clone()
    }

    /// How placing ledgers stands; `None` where there is nothing to place on.
    pub(crate) fn placement(&self) -> Option<PlacementFigures> {
        let placement = self.repair.as_ref().map(|means| &means.placement)?;
        Some(PlacementFigures { degraded: placement.degraded(), slow_verdicts: placement.slow_verdicts() })
    }

    /// How repairs stand here; `None` where nothing is repaired.
    pub(crate) fn repairs(&self) -> Option<crate::repair::Figures> {
        self.repair.as_ref().map(|_| self.repair_status.figures())
    }

    /// The same, held against what bookies and metadata say now.
    pub(crate) async fn repairs_by_roll_call(&self) -> Option<crate::repair::Figures> {
        let rpc = &*self.repair.as_ref()?.rpc;
        let call = crate::repair::RollCall { rpc, metadata: &*self.metadata, keys: &self.keys };
        Some(call.of(&self.repair_status).await)
    }

    /// Where REST is.
    pub(crate) fn http_url(&self) -> String {
        self.addresses.http.clone()
    }

    /// Whether it listens on the loopback only.
    pub(crate) fn is_loopback(&self) -> bool {
        self.addresses.loopback
    }

    /// Names of the bookies that entries are written to.
    pub(crate) async fn bookies(&self) -> Vec<String> {
        let known = self.metadata.list(&self.keys.bookies_prefix(), None, 1000).await.unwrap_or_default();
        let ids: Vec<String> = known
            .iter()
            .filter_map(|record| self.keys.bookie_of_key(&record.key))
            .map(|id| id.to_string())
            .collect();
        if ids.is_empty() { self.bookie_names.clone() } else { ids }
    }
}

/// A refusal of the control plane as one of a topic.
pub(crate) fn refusal(name: &TopicName, error: NamespaceError) -> TopicError {
    match error {
        NamespaceError::NamespaceNotFound(_)
        | NamespaceError::TenantNotFound(_)
        | NamespaceError::NamespaceDeleting(_) => TopicError::NamespaceNotFound(name.clone()),
        NamespaceError::TopicDeleting(topic) => TopicError::Deleting(topic),
        NamespaceError::Resolve(ResolveError::NotFound(_)) => TopicError::NotFound(name.clone()),
        NamespaceError::Resolve(error) => TopicError::NotAllowed(error.to_string()),
        NamespaceError::TooManyTopics(_) => TopicError::NotAllowed(error.to_string()),
        NamespaceError::Metadata(error) => TopicError::metadata(&error),
        NamespaceError::Decode(_) => TopicError::Metadata(Code::RECORD_UNREADABLE, error.to_string()),
        other => TopicError::Metadata(Code::CONFLICT, other.to_string()),
    }
}

#[cfg(test)]
mod tests;
