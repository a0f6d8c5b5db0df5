//! The dependencies of a broker. All access to the outside world is passed in here.

use crate::replicator::Transport;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_broker_auth::Security;
use geminga_broker_catalog::SecretKeys;
use geminga_broker_cluster::Addresses;
use geminga_broker_rpc::PeerLink;
use geminga_broker_rules::format::EntryFormats;
use geminga_common::clock::Clock;
use geminga_common::ids::BookieId;
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::session::Session;
use geminga_common::tasks::TaskGroup;
use geminga_common::watched_files::Watched;
use geminga_offload::Tier;
use std::path::PathBuf;
use std::sync::Arc;

/// The dependencies of a broker.
pub struct Deps {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The cluster's metadata store.
    pub metadata: Arc<dyn MetadataStore>,
    /// The address of the metadata store, for the REST API to show.
    pub metadata_url: String,
    /// The file of a standalone server's metadata.
    pub metadata_file: Option<PathBuf>,
    /// The process's lease in the metadata store. The broker ends it after draining.
    pub session: Session,
    /// The client that reads and writes ledgers on bookies. It must write metadata through a
    /// [`geminga_broker_cluster::ownership::GatedStore`].
    pub ledgers: Arc<dyn Ledgers>,
    /// The task group in which the broker spawns all async tasks.
    pub tasks: TaskGroup,
    /// Low-priority threads that write to consumers that are far behind.
    pub catch_up: LowPriorityPool,
    /// Bookie names to show if none is registered in the metadata store.
    pub bookies: Vec<String>,
    /// An id of this broker process, unique for each start of any broker in the cluster.
    pub boot: u64,
    /// The addresses that clients use.
    pub addresses: Addresses,
    /// Authentication methods and configured roles. With `None`, every client may do everything.
    pub security: Option<Security>,
    /// The keys from [`geminga_broker_rules::Config::secret_keys`].
    pub secret_keys: Option<Arc<Watched<SecretKeys>>>,
    /// Other brokers may share the metadata, so their bundles must be recovered when they die.
    pub in_cluster: bool,
    /// The link to the other brokers; `None` in a standalone server.
    pub link: Option<Arc<dyn PeerLink>>,
    /// The dependencies of ledger repair; `None` with a single bookie.
    pub repair: Option<geminga_broker_storage::repair::BookieAccess>,
    /// The object store, if one is configured.
    pub tier: Option<Arc<Tier>>,
    /// Reports whether the bookies' disks are full.
    pub full: IsDiskFull,
    /// Reports the bookie with the lowest entry size limit.
    pub lowest_entry_limit: LowestEntryLimit,
}

/// Returns whether no bookie has space for messages.
pub type IsDiskFull = Arc<dyn Fn() -> bool + Send + Sync>;

/// Returns the bookie with the lowest entry size limit and that limit in bytes, if any limit is known.
pub type LowestEntryLimit = Arc<dyn Fn() -> Option<(BookieId, u64)> + Send + Sync>;

/// The parts of the protocols that the code which starts the core supplies.
#[derive(Default)]
pub struct Plugins {
    /// The entry format of each protocol.
    pub formats: EntryFormats,
    /// Carries messages to other clusters. Without it, replicators only build a backlog.
    pub replication: Option<Arc<dyn Transport>>,
    /// The local names of the topics that a running protocol needs to be partitioned, whichever client creates them.
    pub partitioned_topics: Vec<&'static str>,
}

#[cfg(any(test, feature = "test-util"))]
impl Deps {
    /// The dependencies of the only broker of a cluster, with a lease that outlives any test.
    ///
    /// # Panics
    /// The store refuses the lease.
    pub async fn alone(
        metadata: Arc<dyn MetadataStore>,
        ledgers: Arc<dyn Ledgers>,
        tasks: &TaskGroup,
        address: &str,
    ) -> Self {
        let clock = geminga_common::clock::SystemClock::shared();
        let ttl = std::time::Duration::from_secs(24 * 3600);
        let settings = geminga_common::metadata::session::Settings { ttl, keys: Vec::new() };
        let session = Session::start(metadata.clone(), clock.clone(), settings, tasks).await;
        Self {
            clock,
            metadata,
            metadata_url: "memory:".to_owned(),
            metadata_file: None,
            session: session.expect("the store grants a lease"),
            ledgers,
            tasks: tasks.clone(),
            catch_up: LowPriorityPool::inline(),
            bookies: Vec::new(),
            boot: 1,
            addresses: Addresses {
                pulsar: format!("pulsar://{address}"),
                http: format!("http://{address}"),
                loopback: true,
                ..Addresses::default()
            },
            security: None,
            secret_keys: None,
            in_cluster: false,
            link: None,
            repair: None,
            tier: None,
            full: Arc::new(|| false),
            lowest_entry_limit: Arc::new(|| None),
        }
    }
}
