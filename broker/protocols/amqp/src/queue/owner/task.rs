//! The event loop of a queue. It handles the commands of all handles in order. Any error ends it.

use super::amendments::Amendments;
use super::dead_letters::DeadLetters;
use super::engine::{self, Outlet};
use super::placement::Placement;
use super::progress::{Settlements, oldest_deliveries};
use super::store::Store;
use super::traffic::Traffic;
use super::ttls::Ttls;
use super::writer::{Publish, QueueWriter};
use crate::entry::Message;
use crate::queue::link::{Call, Command, Notice, Notices};
use crate::queue::protocol::Protocol;
use crate::queue::types::{
    ConsumerOptions, DeleteIf, Outcome, Overflow, QueueError, QueueSpec, Room, Settings,
};
use bytes::Bytes;
use futures::future::OptionFuture;
use geminga_broker_gateway::home::Home;
use geminga_broker_gateway::slow_store::EXTENDED_MAX;
use geminga_broker_gateway::{Core, QueueEvent};
use geminga_broker_queue::{ConsumerId, DeathReason, Demand, Feedback, Stats};
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rules::stored_message::StoredMessage;
use geminga_common::clock::Mono;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// How long consumers have to return after a move or a lost link, before the queue may delete itself.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// How long a requested deletion waits for the dead letters, whose target may keep refusing them.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(10);

/// A request to delete the queue, which waits for its dead letters.
struct Deletion {
    /// The ids of its link and its call.
    key: (u64, u64),
    condition: DeleteIf,
    asked_at: Mono,
    deadline: Mono,
}
/// How long a queue that seems idle waits for its appends, and one that is due for its dead letters.
const FLUSH_WAIT: Duration = Duration::from_millis(100);

pub(super) type Links = BTreeMap<u64, Notices>;

/// Each names its link.
pub(super) enum Input {
    Attach(u64, Notices),
    Command(u64, Command, Bytes),
    Detach(u64),
}

impl Input {
    pub(super) fn attached(&self) -> Option<(u64, Notices)> {
        if let Self::Attach(link, notices) = self { Some((*link, notices.clone())) } else { None }
    }
}

/// The part of an idle queue that stays in memory.
pub(super) struct Idle {
    pub(super) delete_at: Mono,
    /// When the queue or its first message expires.
    pub(super) due: Mono,
    /// The end of its topic.
    pub(super) end: u64,
}

pub(super) struct Task<'a> {
    spec: &'a QueueSpec,
    /// Replaces the settings in `spec`.
    settings: Settings,
    core: &'a Arc<Core>,
    protocol: &'a dyn Protocol,
    /// Whether the queue is in memory, on the broker that is its home.
    pub(super) is_at_home: bool,
    placement: Placement,
    has_moved: bool,
    store: Store,
    ttls: Ttls,
    dead_letters: DeadLetters<'a>,
    events: (mpsc::Sender<QueueEvent>, mpsc::Receiver<QueueEvent>),
    traffic: Traffic,
    settlements: Settlements,
    amendments: Amendments,
    /// Saves their lock for each acknowledgement.
    has_amendments: bool,
    writer: &'a QueueWriter,
    links: &'a mut Links,
    /// Each with whether it is exclusive.
    consumers: BTreeMap<ConsumerId, bool>,
    /// The ready messages and bytes, if only publishes were handled since they were counted.
    counted: Option<(u64, u64)>,
    /// The messages and bytes that were admitted and may not be in the backlog yet.
    admitted: (u64, u64),
    /// The `delete` calls that wait for dead letters, with their deadlines.
    deletions: VecDeque<Deletion>,
    /// When the queue is deleted unless it has a consumer.
    delete_at: Mono,
    /// Consumers may be reconnecting, so the queue does not delete itself before this time.
    keep_until: Mono,
    maintain_at: Mono,
    /// The time of the last command or new message.
    used_at: Mono,
    /// The end of the topic at the last maintenance.
    end: u64,
}

/// The messages of a queue, and the channel on which their engine reports.
pub(super) struct OpenedQueue {
    pub(super) store: Store,
    pub(super) ttls: Ttls,
    pub(super) events: (mpsc::Sender<QueueEvent>, mpsc::Receiver<QueueEvent>),
    pub(super) placement: Placement,
    /// For a queue in memory, whether it has lost its home.
    pub(super) has_moved: bool,
}

impl<'a> Task<'a> {
    pub(super) fn new(
        core: &'a Arc<Core>,
        spec: &'a QueueSpec,
        protocol: &'a dyn Protocol,
        OpenedQueue { store, ttls, events, placement, has_moved }: OpenedQueue,
        writer: &'a QueueWriter,
        links: &'a mut Links,
    ) -> Self {
        let now = core.clock().mono();
        Self {
            spec,
            settings: spec.settings,
            traffic: Traffic::new(now),
            settlements: Settlements::new(core.clock().wall_ms()),
            amendments: Amendments::default(),
            has_amendments: false,
            core,
            protocol,
            is_at_home: !spec.durable && Home(core).is(spec.home),
            placement,
            has_moved,
            end: store.durable().map_or(0, |it| it.reader.peek_bounds().stable),
            store,
            ttls,
            dead_letters: DeadLetters::new(protocol, spec),
            events,
            writer,
            links,
            consumers: BTreeMap::new(),
            counted: None,
            admitted: (0, 0),
            deletions: VecDeque::new(),
            delete_at: Mono::MAX,
            keep_until: Mono::ZERO,
            maintain_at: now + MAINTENANCE_INTERVAL,
            used_at: now,
        }
    }

    fn now(&self) -> Mono {
        self.core.clock().mono()
    }

    async fn stats(&mut self) -> Result<Stats, QueueError> {
        let stats = Box::pin(self.store.stats(&**self.core.clock())).await?;
        Ok(Stats { dying: stats.dying.max(self.dead_letters.is_busy().into()), ..stats })
    }

    /// The counts for a client.
    async fn report(&mut self) -> Result<crate::queue::types::Stats, QueueError> {
        let stats = self.stats().await?;

        Ok(self.traffic.complete(engine::counts(&stats), self.now()))
    }

    async fn reconfigure(&mut self, settings: Settings) -> Result<(), QueueError> {
        self.ttls.change(&settings, self.core.clock().wall_ms()).await?;
        let old = std::mem::replace(&mut self.settings, settings);
        if old.expires_ms != settings.expires_ms {
            self.restart_expiry(Duration::ZERO);
        }
        if old != settings {
            let config = engine::config(&settings, &self.ttls, self.events.0.clone());
            self.store.run(move |engine| config.apply_to(engine));
        }
        Ok(())
    }

    fn restart_expiry(&mut self, grace: Duration) {
        self.delete_at =
            self.settings.expires_ms.map_or(Mono::MAX, |it| self.now() + grace + Duration::from_millis(it));
    }

    /// Returns when the queue is idle. `delete_at` is from its previous run, if that ended so.
    pub(super) async fn run(
        mut self,
        inputs: &Mailbox<Input>,
        delete_at: Option<Mono>,
    ) -> Result<Idle, QueueError> {
        self.restart_expiry(RECONNECT_GRACE);
        if let Some(delete_at) = delete_at {
            self.delete_at = delete_at;
        } else if self.store.durable().is_some_and(|store| !store.is_new) {
            self.keep_until = self.now() + RECONNECT_GRACE;
        }
        // Its broker has left, so its consumers are gone unless they reconnect from another one.
        if self.spec.auto_delete && !self.spec.durable && self.has_moved {
            self.delete_at = self.now() + RECONNECT_GRACE;
        }
        loop {
            let wait = self
                .store
                .advance(&**self.core.clock())
                .await
                .min(self.next_timer().saturating_sub(self.now()));
            self.counted = None;
            let mut is_used = true;
            tokio::select! {
                batch = inputs.take_all() => {
                    // These links must be closed even if an earlier input ends the queue.
                    self.links.extend(batch.iter().filter_map(Input::attached));
                    is_used = batch.iter().any(|it| matches!(it, Input::Command(..)));
                    for input in batch {
                        self.handle(input).await?;
                    }
                    self.settlements.stamp(&**self.core.clock());
                }
                Some(event) = self.events.1.recv() => self.add_dead_letters(dead_letters_of(event)?),
                indexes = self.dead_letters.stored() => {
                    self.store.run(|engine| indexes.into_iter().for_each(|it| engine.dead_letter_stored(it)));
                }
                () = self.writer.ended.cancelled() => return Err(QueueError::Unavailable),
                () = tokio::time::sleep(wait) => is_used = false,
            }
            if is_used {
                self.used_at = self.now();
            }
            if self.now() >= self.maintain_at {
                Box::pin(self.maintain()).await?;
                if let Some(idle) = Box::pin(self.try_release()).await? {
                    return Ok(idle);
                }
            }
            self.answer_deletions().await?;
            self.delete_if_due().await?;
        }
    }

    fn add_dead_letters(&mut self, mut letters: Vec<(u64, StoredMessage, DeathReason)>) {
        for (index, message, _) in letters.iter_mut().filter(|_| self.has_amendments) {
            (message.payload, _) = self.amendments.apply(*index, std::mem::take(&mut message.payload));
            self.amendments.remove(*index);
        }
        self.dead_letters.add(letters);
    }

    fn next_timer(&self) -> Mono {
        let deletion = self.consumers.is_empty().then_some(self.delete_at.max(self.keep_until));
        deletion
            .into_iter()
            .chain(self.deletions.front().map(|it| it.deadline))
            .fold(self.next_maintenance(), Mono::min)
    }

    /// A queue that nobody has used since its last maintenance needs the next one only after the idle time.
    fn next_maintenance(&self) -> Mono {
        let core = self.core;
        let last = self.maintain_at - MAINTENANCE_INTERVAL;
        let may_end = self.links.is_empty() || (!self.spec.durable && !self.is_at_home);
        if may_end || last < self.used_at + MAINTENANCE_INTERVAL {
            return self.maintain_at;
        }
        self.maintain_at.max(last + core.config().idle_timeout())
    }

    /// Ends a durable queue that is unused and has no deadline within the idle time.
    async fn try_release(&mut self) -> Result<Option<Idle>, QueueError> {
        let Some(end) = self.store.durable().map(|it| it.reader.peek_bounds().stable) else {
            return Ok(None);
        };
        if std::mem::replace(&mut self.end, end) != end {
            self.used_at = self.now();
        }
        let idle_time = self.core.config().idle_timeout();
        let is_unused =
            self.consumers.is_empty() && self.deletions.is_empty() && self.now() >= self.used_at + idle_time;
        if !is_unused || tokio::time::timeout(FLUSH_WAIT, self.writer.flush()).await.is_err() {
            return Ok(None);
        }
        let stats = self.stats().await?;
        let now_ms = self.core.clock().wall_ms();
        let wait = stats.wake_ms.map_or(Duration::MAX, |at| Duration::from_millis(at.saturating_sub(now_ms)));
        let due = self.now().saturating_add(wait).min(self.delete_at);
        let is_idle = stats.held + stats.dying + stats.polls == 0 && due > self.now() + idle_time;
        Ok(is_idle.then_some(Idle { delete_at: self.delete_at, due, end }))
    }

    async fn maintain(&mut self) -> Result<(), QueueError> {
        self.maintain_at = self.now() + MAINTENANCE_INTERVAL;
        if self.links.is_empty() {
            let has_namespace = self.core.catalog().policies(self.spec.topic.namespace()).is_some();
            match self.protocol.settings(self.spec).await {
                Ok(settings) => self.reconfigure(settings).await?,
                // A queue in memory cannot be loaded again, so it stays while its declaration is unknown.
                Err(QueueError::Unavailable) if !self.spec.durable && has_namespace => {}
                Err(_) => return Err(QueueError::Unavailable),
            }
        }
        self.traffic.complete(Default::default(), self.now());
        if self.spec.durable {
            return Ok(());
        }
        if self.placement.is_elsewhere().await == Ok(true) {
            return Err(QueueError::Unavailable);
        }
        if !self.is_at_home {
            // The queue has started below cluster level 9.
            let _repeated_after_an_error = self.placement.adopt().await;
        }
        Ok(())
    }

    async fn handle(&mut self, input: Input) -> Result<(), QueueError> {
        self.counted.take_if(|_| {
            !matches!(input, Input::Command(_, Command::Publish(_) | Command::Move(_) | Command::Offer(_), _))
        });
        match input {
            Input::Attach(..) => {}
            Input::Detach(link) => {
                self.links.remove(&link);
                self.settlements.remove(link);
                self.remove_consumers(move |id| id.0 == link, RECONNECT_GRACE);
                self.store.run(move |it| engine::requeue_all(it, link));
            }
            Input::Command(link, command, payload) => {
                let Some(notices) = self.links.get(&link) else { return Ok(()) };
                match command {
                    Command::Publish(id) | Command::Move(id) | Command::Offer(id) => {
                        let message =
                            Publish { id, arrival: command.arrival(), payload, link: notices.clone() };
                        self.publish(message, matches!(command, Command::Offer(_))).await?
                    }
                    Command::Call(id, call) => Box::pin(self.call((link, id), call, notices.clone())).await?,
                    Command::Credit { consumer, messages, bytes } => {
                        self.store.apply(Feedback::Credit((link, consumer), messages, bytes))
                    }
                    Command::Settle(index, outcome) => {
                        self.settlements.add(link);
                        self.traffic.acked += u64::from(matches!(outcome, Outcome::Ack));
                        if self.has_amendments && outcome == Outcome::Ack {
                            self.amendments.remove(index);
                        }
                        self.store.apply(engine::settlement(link, index, outcome));
                    }
                    Command::Amend { index, has_failed } => {
                        self.has_amendments = true;
                        self.amendments.add(index, has_failed, &payload);
                    }
                    Command::Drain { consumer, at_once } => {
                        self.store.run(move |engine| engine.consumers.drain((link, consumer), at_once));
                    }
                    Command::Cancel(consumer) => {
                        self.remove_consumers(move |id| id == (link, consumer), Duration::ZERO);
                        self.delete_if_due().await?;
                    }
                }
            }
        }
        Ok(())
    }

    fn remove_consumers(
        &mut self,
        is_removed: impl Fn(ConsumerId) -> bool + Send + 'static,
        grace: Duration,
    ) {
        if self.consumers.extract_if(.., |id, _| is_removed(*id)).count() > 0 {
            self.keep_until = self.keep_until.max(self.now() + grace);
            match self.consumers.is_empty() {
                true if self.spec.auto_delete => self.delete_at = self.now() + grace,
                true => self.restart_expiry(grace),
                false => {}
            }
        }
        self.store.run(|engine| engine.consumers.remove(is_removed));
    }

    async fn publish(&mut self, message: Publish, is_offer: bool) -> Result<(), QueueError> {
        let overflow = if is_offer { Overflow::Reject } else { self.settings.overflow };
        if overflow == Overflow::DropHead && self.settings.is_limited() {
            // An upper bound, for the offers that follow.
            self.admitted = (self.admitted.0 + 1, self.admitted.1 + message.payload.len() as u64);
        }
        if overflow != Overflow::DropHead && !self.admit(&message.payload).await? {
            message.confirm(Err(QueueError::Full));
            if !is_offer && self.settings.dead_letters_refused() {
                self.dead_letters.refuse(message.payload);
            }
        } else if let Store::Transient(it) = &mut self.store
            && let Err(error) = it.push(message.payload.clone()).await
        {
            message.confirm(Err(error));
        } else {
            self.traffic.published += 1;
            self.writer.publish(message);
        }
        Ok(())
    }

    /// Whether a message fits. Near the limit it waits for the appends in progress, so that the count is exact.
    async fn admit(&mut self, payload: &Bytes) -> Result<bool, QueueError> {
        let size = Message::decode(payload).map_or(0, |message| message.body.len() as u64);
        let limits = self.settings;
        let fits = |count, max: Option<u64>| max.is_none_or(|max| count <= max);
        while limits.is_limited() {
            let ready = match self.counted {
                Some(ready) => ready,
                None => self
                    .stats()
                    .await
                    .map(|it| *self.counted.insert((length(&limits, &it), it.ready_bytes)))?,
            };
            let with_it = (self.admitted.0 + 1, self.admitted.1 + size);
            if fits(ready.0 + with_it.0, limits.max_length) && fits(ready.1 + with_it.1, limits.max_bytes) {
                self.admitted = with_it;
                return Ok(true);
            }
            if std::mem::take(&mut self.admitted).0 == 0 {
                return Ok(false);
            }
            self.writer.flush().await;
            self.counted = None;
        }
        Ok(true)
    }

    async fn room(&mut self) -> Result<Room, QueueError> {
        self.writer.flush().await;
        let stats = self.stats().await?;
        let quota =
            OptionFuture::from(self.store.durable().map(|store| store.log.topic().room_under_quota()));
        let limits = &self.settings;
        Ok(Room {
            messages: limits.max_length.map(|max| max.saturating_sub(length(limits, &stats))),
            body_bytes: limits.max_bytes.map(|max| max.saturating_sub(stats.ready_bytes)),
            stored_bytes: quota.await.transpose()?.flatten(),
        })
    }

    async fn call(&mut self, key: ConsumerId, call: Call, notices: Notices) -> Result<(), QueueError> {
        let answer =
            |result: Result<_, _>| notices.send(Notice::Answer(key.1, result.map(|it| (it, None))).into());
        let shows_count = self.settings.delivery_limit.is_some() || self.settings.is_quorum();
        let is_get = matches!(call, Call::Get);
        let outlet = Outlet {
            notices: notices.clone(),
            id: key.1,
            shows_count,
            is_get,
            found: None,
            delivered: self.traffic.delivered.clone(),
            amendments: self.amendments.clone(),
        };
        if matches!(call, Call::Touch | Call::Get) {
            self.restart_expiry(Duration::ZERO);
        }
        match call {
            Call::Stats | Call::Touch => answer(Ok(self.report().await?)),
            Call::AckProgress => {
                let mut stats = self.report().await?;
                let (reply, oldest) = oneshot::channel();
                self.store.run(|engine| drop(reply.send(oldest_deliveries(engine))));
                let oldest = oldest.await.map_err(|_| QueueError::Unavailable)?;
                stats.progress = Some(self.settlements.progress(oldest, &**self.core.clock()));
                answer(Ok(stats));
            }
            Call::Room => {
                let mut stats = self.report().await?;
                stats.room = Some(self.room().await?);
                answer(Ok(stats));
            }
            Call::Reconfigure => {
                let settings = self.protocol.settings(self.spec).await?;
                self.reconfigure(settings).await?;
                answer(Ok(self.report().await?));
            }
            Call::Get => {
                self.store.run(move |it| it.consumers.poll(key, Demand::default(), 0, Box::new(outlet)))
            }
            Call::Consume(options, _)
                if self.consumers.values().next().is_some_and(|other| *other || options.exclusive) =>
            {
                answer(Err(QueueError::ExclusiveConsumer))
            }
            Call::Consume(ConsumerOptions { exclusive, priority, credit, .. }, bytes) => {
                answer(Ok(self.report().await?));
                self.consumers.insert(key, exclusive);
                let demand = Demand { messages: credit, bytes, priority, lease_ms: None };
                self.store.run(move |engine| engine.consumers.add(key, demand, Box::new(outlet)));
            }
            Call::Purge => {
                let before = self.report().await?;
                if self.settings.keeps_dead_letters {
                    self.dead_letters = DeadLetters::new(self.protocol, self.spec);
                    while let Ok(event) = self.events.1.try_recv() {
                        dead_letters_of(event)?;
                    }
                    self.store.run(|engine| engine.purge_with_dead_letters());
                }
                self.store.purge().await?;
                answer(Ok(engine::dropped(before)));
            }
            Call::Delete(condition) => {
                let asked_at = self.now();
                self.deletions.push_back(Deletion {
                    key,
                    condition,
                    asked_at,
                    deadline: asked_at + DEAD_LETTER_WAIT,
                });
                self.answer_deletions().await?;
            }
        }
        Ok(())
    }

    async fn answer_deletions(&mut self) -> Result<(), QueueError> {
        while let Some(&Deletion { key: (link, id), condition, asked_at, deadline }) = self.deletions.front()
        {
            let stats = self.stats().await?;
            let result = if condition.unused && stats.consumers > 0 {
                Err(QueueError::InUse)
            } else if condition.empty && stats.ready + stats.deferred > 0 {
                Err(QueueError::NotEmpty)
            } else if stats.dying > 0 && self.now() < deadline {
                break;
            } else if stats.dying > 0
                && deadline < asked_at + EXTENDED_MAX
                && self.core.storage_timer().is_store_slow()
            {
                self.deletions[0].deadline = self.now() + DEAD_LETTER_WAIT;
                break;
            } else {
                Box::pin(self.delete()).await?;
                Ok((engine::dropped(engine::counts(&stats)), None))
            };
            let is_deleted = result.is_ok();
            if let Some(notices) = self.links.get(&link) {
                notices.send(Notice::Answer(id, result).into());
            }
            if is_deleted {
                return Err(QueueError::Deleted);
            }
            self.deletions.pop_front();
        }
        Ok(())
    }

    async fn delete_if_due(&mut self) -> Result<(), QueueError> {
        if !self.consumers.is_empty() || self.now() < self.delete_at.max(self.keep_until) {
            return Ok(());
        }
        if self.stats().await?.dying > 0 {
            self.keep_until = self.now() + FLUSH_WAIT;
            return Ok(());
        }
        // Otherwise the declaration belongs to a newer copy, which may have consumers.
        if self.is_at_home && !Box::pin(Home(self.core).is_still(self.spec.home)).await {
            return Err(QueueError::Unavailable);
        }
        Box::pin(self.delete()).await.and(Err(QueueError::Deleted))
    }

    /// Deletes the messages before the declaration, so that a later queue of this name cannot find them.
    async fn delete(&mut self) -> Result<(), QueueError> {
        self.writer.close().await;
        OptionFuture::from(self.store.durable().map(|store| store.delete())).await.transpose()?;
        self.protocol.deleted(self.spec).await;
        Ok(())
    }
}

/// The messages that count towards the length limit.
fn length(limits: &Settings, stats: &Stats) -> u64 {
    stats.ready + if limits.keeps_dead_letters { stats.dying } else { 0 }
}

fn dead_letters_of(event: QueueEvent) -> Result<Vec<(u64, StoredMessage, DeathReason)>, QueueError> {
    match event {
        QueueEvent::DeadLetters(letters) => Ok(letters),
        QueueEvent::Reached(_) => Ok(Vec::new()),
        QueueEvent::Closed => Err(QueueError::Unavailable),
    }
}
