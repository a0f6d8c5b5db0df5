//! A broker with in-memory bookies and metadata.

use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::StaticPlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_broker::{Broker, Config, Deps, Security};
use geminga_common::clock::SystemClock;
use geminga_common::config::ByteSize;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, cluster_level};
use geminga_common::rng::Rng;
use geminga_common::tasks::TaskGroup;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::signal::unix::SignalKind;

/// Timeout for the broker to unload its topics and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the system grants a runtime");
        // Unlike Rust's `main`, libFuzzer's does not ignore SIGPIPE. Tokio's handler stays
        // installed after the drop.
        let inside = runtime.enter();
        drop(tokio::signal::unix::signal(SignalKind::pipe()).expect("the system takes a handler"));
        drop(inside);
        runtime
    })
}

/// A running broker.
pub(crate) struct Running {
    /// Where clients connect.
    pub(crate) address: SocketAddr,
    /// The address of the REST API.
    pub(crate) http: SocketAddr,
    broker: Arc<Broker>,
    tasks: TaskGroup,
}

fn config() -> Config {
    Config {
        max_message_size: ByteSize(64 << 10),
        publish_budget: ByteSize(256 << 10),
        cache: ByteSize(64 << 10),
        keep_alive_ms: 300_000,
        liveness_timeout_ms: 10,
        cursor_write_ms: 1,
        // Small, so that a few messages cause a rollover.
        ledger_entries: 3,
        cursor_ledger_size: ByteSize(4 << 10),
        failover_delay_ms: 0,
        ..Config::default()
    }
}

impl Running {
    pub(crate) async fn start(security: Option<Security>) -> Self {
        let tasks = TaskGroup::new();
        let clock = SystemClock::shared();
        let metadata: Arc<dyn MetadataStore> = Arc::new(MemoryStore::new(clock.clone()));
        let config = config();
        let keys = Keys::new(&config.cluster);
        cluster_level::initialize(&*metadata, &keys).await.expect("metadata in memory answers");
        let bookies = MemoryBookies::new(1);
        let ledgers = LedgerClient::new(LedgerClientDeps {
            placement: Arc::new(StaticPlacement::new(bookies.refs())),
            rpc: Arc::new(bookies),
            meta: metadata.clone(),
            keys,
            quorum: QuorumSpec::new(1, 1, 1).expect("1/1/1 is a quorum"),
            limits: Default::default(),
            recovery: Default::default(),
            rng: Rng::seeded(1),
            tasks: tasks.clone(),
        });
        let ledgers = Arc::new(ledgers);
        let pulsar = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has a free port");
        let http = TcpListener::bind("127.0.0.1:0").await.expect("the loopback has a free port");
        let address = pulsar.local_addr().expect("it is bound");
        let http_address = http.local_addr().expect("it is bound");
        let deps = Deps { security, ..Deps::alone(metadata, ledgers, &tasks, &address.to_string()).await };
        let broker = Broker::start(config, deps).await.expect("metadata in memory answers");
        broker.serve(
            geminga_broker::Listeners::plain(pulsar, http),
            geminga_common::connections::ConnectionLimits::NONE,
        );
        Self { address, http: http_address, broker, tasks }
    }

    pub(crate) async fn stop(self) {
        assert!(self.broker.drain(STOP_TIMEOUT).await, "every topic unloads");
        self.tasks.stop();
        let late = self.tasks.join(STOP_TIMEOUT).await;
        assert!(late.is_empty(), "still running: {late:?}");
    }
}
