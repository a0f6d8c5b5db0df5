//! Accepts links from this broker and others, and starts the tasks that serve them.

use super::backlog::Backlog;
use super::feed::Feed;
use super::input::{Input, Link, Running};
use super::task::Task;
use super::{admin, publishing};
use crate::error::{LeaseError, Result};
use crate::link::{Command, Consume, Creation, Frame as _, Notice, Open, Origin, Outlet, Role, Sink};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_broker_core::Core;
use geminga_broker_core::mailbox::{Inbox, Mailbox, mailbox};
use geminga_broker_core::session::{SharedLog, SharedLogs};
use geminga_broker_core::streams::{PeerStream, StreamHandler, StreamService, frames};
use geminga_common::low_priority::LowPriorityPool;
use geminga_common::tasks::OnFailure;
use std::sync::Arc;

pub(crate) struct Owners {
    pub(crate) core: Arc<Core>,
    background: LowPriorityPool,
    running: Running,
}

/// Calls its function with `None` when it is dropped.
struct Attachment<F: Fn(Option<Command>)>(F);

impl<F: Fn(Option<Command>) + Send + Sync + 'static> Attachment<F> {
    fn into_sink(self) -> Sink<Command> {
        Box::new(move |command| self.send(command))
    }

    fn send(&self, command: Command) {
        (self.0)(Some(command));
    }
}

impl<F: Fn(Option<Command>)> Drop for Attachment<F> {
    fn drop(&mut self) {
        (self.0)(None);
    }
}

impl Owners {
    pub(crate) fn start(core: &Arc<Core>, background: LowPriorityPool) -> Arc<Self> {
        let owners = Arc::new(Self { core: core.clone(), background, running: Running::default() });
        core.streams().register(StreamService::Lease, Arc::<Self>::downgrade(&owners));
        owners
    }

    /// Runs `work` until it ends or the broker stops.
    pub(crate) fn spawn(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        let stop = self.core.tasks().token().child_token();
        self.core.tasks().spawn(name, OnFailure::Log, stop.run_until_cancelled_owned(work).map(drop));
    }

    pub(crate) fn attach(self: &Arc<Self>, open: Open, notices: Sink<Notice>) -> Sink<Command> {
        let outlet = Outlet::new(notices);
        if let Role::Consume(consume) = open.role.clone() {
            return self.attach_consumer(Link { outlet, consume, creation: open.creation }, open);
        }
        let ((commands, inbox), owners) = (mailbox(), self.clone());
        let sender = commands.clone();
        let serve = async move {
            if let Err(error) = owners.serve_link(&open, (commands, inbox), &outlet).await {
                outlet.fail(error);
            }
        };
        self.spawn("lease link", serve.boxed());
        Attachment(move |command| sender.put(command)).into_sink()
    }

    async fn load(&self, open: &Open) -> Result<SharedLog> {
        let (logs, client) = (SharedLogs(&self.core), self.client(open));
        Ok(match open.creation {
            Creation::ByPolicy => logs.open_or_create(&open.topic, client).boxed().await?.0,
            creation => logs.load(&open.topic, creation == Creation::Always, client).boxed().await?,
        })
    }

    fn client(&self, open: &Open) -> Arc<Origin> {
        Arc::new(Origin { id: self.core.next_id(), ..open.origin.clone() })
    }

    async fn serve_link(
        &self,
        open: &Open,
        commands: publishing::Commands,
        outlet: &Arc<Outlet>,
    ) -> Result<()> {
        let log = self.load(open).await?;
        match open.role {
            Role::Publish { keeps_unclaimed } => {
                publishing::serve(&log, (open.partition, keeps_unclaimed), commands, outlet).await
            }
            _ => {
                admin::serve(&log.leased(), &self.running, &self.background, commands.1, outlet).boxed().await
            }
        }
    }

    fn attach_consumer(self: &Arc<Self>, link: Link, open: Open) -> Sink<Command> {
        let (id, key) = (self.core.next_id(), (open.topic.clone(), link.consume.options.name.clone()));
        let (mut running, consume, mut new_inbox) = (self.running.lock(), link.consume.clone(), None);
        let create = || {
            let (inputs, inbox) = mailbox();
            new_inbox = Some(inbox);
            inputs
        };
        let inputs = running.entry(key).or_insert_with(create).clone();
        drop(running);
        inputs.put(Input::Attach(id, link));
        if let Some(inbox) = new_inbox {
            self.spawn("leases", self.clone().run(open, consume, inputs.clone(), inbox).boxed());
        }
        let input =
            move |command: Option<Command>| command.map_or(Input::Detach(id), |it| Input::Command(id, it));
        Attachment(move |command| inputs.put(input(command))).into_sink()
    }

    async fn run(self: Arc<Self>, open: Open, consume: Consume, inputs: Mailbox<Input>, inbox: Inbox<Input>) {
        let feed = async {
            let topic = self.load(&open).await?.leased();
            Feed::open(topic, self.client(&open), (&open, &consume), inputs, self.background.clone()).await
        };
        match feed.boxed().await {
            Ok(feed) => {
                let backlog = Backlog::new(feed, consume.options.fifo);
                Task::new(self.core.clone(), consume.options.clone(), backlog).run(&inbox).await;
            }
            Err(error) => refuse(&inbox, &open, &consume, &error).await,
        }
        self.running.lock().remove(&(open.topic, consume.options.name));
    }
}

/// Fails the waiting links that would have failed in the same way. The others try again.
async fn refuse(inbox: &Inbox<Input>, open: &Open, consume: &Consume, error: &LeaseError) {
    let mut inputs = Vec::new();
    inbox.take(&mut inputs).await;
    for input in inputs {
        if let Input::Attach(_, link) = input
            && (link.creation, link.consume.options.durable) == (open.creation, consume.options.durable)
        {
            link.outlet.fail(error.clone());
        }
    }
}

impl StreamHandler for Owners {
    fn serve(self: Arc<Self>, header: Bytes, stream: PeerStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Ok(open) = serde_json::from_slice(&header) else { return };
            let (sender, mut reader) = frames(self.core.tasks(), stream);
            let commands = self.attach(open, Notice::sink(sender));
            while let Some(command) = reader.next().await.and_then(Command::decode) {
                commands(command);
            }
        })
    }
}
