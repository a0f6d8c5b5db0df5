//! Attaches a connection to its session, and holds the state that the connection's loops share.

use super::memberships::Memberships;
use super::quota_drain::QuotaDrain;
use crate::log::Log;
use crate::packet::Connect;
use crate::reason::Reason;
use crate::shard::{Access, Coordinator, Shards};
use crate::state::{Client, Handle, Session, Subscription, Will};
use crate::wire::Output;
use std::sync::Arc;

/// An authenticated client that has not received its CONNACK yet.
pub(crate) struct Applicant {
    pub(crate) connect: Connect,
    pub(crate) access: Access,
    pub(crate) address: String,
}

impl Applicant {
    fn take_will(&mut self, id: u64) -> Result<Option<Will>, Reason> {
        let Some(message) = self.connect.will.take() else { return Ok(None) };
        self.access.check_publish()?;
        Ok(Some(Will {
            id,
            client_id: self.connect.client_id.clone(),
            role: self.access.role().to_owned(),
            caller: serde_json::to_vec(&self.access.identity.to_caller())
                .map_err(|_| Reason::Refused)?
                .into(),
            message: message.into(),
            delay_secs: self.connect.will_delay_secs,
            due_ms: None,
        }))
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
        let will = applicant.take_will(deps.random())?;
        let Applicant { connect, access, address } = applicant;
        let log =
            deps.logs.open(&access.namespace).await.map_err(|error| deps.report(&access.namespace, error))?;
        shard.adopt(&log);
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
            subscriptions.iter().try_for_each(|it| access.check_subscribe(&it.filter))?;
            if uses_log {
                shard.follow(&log).await?;
            }
        }
        let client = Client { role: access.role().to_owned(), address, producer: deps.random(), will };
        let (attached, write) = shard.write(|state| state.connect(&connect, client, deps.now_ms()));
        let (handle, is_resumed) = attached?;
        let memberships =
            Memberships::new(shards.clone(), access.namespace.clone(), &connect, handle.signal.clone());
        let (shard, send_lock) = (shard.clone(), tokio::sync::Mutex::new(()));
        let mut cx = Box::new(Self {
            shard,
            log,
            handle,
            connect,
            access,
            output,
            memberships,
            quota_drain: QuotaDrain::default(),
            send_lock,
            is_resumed,
            is_accepted: false,
        });
        write.durable().await?;
        cx.shard.wills_published(&cx.connect.client_id).await;
        for subscription in cx.subscriptions().unwrap_or_default().iter().filter(|it| it.is_shared()) {
            cx.memberships.resume(subscription);
        }
        cx.is_accepted = true;
        Ok(cx)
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
