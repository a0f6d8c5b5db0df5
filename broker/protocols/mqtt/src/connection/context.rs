//! Attaches a connection to its session, and holds the state that the connection's loops share.

use super::memberships::Memberships;
use super::quota_drain::QuotaDrain;
use crate::events;
use crate::log::Log;
use crate::message::Message;
use crate::names::is_reserved;
use crate::packet::Connect;
use crate::reason::Reason;
use crate::shard::{Access, Coordinator, Shards};
use crate::state::{Client, Handle, Session, Subscription, Will};
use crate::wire::Output;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How long a connection that ends or is replaced has to store the messages that it has received.
pub(super) const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated client that has not received its CONNACK yet.
pub(crate) struct Applicant {
    pub(crate) connect: Connect,
    pub(crate) access: Access,
    pub(crate) address: String,
}

impl Applicant {
    fn take_will(&mut self, id: u64, log: &Log) -> Result<Option<Will>, Reason> {
        let Some(message) = self.connect.will.take() else { return Ok(None) };
        let topic = crate::format::decode(&message.clone().into()).ok_or(Reason::Malformed)?.topic;
        self.access.publishing().check(&topic)?;
        Reason::InvalidTopicName.unless(!(log.settings().has_extensions && is_reserved(&topic)))?;
        Ok(Some(Will {
            id,
            client_id: self.connect.client_id.clone(),
            role: self.access.role().to_owned(),
            caller: serde_json::to_vec(&self.access.identity.to_caller())
                .map_err(|_| Reason::Refused)?
                .into(),
            message: message.into(),
            delay_secs: self.connect.will_delay_secs,
            ..Will::default()
        }))
    }

    /// The connect event, and the disconnect event in its stored form.
    fn events(&self, shard: &Coordinator, log: &Log) -> Option<(Message, Will)> {
        log.settings().has_events.filter(|it| *it && !shard.shard.is_full())?;
        let deps = &shard.deps;
        let [connected, disconnected] = events::of(
            &deps.core.config().cluster,
            &self.connect,
            self.access.user(),
            &self.address,
            deps.now_ms(),
        )?;
        let client_id = self.connect.client_id.clone();
        let reason = Some(Reason::ShuttingDown.in_event().to_owned());
        Some((
            connected,
            Will {
                id: deps.random(),
                client_id,
                message: crate::format::encode(&disconnected),
                reason,
                ..Will::default()
            },
        ))
    }
}

/// Lets the connection that has the session store what it has received.
async fn end_earlier_connection(shard: &Coordinator, client_id: &str, role: &str) {
    if let Some(old) = shard.with(|state| state.sessions.named(client_id)?.replaced_by(role)) {
        let _first_request_stays = old.is_replaced.set(());
        let _otherwise_cut_off =
            shard.deps.core.storage_timer().timeout(FINISH_TIMEOUT, old.closed.wait()).await;
    }
}

/// Dropping it disconnects the session.
pub(super) struct Context {
    pub(super) shard: Arc<Coordinator>,
    pub(super) log: Arc<Log>,
    pub(super) handle: Handle,
    pub(super) connect: Connect,
    pub(super) access: Access,
    pub(super) output: Arc<Output>,
    pub(super) memberships: Memberships,
    pub(super) quota_drain: QuotaDrain,
    /// Notified after a subscription below `$SYS/`.
    pub(super) wants_statistics: Notify,
    /// Held while messages are chosen and queued, and while subscriptions are added, so that SUBACK comes first.
    pub(super) send_lock: tokio::sync::Mutex<()>,
    pub(super) is_resumed: bool,
    /// A client that was never accepted has no will.
    is_accepted: bool,
}

impl Drop for Context {
    fn drop(&mut self) {
        self.shard.with(|state| state.disconnect(&self.handle, self.is_accepted, self.shard.deps.now_ms()));
    }
}

impl Context {
    /// Takes over or creates the session, and returns when it and the will are durable.
    pub(super) async fn attach(
        shards: &Arc<Shards>,
        shard: &Arc<Coordinator>,
        mut applicant: Applicant,
        output: Arc<Output>,
    ) -> Result<Box<Self>, Reason> {
        let deps = &shards.deps;
        let log =
            deps.logs.open(shard.namespace()).await.map_err(|error| deps.report(shard.namespace(), error))?;
        let will = applicant.take_will(deps.random(), &log)?;
        let events = applicant.events(shard, &log);
        let Applicant { connect, access, address } = applicant;
        let (connected, disconnected) = events.unzip();
        shard.adopt(&log);
        end_earlier_connection(shard, &connect.client_id, access.role()).await;
        let existing = shard.with(|state| {
            state
                .sessions
                .named(&connect.client_id)
                .map(|it| (it.is_durable, it.uses_log(), it.subscriptions.all().to_vec()))
        });
        let (has_rows, uses_log, subscriptions) = existing.unwrap_or_default();
        let needs_rows = connect.expiry_secs > 0 || will.is_some();
        Reason::QuotaExceeded.unless(has_rows || !needs_rows || !shard.shard.is_full())?;
        if !connect.clean_start {
            subscriptions
                .iter()
                .filter(|_| access.rules().is_none())
                .try_for_each(|it| access.check_subscribe(&it.filter))?;
            if uses_log {
                shard.follow(&log).await?;
            }
        }
        let client = Client { role: access.role().to_owned(), address, producer: deps.random(), will };
        let (attached, write) = shard.write(|state| {
            let attached = state.connect(&connect, client, deps.now_ms());
            disconnected
                .into_iter()
                .filter(|_| attached.is_ok())
                .for_each(|it| state.wills.arm(it, &mut state.changes));
            attached
        });
        let (handle, is_resumed) = attached?;
        let memberships =
            Memberships::new(shards.clone(), access.namespace.clone(), &connect, handle.signal.clone());
        let shard = shard.clone();
        let send_lock = tokio::sync::Mutex::new(());
        let mut cx = Box::new(Self {
            shard,
            log,
            handle,
            connect,
            access,
            output,
            memberships,
            quota_drain: QuotaDrain::default(),
            wants_statistics: Notify::new(),
            send_lock,
            is_resumed,
            is_accepted: false,
        });
        write.durable().await?;
        cx.shard.wills_published(&cx.connect.client_id).await;
        cx.resume_groups().await?;
        if let Some(event) = connected {
            cx.report_start(event).await;
        }
        cx.is_accepted = true;
        Ok(cx)
    }

    /// Leaves the groups whose messages the client may no longer read, so that it can still get its other messages.
    async fn resume_groups(&self) -> Result<(), Reason> {
        for subscription in self.subscriptions().unwrap_or_default().iter().filter(|it| it.is_shared()) {
            if self.access.check_subscribe(&subscription.filter).is_ok() {
                self.memberships.resume(subscription);
            } else {
                self.shard.with(|state| state.sessions.unsubscribe(&self.handle, &subscription.filter));
                self.shard.commit(|state| state.save_session(&self.handle)).await??;
            }
        }
        Ok(())
    }

    async fn report_start(&self, event: Message) {
        let stored = self.log.append(&self.shard.shard, &event, None).await;
        // A full topic must not keep out the subscribers that could empty it.
        let _reported = stored.await.map_err(|error| self.shard.deps.report(self.shard.namespace(), error));
    }

    /// Publishes the disconnect event, unless the connection has lost its session.
    pub(super) fn report_end(&self, reason: Reason) {
        self.shard.with(|state| {
            if state.sessions.attached(&self.handle).is_ok() {
                state.wills.report(&self.connect.client_id, reason.in_event(), &mut state.changes);
            }
        });
    }

    /// After a take-over, a late append could overtake those of the new connection.
    pub(super) fn check_attached(&self) -> Result<(), Reason> {
        self.handle.signal.closed.get().map_or(Ok(()), |reason| Err(*reason))
    }

    pub(super) fn subscriptions(&self) -> Result<Vec<Arc<Subscription>>, Reason> {
        self.shard.with(|state| Ok(state.sessions.attached(&self.handle)?.subscriptions.all().to_vec()))
    }

    pub(super) fn is_subscriber(&self) -> Result<bool, Reason> {
        self.shard.with(|state| {
            let session = state.sessions.attached(&self.handle)?;
            Ok(!session.subscriptions.all().is_empty() || session.uses_log())
        })
    }

    /// The number of messages that are queued for the client or in flight to it.
    pub(super) fn unacked(&self) -> Result<u64, Reason> {
        self.shard.with(|state| Ok(state.sessions.attached(&self.handle)?.unacked()))
    }

    /// Changes the session's flows without waiting for storage.
    pub(super) fn with_flows<T>(&self, change: impl FnOnce(&mut Session) -> T) -> Result<T, Reason> {
        self.shard.with(|state| state.with_flows(&self.handle, change))
    }

    /// Changes the session's flows, and waits until any steps of QoS 2 among the changes are durable.
    pub(super) async fn commit_flows<T>(&self, change: impl FnOnce(&mut Session) -> T) -> Result<T, Reason> {
        self.shard.commit(|state| state.with_flows(&self.handle, change)).await?
    }
}
