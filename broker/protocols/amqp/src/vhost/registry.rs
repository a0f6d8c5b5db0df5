//! The virtual hosts that this broker has used, and what queues need to know about AMQP.

use super::coordinator::Coordinators;
use super::delays::Delays;
use super::due;
use super::host::{Vhost, WAKE_INTERVAL};
use super::link::Hello;
use super::replica::Replica;
use crate::metrics::Metrics;
use crate::presence::Connections;
use crate::queue::{DeadLetter, Protocol, QueueError, QueueSpec, Queues, Settings};
use crate::topology::Request;
use futures::future::BoxFuture;
use geminga_broker_catalog::Changes;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::idle::{Held, Users};
use geminga_common::metrics::{self, Labels, Registration};
use geminga_common::names::NamespaceName;
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio::time::sleep;

/// `None` for a virtual host that was closed because it was idle.
type Hosts = Mutex<HashMap<NamespaceName, Option<(Arc<Vhost>, Arc<Users>)>>>;

pub(crate) struct Vhosts {
    pub(crate) core: Arc<Core>,
    pub(crate) metrics: Arc<Metrics>,
    /// The RPC layer serves them only while they exist.
    _coordinators: Arc<Coordinators>,
    queues: Arc<Queues>,
    pub(crate) connections: Connections,
    pub(crate) default_namespace: OnceLock<NamespaceName>,
    open: Arc<Hosts>,
    registration: OnceLock<Registration>,
}

impl Vhosts {
    pub(crate) fn start(core: &Arc<Core>) -> Arc<Self> {
        let with_delays = Arc::<Changes<NamespaceName>>::default();
        let coordinators = Arc::new(Coordinators::new(core, with_delays.clone()));
        core.rpc().serve_in_tasks(&coordinators, |it, _, hello: Hello, stream| it.forward(hello, stream));
        let vhosts = Arc::new_cyclic(|this: &Weak<Self>| Self {
            core: core.clone(),
            metrics: Arc::default(),
            _coordinators: coordinators,
            queues: Queues::start(core, this.clone()),
            connections: Connections::default(),
            default_namespace: OnceLock::new(),
            open: Arc::default(),
            registration: OnceLock::new(),
        });
        if !core.addresses().amqp.is_empty() {
            vhosts.register_metrics();
        }
        let this = vhosts.clone();
        let stop = core.tasks().token();
        core.tasks().spawn("amqp owners", OnFailure::Log, async move {
            stop.run_until_cancelled(futures::future::join(
                this.reopen_after_moves(),
                this.open_each(&with_delays),
            ))
            .await;
        });
        vhosts
    }

    /// Opens an idle virtual host when its bundles move, so that its queues' timers run on their new owners.
    async fn reopen_after_moves(&self) {
        let changes = self.core.namespace_changes();
        loop {
            changes.wait().await;
            for namespace in changes.take() {
                if self.open.lock().contains_key(&namespace) && !self.core.is_draining() {
                    self.open(&namespace);
                }
            }
        }
    }

    /// The owner of a topology routes its delayed messages, even if it has no client.
    async fn open_each(&self, with_delays: &Changes<NamespaceName>) {
        loop {
            with_delays.wait().await;
            with_delays.take().into_iter().for_each(|namespace| drop(self.open(&namespace)));
        }
    }

    fn register_metrics(&self) {
        let counters = self.metrics.clone();
        let labels = Labels::cluster(&self.core.config().cluster);
        self.registration.get_or_init(|| metrics::register(move |page| counters.add_to(page, &labels)));
    }

    /// Follows the namespace's topology until the namespace is deleted or idle.
    pub(crate) fn open(&self, namespace: &NamespaceName) -> Held<Vhost> {
        let mut open = self.open.lock();
        let (vhost, users) =
            open.entry(namespace.clone()).or_default().get_or_insert_with(|| self.follow(namespace.clone()));
        users.hold(vhost.clone())
    }

    fn follow(&self, namespace: NamespaceName) -> (Arc<Vhost>, Arc<Users>) {
        let process = self.core.process();
        let topology = Replica::new(&self.core, Hello { namespace: namespace.clone(), process });
        let vhost = Arc::new(Vhost {
            namespace: namespace.clone(),
            process,
            topology,
            queues: self.queues.clone(),
            delays: Delays::new(&self.core, &namespace),
            metrics: self.metrics.clone(),
            core: self.core.clone(),
        });
        let this = vhost.clone();
        let open = self.open.clone();
        // The queues with timers must have started before the virtual host closes.
        let users = Users::new(self.core.config().idle_timeout().max(2 * WAKE_INTERVAL));
        let starting = users.hold(this.clone());
        let entry = (vhost, users.clone());
        let lifetime = self.core.catalog().incarnations().lifetime(&namespace);
        self.core.tasks().spawn("amqp virtual host", OnFailure::Log, async move {
            let _end = this.topology.shared.ended.clone().drop_guard();
            tokio::select! {
                () = lifetime.cancelled() => {}
                () = this.topology.ended() => {}
                () = this.topology.run_jobs(this.core.tenant_pool(), this.namespace.tenant()) => {}
                _ = this.wake_queues() => {}
                _ = this.delays.store() => {}
                _ = due::run(&this) => {}
                () = close_when_idle(starting, &users, &open) => return,
            }
            open.lock().remove(&this.namespace);
        });
        entry
    }
}

async fn close_when_idle(starting: Held<Vhost>, users: &Users, open: &Hosts) {
    let vhost = Arc::clone(&starting);
    let _has_ended = vhost.topology.read(|_| Ok(())).await;
    drop(starting);
    loop {
        users.idle().await;
        if vhost.must_stay_open() {
            sleep(vhost.core.config().idle_timeout()).await;
            continue;
        }
        let mut open = open.lock();
        if users.is_idle() {
            return drop(open.insert(vhost.namespace.clone(), None));
        }
    }
}

impl Protocol for Vhosts {
    fn settings<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<Settings, QueueError>> {
        Box::pin(async {
            let entry = self
                .open(queue.topic.namespace())
                .find(&queue.name)
                .await
                .map_err(|_| QueueError::Unavailable)?;
            entry
                .filter(|it| it.declared.id == queue.id)
                .map(|it| it.parsed().settings)
                .ok_or(QueueError::Deleted)
        })
    }

    fn dead_letter<'a>(
        &'a self,
        queue: &'a QueueSpec,
        letters: &'a mut Vec<DeadLetter>,
    ) -> BoxFuture<'a, ()> {
        self.register_metrics();
        letters.iter().filter(|it| !it.is_retry).for_each(|_| _ = self.metrics.dead_lettered.inc());
        let vhost = self.open(queue.topic.namespace());
        let now_ms = self.core.clock().wall_ms();
        Box::pin(async move {
            let _repeated_after_an_error = vhost.dead_letter(&queue.name, letters, now_ms).await;
        })
    }

    fn home<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, Result<u64, QueueError>> {
        Box::pin(async {
            let found = self.open(queue.topic.namespace()).find(&queue.name).await;
            let entry =
                found.map_err(|_| QueueError::Unavailable)?.filter(|entry| entry.declared.id == queue.id);
            Ok(entry.map_or(queue.home, |entry| entry.declared.home))
        })
    }

    fn move_home<'a>(
        &'a self,
        queue: &'a QueueSpec,
        from: u64,
        to: u64,
    ) -> BoxFuture<'a, Result<(), QueueError>> {
        Box::pin(async move {
            let request = Request::MoveQueue { name: queue.name.clone(), id: queue.id, from, to };
            self.open(queue.topic.namespace())
                .topology
                .request(request)
                .await
                .map_err(|_| QueueError::Unavailable)
        })
    }

    fn interrupted(&self, queue: &QueueSpec) {
        self.open(queue.topic.namespace());
    }

    fn deleted<'a>(&'a self, queue: &'a QueueSpec) -> BoxFuture<'a, ()> {
        Box::pin(async { drop(self.open(queue.topic.namespace()).undeclare(&queue.name, queue.id).await) })
    }
}
