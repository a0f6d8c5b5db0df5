//! The state of a shard, and the life cycle of its sessions.

use super::groups::Groups;
use super::parked::Parked;
use super::rows::{Changes, GroupRow, Member, ProgressRow, SessionRow, Subscription, Will, index_of};
use super::session::{Attachment, Session, Signal};
use super::sessions::{Handle, Sessions};
use super::wills::Wills;
use crate::packet::Connect;
use crate::reason::Reason;
use std::sync::Arc;

/// An authenticated client that asks for its session.
#[derive(Default)]
pub(crate) struct Client {
    /// Empty if authentication is off.
    pub(crate) role: String,
    pub(crate) address: String,
    /// A random number, for the case that the session is new.
    pub(crate) producer: u64,
    pub(crate) will: Option<Will>,
}

#[derive(Default)]
pub(crate) struct ShardState {
    pub(crate) sessions: Sessions,
    pub(crate) groups: Groups,
    pub(crate) wills: Wills,
    pub(crate) parked: Parked,
    /// The driver writes these after each call.
    pub(crate) changes: Changes,
    /// The log, and the next index to match in each partition.
    pub(super) progress: ProgressRow,
    pub(super) saved_progress: ProgressRow,
    /// The end of the log when matching started. An earlier owner may have sent the QoS 0 messages below it.
    pub(super) replay_end: Vec<u64>,
}

impl ShardState {
    /// Raises indexes to the positions up to which the log is matched.
    fn not_before_positions(&self, indexes: &[u64]) -> Vec<u64> {
        (0..)
            .zip(&self.progress.positions)
            .map(|(partition, at)| index_of(indexes, partition).max(*at))
            .collect()
    }

    /// Attaches a connection to its session, and returns whether the session existed.
    pub(crate) fn connect(
        &mut self,
        connect: &Connect,
        client: Client,
        now_ms: u64,
    ) -> Result<(Handle, bool), Reason> {
        let id = &connect.client_id;
        let Client { role, address, producer, will } = client;
        self.expire(now_ms);

        Reason::NotAuthorized.unless(self.sessions.named(id).is_none_or(|it| it.is_open_to(&role)))?;
        if let Some(key) = self.sessions.key_of(id) {
            self.detach(key, Reason::TakenOver, now_ms);
            if connect.clean_start {
                self.sessions.remove(key, &mut self.changes);
            }
        }
        let resumed = self.sessions.key_of(id);
        self.wills.reconnect(id, &role, resumed.is_some(), &mut self.changes);
        let key = resumed.unwrap_or_else(|| {
            self.sessions.insert(
                id,
                SessionRow { producer, ..SessionRow::default() },
                connect.expiry_secs > 0,
            )
        });
        let handle = Handle { key, signal: Arc::default() };
        let live_from = self.not_before_positions(&self.replay_end);
        if let Some(at_ms) = self.sessions.attached(&handle)?.expires_ms() {
            self.sessions.expiries.remove(&(at_ms, key));
        }
        let session = self.sessions.attached(&handle)?;
        session.role = role;
        session.expiry_secs = connect.expiry_secs;
        session.disconnected_ms = None;
        session.attachment = Some(Attachment { signal: handle.signal.clone(), address });
        session.backlog.connect(live_from);
        session.outbound.connect(connect.receive_max);
        session.save(&mut self.changes);
        if let Some(will) = will {
            self.wills.arm(will, &mut self.changes);
        }
        Ok((handle, resumed.is_some()))
    }

    /// Ends a connection, unless it has already lost its session.
    pub(crate) fn disconnect(&mut self, handle: &Handle, keeps_will: bool, now_ms: u64) {
        let Ok(session) = self.sessions.attached(handle) else { return };
        if !keeps_will {
            self.wills.cancel(&session.client_id, &mut self.changes);
        }
        self.detach(handle.key, Reason::Closed, now_ms);
    }

    pub(super) fn detach(&mut self, key: u64, reason: Reason, now_ms: u64) {
        let Some(session) = self.sessions.by_key.get_mut(&key) else { return };
        let Some(attachment) = session.attachment.take() else { return };
        let _first_reason_stays = attachment.signal.closed.set(reason);
        self.wills.report(&session.client_id, reason.in_event(), &mut self.changes);
        self.wills.disconnect(&session.client_id, session.expiry_secs, now_ms, &mut self.changes);
        if session.expiry_secs == 0 {
            return self.sessions.remove(key, &mut self.changes);
        }
        session.disconnected_ms = Some(now_ms);
        session.backlog.disconnect();
        session.outbound.disconnect();
        session.scans.unload();
        session.save(&mut self.changes);
        self.sessions.dirty.remove(&key);
        self.sessions.expiries.extend(session.expires_ms().map(|at_ms| (at_ms, key)));
    }

    /// Ends a session for an administrator, and returns whether it existed.
    pub(crate) fn delete(&mut self, client_id: &str, now_ms: u64) -> bool {
        let Some(key) = self.sessions.key_of(client_id) else { return false };
        self.detach(key, Reason::AdministrativeAction, now_ms);
        self.wills.fire(client_id, &mut self.changes);
        self.sessions.remove(key, &mut self.changes);
        true
    }

    /// Fires the wills and ends the sessions that are due.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.wills.fire_due(now_ms, &mut self.changes);
        while let Some(&(_, key)) = self.sessions.expiries.first().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.sessions.remove(key, &mut self.changes);
        }
    }

    /// When [`Self::expire`] next has work.
    pub(crate) fn next_timer_ms(&self) -> Option<u64> {
        self.sessions
            .expiries
            .first()
            .map(|(at_ms, _)| *at_ms)
            .into_iter()
            .chain(self.wills.next_due_ms())
            .min()
    }

    /// Changes a session's flows. They are written now if [`Session::must_save`] is set, else at the next flush.
    pub(crate) fn with_flows<T>(
        &mut self,
        handle: &Handle,
        change: impl FnOnce(&mut Session) -> T,
    ) -> Result<T, Reason> {
        let session = self.sessions.attached(handle)?;
        let result = change(session);
        if std::mem::take(&mut session.must_save) && session.is_durable {
            session.save_flows(&mut self.changes);
            self.sessions.dirty.remove(&handle.key);
        } else if session.is_durable {
            self.sessions.dirty.insert(handle.key);
        }
        Ok(result)
    }

    /// Adds or replaces a subscription; [`Self::save_session`] must follow. A new subscription starts at `ends`, the
    /// end of the log when SUBSCRIBE arrived, even if the shard has matched further since. It gets retained messages if
    /// `scanned_generation` names the routing of that time.
    pub(crate) fn subscribe(
        &mut self,
        handle: &Handle,
        mut new: Subscription,
        ends: &[Option<u64>],
        scanned_generation: Option<u32>,
    ) -> Result<(), Reason> {
        new.from = self.start_after(ends);
        let session = self.sessions.attached(handle)?;
        let mut below = new.from.clone();
        if let Some(old) = session.subscriptions.get(&new.filter) {
            new.from = old.from.clone();
            new.token = old.token;
            new.has_own_row = old.has_own_row;
            if scanned_generation.is_some() {
                session.scans.cancel(&new.filter);
            }
        } else {
            session.subscriptions.check_room(&new)?;
            for ((partition, from), end) in (0..).zip(&mut below).zip(ends) {
                let end = end.map(|end| end.max(self.parked.first_unplanned(partition)));
                if let Some(end) = end.filter(|end| end < from && !new.is_shared()) {
                    *from = session.backlog.match_again(partition, end..*from);
                    session.is_backlog_dirty = true;
                }
            }
            new.from.clone_from(&below);
        }
        if let Some(generation) = scanned_generation {
            session.scans.start(&new.filter, below, generation);
        }
        session.subscriptions.unsaved.extend(new.has_own_row.then(|| new.filter.clone()));
        self.sessions.subscribe(handle.key, new);
        Ok(())
    }

    fn start_after(&self, ends: &[Option<u64>]) -> Vec<u64> {
        self.not_before_positions(&ends.iter().map(|end| end.unwrap_or(0)).collect::<Vec<_>>())
    }

    pub(crate) fn save_session(&mut self, handle: &Handle) -> Result<(), Reason> {
        let session = self.sessions.attached(handle)?;
        session.save(&mut self.changes);
        session.save_backlog(&mut self.changes);
        Ok(())
    }

    /// Connects a member to a shared subscription. A new group starts at `ends`.
    pub(crate) fn join(
        &mut self,
        name: &str,
        member: &Member,
        receive_max: u16,
        ends: &[Option<u64>],
    ) -> Result<Arc<Signal>, Reason> {
        let from = self.start_after(ends);
        let live_from = self.not_before_positions(&self.replay_end);
        let group = self.groups.get_or_insert(name, GroupRow { from, ..GroupRow::default() });
        let signal = group.join(member, receive_max, &mut self.changes)?;
        group.backlog.connect(live_from);
        Ok(signal)
    }
}
