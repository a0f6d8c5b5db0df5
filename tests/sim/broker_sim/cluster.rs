//! Keeps the brokers running, and connects clients to them.
//!
//! A client's connection is a future that runs as a part of its broker's process, like a protocol's handler.

use crate::bookies;
use crate::broker::{Broker, NAMESPACE};
use crate::metadata::{KEYS, STORE, observe};
use crate::process::{Node, Process};
use crate::sim::{below, ms, note, one_in, pause, pick, plan, sim, sleep_ms, spawn};
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, pending, select};
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_broker_amqp::queue::Protocol;
use geminga_broker_catalog::BundlesData;
use geminga_common::metadata::{MetadataStore as _, cluster_level};
use geminga_common::names::{NamespaceName, TopicName};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::timeout;

/// An error ends a connection, and the client connects again.
pub(crate) type Attempt<T = ()> = Result<T, Box<dyn std::error::Error>>;

static STARTED: Mutex<Vec<Arc<Broker>>> = Mutex::new(Vec::new());

pub(crate) fn namespace() -> NamespaceName {
    NamespaceName::parse(NAMESPACE).unwrap()
}

pub(crate) fn topic(local: &str) -> TopicName {
    TopicName::parse(&format!("persistent://{NAMESPACE}/{local}")).unwrap()
}

/// The brokers that have started and not ended. Some may be frozen.
pub(crate) fn running() -> Vec<Arc<Broker>> {
    STARTED.lock().iter().filter(|it| !it.process.is_dead()).cloned().collect()
}

pub(crate) async fn start(queue_protocol: Weak<dyn Protocol>) {
    let bookies = MemoryBookies::new(plan().bookies);
    cluster_level::initialize(&**STORE, &KEYS).await.unwrap();
    bookies::register(&bookies, &**STORE, &KEYS);
    spawn(observe(STORE.watch("").await.unwrap()));
    spawn(async {
        loop {
            STORE.tick();
            sleep_ms(250).await;
        }
    });
    (0..plan().brokers).for_each(|index| spawn(supervise(index, bookies.clone(), queue_protocol.clone())));
    until(|| running().len() == plan().brokers).await;
    let first = &running()[0];
    let mut policies = first.admin.namespaces().initial_policies();
    policies.bundles = BundlesData::equal(plan().bundles);
    policies.deduplication_enabled = Some(true);
    first.admin.namespaces().create_namespace(&namespace(), &policies).await.unwrap();
    // The brokers learn of the namespace, and ping each other.
    sleep_ms(500).await;
}

/// Starts a broker again whenever it ends: at once, after its eviction, or after its lease.
async fn supervise(index: usize, bookies: MemoryBookies, queue_protocol: Weak<dyn Protocol>) {
    loop {
        let process = Process::new(Node::Broker(index), below(u64::MAX));
        let start = Broker::start(
            format!("broker-{index}:1"),
            process.clone(),
            bookies.clone(),
            queue_protocol.clone(),
        );
        if let Some(Some(broker)) = process.run("start", start.boxed()).await {
            note!("{:?} has started", process.node);
            STARTED.lock().push(Arc::new(broker));
            process.run("main", pending::<()>()).await;
        } else {
            process.kill();
        }
        // A script checks that the other brokers take over.
        if plan().script.is_some() {
            return;
        }
        pause(50).await;
        sim().healed.run_until_cancelled(pause(pick(&[50, 2000, 2000, 15_000]).unwrap())).await;
    }
}

pub(crate) async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep_ms(50).await;
    }
}

/// One connection in three has no time limit, so that a request which hangs after the faults have ended is noticed.
fn time_limit() -> Duration {
    if plan().script.is_some() || one_in(3) { Duration::MAX } else { ms(1000 + below(9000)) }
}

async fn attend(client: &str, broker: &Broker, connection: LocalBoxFuture<'_, Attempt>) {
    note!("{client} connects to {}", broker.id);
    // An isolated broker closes and refuses its clients.
    let mut isolation = broker.core.isolation();
    let isolated = isolation.wait_for(|it| *it).map(|_| Err("the broker is isolated".into())).boxed_local();
    let connection = select(isolated, connection).map(|it| it.factor_first().0);
    match timeout(time_limit(), broker.process.run(client, connection)).await {
        Ok(Some(Ok(()))) => {}
        Ok(Some(Err(error))) => note!("{client} fails: {error}"),
        Ok(None) => note!("{client} loses its broker"),
        Err(_) => note!("{client} disconnects"),
    }
}

/// Runs one connection to a broker.
pub(crate) async fn connect<T>(
    client: &str,
    broker: &Broker,
    connection: impl Future<Output = Attempt<T>>,
) -> Option<T> {
    let mut result = None;
    attend(client, broker, connection.map(|it| it.map(|it| result = Some(it))).boxed_local()).await;
    result
}

/// Any broker, or the one that it names as the owner of a topic.
pub(crate) async fn find(client: &str, owner_of: Option<&TopicName>) -> Arc<Broker> {
    let attempt = async || {
        let any = pick(&running())?;
        let Some(name) = owner_of else { return Some(any) };
        let owner =
            connect(&format!("lookup of {client}"), &any, async { Ok(any.session.lookup(name).await?) })
                .await?;
        running().into_iter().find(|it| it.id == owner.member.id)
    };
    loop {
        match attempt().await {
            Some(broker) => return broker,
            None => pause(400).await,
        }
    }
}

/// Connects until a connection succeeds.
pub(crate) async fn retry<T>(
    client: &str,
    owner_of: Option<&TopicName>,
    mut connection: impl AsyncFnMut(&Broker) -> Attempt<T>,
) -> T {
    loop {
        let broker = Box::pin(find(client, owner_of)).await;
        match connect(client, &broker, connection(&broker).boxed_local()).await {
            Some(result) => return result,
            None => pause(300).await,
        }
    }
}
