//! Starts a queue when a handle attaches, and tells the handles when it has ended. An idle queue keeps only its links.

use super::memory::MemoryLimits;
use super::placement::Placement;
use super::spill::Spill;
use super::store::{Durable, Store};
use super::task::{Idle, Input, Links, OpenedQueue, Task};
use super::transient::Transient;
use super::ttls::Ttls;
use super::writer::QueueWriter;
use super::{engine, stream};
use crate::queue::link::{Command, Notice, Notices, Open};
use crate::queue::protocol::Protocol;
use crate::queue::types::{QueueError, QueueSpec};
use futures::FutureExt as _;
use geminga_broker_gateway::home::Home;
use geminga_broker_gateway::session::QueueRate;
use geminga_broker_gateway::{Core, Session};
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rpc::{Sender, WithBody};
use geminga_common::tasks::OnFailure;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

pub(crate) struct Owners {
    pub(crate) core: Arc<Core>,
    protocol: Weak<dyn Protocol>,
    memory: MemoryLimits,
    running: Mutex<HashMap<u64, Mailbox<Input>>>,
}

impl Owners {
    pub(crate) fn start(core: &Arc<Core>, protocol: Weak<dyn Protocol>) -> Arc<Self> {
        let memory = MemoryLimits::new();
        let owners = Arc::new(Self { core: core.clone(), protocol, memory, running: Mutex::default() });
        core.rpc().serve(&owners, |owners, _, Open(spec), notices| {
            std::future::ready(owners.attach(&spec, notices))
        });
        owners
    }

    pub(crate) fn placement(&self, spec: &QueueSpec) -> Placement {
        Placement { core: self.core.clone(), protocol: self.protocol.clone(), spec: spec.clone() }
    }

    /// The end of a link cancels its consumers and requeues its messages.
    fn attach(self: &Arc<Self>, spec: &QueueSpec, notices: Notices) -> Sender<WithBody<Command>> {
        let link = self.core.next_id();
        let mut running = self.running.lock();
        let inputs = running.entry(spec.id).or_insert_with(|| {
            let inputs = Mailbox::default();
            let stop = self.core.tasks().token().child_token();
            let queue = self.clone().run(spec.clone(), inputs.clone()).boxed();
            self.core.tasks().spawn("queue", OnFailure::Log, stop.run_until_cancelled_owned(queue).map(drop));
            inputs
        });
        inputs.put(Input::Attach(link, notices));
        let inputs = inputs.clone();
        Sender::new(move |command| match command {
            Some(WithBody(command, payload)) => inputs.put(Input::Command(link, command, payload)),
            None => inputs.put(Input::Detach(link)),
        })
    }

    async fn run(self: Arc<Self>, spec: QueueSpec, inputs: Mailbox<Input>) {
        let mut links = Links::new();
        let Err(error) = self.serve_queue(&spec, &inputs, &mut links).await;
        tracing::debug!(queue = ?spec.name, %error, "a queue has ended");
        self.running.lock().remove(&spec.id);
        if let Poll::Ready(unread) = inputs.poll_all(&Context::from_waker(Waker::noop())) {
            links.extend(unread.iter().filter_map(Input::attached));
        }
        links.values().for_each(|link| link.send(Notice::Closed(error.clone()).into()));
        if error == QueueError::Unavailable
            && !self.core.is_draining()
            && let Some(protocol) = self.protocol.upgrade()
        {
            protocol.interrupted(&spec);
        }
    }

    async fn serve_queue(
        &self,
        spec: &QueueSpec,
        inputs: &Mailbox<Input>,
        links: &mut Links,
    ) -> Result<Infallible, QueueError> {
        let mut earlier = None;
        loop {
            let idle = self.serve_until_idle(spec, inputs, links, earlier).boxed().await?;
            self.wait_for_work(spec, inputs, links, &idle).await?;
            earlier = Some(idle);
        }
    }

    /// Waits for a command, a message from another protocol, or the deadline. Fails if the topic moves.
    async fn wait_for_work(
        &self,
        spec: &QueueSpec,
        inputs: &Mailbox<Input>,
        links: &mut Links,
        idle: &Idle,
    ) -> Result<(), QueueError> {
        let session = Session::internal(&self.core, spec.topic.namespace());
        let mut changed = pin!(session.changed_since(&spec.topic, idle.end));
        loop {
            let batch = tokio::select! {
                batch = inputs.take_all() => batch,
                is_owned = &mut changed => return is_owned.then_some(()).ok_or(QueueError::Unavailable),
                () = tokio::time::sleep(idle.due.saturating_sub(self.core.clock().mono())) => return Ok(()),
            };
            if batch.iter().any(|it| matches!(it, Input::Command(..))) {
                inputs.put_back(batch);
                return Ok(());
            }
            for input in batch {
                links.extend(input.attached());
                if let Input::Detach(link) = input {
                    links.remove(&link);
                }
            }
        }
    }

    async fn serve_until_idle(
        &self,
        spec: &QueueSpec,
        inputs: &Mailbox<Input>,
        links: &mut Links,
        earlier: Option<Idle>,
    ) -> Result<Idle, QueueError> {
        let core = &self.core;
        let protocol = self.protocol.upgrade().ok_or(QueueError::Unavailable)?;
        let placement = self.placement(spec);
        if placement.is_elsewhere().await? {
            return Err(QueueError::Unavailable);
        }
        let settings = protocol.settings(spec).await?;
        let home = if spec.durable { spec.home } else { placement.adopt().await? };
        let has_moved = home != spec.home || !Home(core).is(home);
        if !spec.durable && has_moved && placement.is_elsewhere().await? {
            return Err(QueueError::Unavailable);
        }
        let spec = &QueueSpec { settings, home, ..spec.clone() };
        if spec.settings.is_stream {
            return stream::serve(core, spec, protocol, inputs, links).boxed().await;
        }
        let (sender, events) = tokio::sync::mpsc::channel(tokio::sync::Semaphore::MAX_PERMITS);
        let events = (sender.clone(), events);
        let (log, store, ttls) = if spec.durable {
            let (log, store, ttls) = Durable::open(core, spec, sender).boxed().await?;
            (Some(log), Store::Durable(Box::new(store)), ttls)
        } else {
            let rate = QueueRate::dispatch(core, &spec.topic, spec.subscription.clone());
            let memory = self.memory.of(spec.topic.tenant());
            let spill = Spill::new(core.background().clone());
            let ttls = Ttls::in_memory(&spec.settings);
            let store =
                Transient::new(engine::config(&spec.settings, &ttls, sender).engine(), memory, spill, rate);
            (None, Store::Transient(Box::new(store)), ttls)
        };
        let writer = QueueWriter::start(core, spec, log);
        let opened = OpenedQueue { store, ttls, events, placement, has_moved };
        let task = Task::new(core, spec, &*protocol, opened, &writer, links);
        let is_at_home = task.is_at_home;
        let result = tokio::select! {
            biased;
            () = Home(core).ended(spec.home), if is_at_home => Err(QueueError::Unavailable),
            result = task.run(inputs, earlier.map(|it| it.delete_at)).boxed() => result,
        };
        // Handles send unconfirmed messages again, so they must first get the confirms that are still to come.
        writer.close().await;
        result
    }
}
