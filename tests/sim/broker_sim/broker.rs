//! Starts a broker as `geminga broker` does, on the simulated network and without its client ports.

use crate::bookies::RemoteBookies;
use crate::link::{self, Link};
use crate::metadata::{KEYS, STORE};
use crate::process::Process;
use crate::shared::remote_store::RemoteStore;
use crate::sim::{Seen, SimClock, count, plan};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ledgers::{LedgerClient, LedgerClientDeps};
use geminga_bookie_client::placement::zones::ZonePlacement;
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::Registry;
use geminga_bookie_client::registry::suspects::AbsenceTimeouts;
use geminga_broker_amqp::queue::{Protocol, Queues};
use geminga_broker_cluster::ownership::GatedStore;
use geminga_broker_cluster::{Addresses, Peer};
use geminga_broker_gateway::session::Admin;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_kafka::testing::GroupPort;
use geminga_broker_mqtt::{MqttFormat, MqttServer};
use geminga_broker_node::quota_exchange::QuotaExchange;
use geminga_broker_node::testing::TestNode;
use geminga_broker_node::{Node, stuck_entries};
use geminga_broker_pulsar::PulsarFormat;
use geminga_broker_rules::format::EntryFormats;
use geminga_broker_storage::repair::BookieAccess;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::session;
use geminga_common::rng::Rng;
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch::Receiver;

pub(crate) const NAMESPACE: &str = "public/simulated";
const LEASE: Duration = Duration::from_secs(10);
const ABSENCE: AbsenceTimeouts = AbsenceTimeouts { grace: LEASE, repair_after: Duration::from_secs(600) };

pub(crate) struct Broker {
    pub(crate) id: String,
    pub(crate) process: Arc<Process>,
    pub(crate) node: Arc<Node>,
    pub(crate) core: Arc<Core>,
    pub(crate) session: Session,
    pub(crate) admin: Admin,
    pub(crate) queues: Arc<Queues>,
    pub(crate) kafka: GroupPort,
    pub(crate) mqtt: MqttServer,
}

async fn deps(id: &str, process: &Arc<Process>, bookies: MemoryBookies) -> Option<(Deps, Registry)> {
    let tasks = TaskGroup::with_scheduler(Some(process.clone()));
    let clock = Arc::new(SimClock);
    let metadata = Arc::new(RemoteStore { store: STORE.clone(), route: process.clone() });
    let addresses =
        Addresses { pulsar: format!("pulsar://{id}"), http: format!("http://{id}"), ..Addresses::default() };
    let peer = Peer::new(&addresses, id.to_owned(), process.id);
    let keys = vec![
        (KEYS.live_broker(id), peer.member.encode()),
        (KEYS.broker_level(id), Level::SUPPORTED.encode()),
        (KEYS.broker_link(id), peer.encode()),
    ];
    let settings = session::Settings { ttl: LEASE, keys };
    let session = session::Session::start(metadata.clone(), clock.clone(), settings, &tasks).await.ok()?;
    let registry = Registry::start(metadata.clone(), KEYS.clone(), &tasks).await.ok()?;
    let rpc = Arc::new(RemoteBookies::new(process.clone(), tasks.clone(), bookies));
    let quorum = QuorumSpec::new(3, 3, 2).unwrap();
    let placement = Arc::new(ZonePlacement::new(registry.clone(), None, quorum.write(), Rng::from_system()));
    let ledgers = LedgerClient::new(LedgerClientDeps {
        placement: placement.clone(),
        rpc: rpc.clone(),
        meta: Arc::new(GatedStore::new(metadata.clone(), session.clone())),
        keys: KEYS.clone(),
        quorum,
        limits: Default::default(),
        recovery: Default::default(),
        rng: Rng::from_system(),
        tasks: tasks.clone(),
    });
    let grace = ABSENCE.repair_after;
    let deps = Deps {
        clock,
        metadata,
        metadata_url: String::new(),
        metadata_file: None,
        session,
        ledgers: Arc::new(ledgers),
        tasks,
        catch_up: LowPriorityPool::inline(),
        bookies: Vec::new(),
        boot: process.id,
        addresses,
        security: None,
        secret_keys: None,
        in_cluster: true,
        link: Some(Arc::new(Link(process.clone()))),
        repair: Some(BookieAccess { rpc, registry: registry.clone(), placement, grace, rebalance_rate: 0 }),
        tier: None,
        full: Arc::new(registry.full()),
        lowest_entry_limit: Arc::new(registry.lowest_entry_limit()),
    };
    Some((deps, registry))
}

fn count_first<T: Send + Sync + 'static>(
    tasks: &TaskGroup,
    mut values: Receiver<T>,
    is_hit: fn(&T) -> bool,
    event: Seen,
) {
    tasks.spawn("counter", OnFailure::Log, async move {
        if values.wait_for(is_hit).await.is_ok() {
            count(event);
        }
    });
}

impl Broker {
    /// Returns `None` if the metadata store fails during the start.
    pub(crate) async fn start(
        id: String,
        process: Arc<Process>,
        bookies: MemoryBookies,
        queue_protocol: Weak<dyn Protocol>,
    ) -> Option<Self> {
        let port = link::bind(&id, &process);
        let (deps, registry) = deps(&id, &process, bookies).await?;
        count_first(&deps.tasks, deps.session.generations(), |it| *it > 1, Seen::LeaseLost);
        let formats = EntryFormats(vec![
            Arc::new(PulsarFormat),
            Arc::new(MqttFormat),
            Arc::new(geminga_broker_amqp::AmqpFormat),
        ]);
        let node =
            Node::start(plan().config.clone(), deps, Plugins { formats, ..Plugins::default() }).await.ok()?;
        let core = node.core();
        let queues = Queues::start(core, queue_protocol);
        let mqtt = MqttServer::start(core);
        core.rpc().transport.get_or_init(|| Box::new(Link(process.clone())));
        let kafka = GroupPort::start(core.clone(), NAMESPACE).await;
        count_first(core.tasks(), core.isolation(), |it| *it, Seen::Isolated);
        node.follow_bookies(&registry, ABSENCE);
        QuotaExchange::start(&node);
        port.send_replace(Some(core.clone()));
        node.start_maintenance();
        stuck_entries::start(&node);
        let TestNode { node, core, session, admin } = TestNode::new(node);
        Some(Self { id, process, node, core, session, admin, queues, kafka, mqtt })
    }

    /// Shuts down as after SIGTERM.
    pub(crate) async fn stop(&self) {
        let stop = async {
            self.node.drain(Duration::from_secs(3)).await;
            self.core.tasks().stop();
            self.core.tasks().join(Duration::from_millis(200)).await;
        };
        self.process.run("stop", Box::pin(stop)).await;
        self.process.kill();
    }
}
