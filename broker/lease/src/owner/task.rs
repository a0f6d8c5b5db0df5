//! The task of one subscription on one partition. It serves the polls of all links in order of arrival.

use super::backlog::Backlog;
use super::input::{Input, Link};
use crate::error::{LeaseError, Result};
use crate::link::{LeaseRequest, Notice, Outlet, Request, Response};
use crate::types::{Delivery, Poll, SubscribeOptions, SubscriptionStats, is_paused, topic_properties};
use geminga_broker_core::Core;
use geminga_broker_core::mailbox::Inbox;
use geminga_broker_core::topic::QueueReporter;
use geminga_common::clock::Mono;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Prefetched messages may be delivered for this long after a pause, a skip or their expiry.
pub(crate) const STATUS_AGE_MAX: Duration = Duration::from_millis(100);
/// How often the status is read while polls wait although the task has messages.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Without requests, leases, delays and standing links, the task ends after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// A poll with another FIFO setting restarts a task of this age. Links that disagree thus still make progress.
const MODE_AGE_MIN: Duration = Duration::from_secs(2);
/// The leases of a standing link end this long after it, so that a handle can reconnect and repeat its requests.
const DETACH_GRACE: Duration = Duration::from_secs(2);
/// The longest lease, delay and wait.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

struct Waiting {
    link: u64,
    id: u64,
    outlet: Arc<Outlet>,
    poll: Poll,
    until: Mono,
}

impl Waiting {
    fn answer(&self, deliveries: Result<Vec<Delivery>>) {
        self.outlet.answer(self.id, deliveries.map(Response::Deliveries));
    }
}

pub(super) struct Task {
    core: Arc<Core>,
    options: SubscribeOptions,
    backlog: Backlog,
    links: HashMap<u64, Link>,
    polls: VecDeque<Waiting>,
    /// No poll's wait ends before this time.
    polls_until: Mono,
    is_paused: bool,
    status_at: Mono,
    started_at: Mono,
    used_at: Mono,
    now: Mono,
}

impl Task {
    pub(super) fn new(core: Arc<Core>, options: SubscribeOptions, backlog: Backlog) -> Self {
        let now = core.clock().mono();
        Self {
            core,
            options,
            backlog,
            links: HashMap::new(),
            polls: VecDeque::new(),
            polls_until: Mono::MAX,
            is_paused: false,
            status_at: now,
            started_at: now,
            used_at: now,
            now,
        }
    }

    pub(super) async fn run(mut self, inbox: &Inbox<Input>) {
        let result = self.serve(inbox).await;
        self.backlog.flush();
        self.announce_position();
        if let Err(error) = result {
            tracing::debug!(subscription = ?self.options.name, %error, "the leases of a subscription have ended");
            self.links.values().for_each(|link| link.outlet.fail(error.clone()));
        }
    }

    async fn serve(&mut self, inbox: &Inbox<Input>) -> Result<()> {
        self.read_status().await?;
        let mut reporter = QueueReporter::new(&self.backlog.feed.reader.topic.0, self.options.name.clone());
        let (mut inputs, mut timer_at) = (Vec::new(), self.now);
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            tokio::select! {
                biased;
                () = inbox.take(&mut inputs) => {}
                () = &mut timer => timer_at = Mono::MAX,
            }
            self.now = self.core.clock().mono();
            for input in inputs.drain(..) {
                self.handle(input).await?;
            }
            self.backlog.window.expire(self.now);
            self.serve_polls().await?;
            self.backlog.flush();
            // The dispatcher counts this task as one consumer.
            reporter.set_consumers(self.links.len().saturating_sub(1));
            if self.is_finished() {
                return Ok(());
            }
            // The timer only moves forward by firing, which is cheaper than resetting it in each turn.
            let wake_at = self.wake_at();
            if wake_at < timer_at {
                timer_at = wake_at;
                timer.as_mut().reset(Instant::now() + wake_at.saturating_sub(self.core.clock().mono()));
            }
            tokio::task::consume_budget().await;
        }
    }

    fn is_finished(&mut self) -> bool {
        let has_timers = self.backlog.window.next_timer().is_some();
        if self.links.is_empty() && !(self.options.durable && has_timers) {
            return true;
        }
        if self.now < self.used_at + IDLE_TIMEOUT {
            return false;
        }
        self.used_at = self.now;
        !has_timers && self.polls.is_empty() && !self.links.values().any(|link| link.consume.is_standing)
    }

    /// Whether polls wait that the end of a pause, or the expiry of a message that blocks others, could serve.
    fn is_stalled(&self) -> bool {
        !self.polls.is_empty() && (self.backlog.window.first().is_some() || self.backlog.has_candidates())
    }

    fn wake_at(&self) -> Mono {
        let recheck = self.is_stalled().then(|| self.status_at + RECHECK_INTERVAL);
        let times = [self.backlog.window.next_timer(), recheck, Some(self.polls_until)];
        times.into_iter().flatten().fold(self.used_at + IDLE_TIMEOUT, Mono::min)
    }

    fn after(&self, duration: Duration) -> Mono {
        self.now + duration.min(DURATION_MAX)
    }

    async fn read_status(&mut self) -> Result<()> {
        let topic = &self.backlog.feed.reader.topic;
        let (floor, properties) = topic.status(self.options.name.clone()).await?;
        self.is_paused = is_paused(&properties) || is_paused(&topic_properties(&self.core, topic.0.name()));
        self.status_at = self.now;
        self.backlog.set_floor(floor);
        self.announce_position();
        Ok(())
    }

    fn announce_position(&self) {
        if !self.options.durable {
            let position = self.backlog.resume_position();
            self.links.values().for_each(|link| (link.outlet.notices)(Notice::ResumeAt(position)));
        }
    }

    async fn handle(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Attach(_, link) if link.consume.options.durable != self.options.durable => {
                link.outlet
                    .fail(LeaseError::Refused("the subscription exists with another durability".into()));
            }
            Input::Attach(id, link) => {
                (link.outlet.notices)(Notice::ResumeAt(self.backlog.resume_position()));
                self.links.insert(id, link);
            }
            Input::Detach(id) => {
                if self.links.remove(&id).is_some_and(|link| link.consume.is_standing) {
                    self.backlog.window.shorten(id, self.after(DETACH_GRACE));
                }
                self.polls.retain(|waiting| waiting.link != id);
            }
            Input::Command(link, (id, Request::Lease(request))) => self.request(link, id, request).await?,
            Input::Command(link, (id, _)) => {
                self.links.get(&link).into_iter().for_each(|link| link.outlet.answer(id, Ok(Response::Done)));
            }
            Input::Entries(entries) => self.backlog.feed.entries.extend(entries),
            Input::Full(wake) => self.backlog.feed.wake = Some(wake),
            // The status tells a deletion from a move or a seek.
            Input::Closed => return self.read_status().await.and(Err(LeaseError::not_ready())),
            Input::Stats(reply) => {
                self.backlog.flush();
                self.read_status().await?;
                self.backlog.window.expire(self.now);
                let (stats, entries) = self.backlog.stats();
                _ = reply.send((SubscriptionStats { receivers: self.links.len() as u64, ..stats }, entries));
            }
        }
        Ok(())
    }

    async fn request(&mut self, link: u64, id: u64, request: LeaseRequest) -> Result<()> {
        let Some(Link { outlet, consume, .. }) = self.links.get(&link) else { return Ok(()) };
        let done =
            |is_done: bool| outlet.answer(id, is_done.then_some(Response::Done).ok_or(LeaseError::NotLeased));
        self.used_at = self.now;
        match request {
            LeaseRequest::Poll(poll) => {
                let may_restart = self.now >= self.started_at + MODE_AGE_MIN || self.links.len() == 1;
                if consume.options.fifo != self.options.fifo && may_restart {
                    return Err(LeaseError::not_ready());
                }
                let until = self.after(poll.wait);
                self.polls_until = self.polls_until.min(until);
                self.polls.push_back(Waiting { link, id, outlet: outlet.clone(), poll, until });
            }
            LeaseRequest::Cancel => {
                let rank = self.polls.iter().position(|waiting| (waiting.link, waiting.id) == (link, id));
                rank.and_then(|rank| self.polls.remove(rank))
                    .inspect(|waiting| waiting.answer(Ok(Vec::new())));
            }
            LeaseRequest::Ack { receipt, durably } => {
                self.backlog.ack_for((outlet.clone(), id), receipt, durably)
            }
            LeaseRequest::Extend(receipt, lease) => {
                done(self.backlog.window.extend(link, receipt, self.after(lease)))
            }
            LeaseRequest::Release(receipt, delay) => {
                done(self.backlog.window.release(receipt, self.after(delay)))
            }
            LeaseRequest::Return(receipts) => {
                receipts.iter().for_each(|receipt| self.backlog.window.restore(receipt.id, receipt.attempt));
                done(true);
            }
            LeaseRequest::Fetch(receipt) => match Box::pin(self.backlog.fetch(receipt)).await {
                Err(error) if error.is_temporary() => return Err(error),
                found => outlet.answer(id, found.map(|found| Response::Deliveries(vec![found]))),
            },
        }
        Ok(())
    }

    async fn serve_polls(&mut self) -> Result<()> {
        let has_demand = !self.polls.is_empty();
        if self.is_stalled() && self.now >= self.status_at + STATUS_AGE_MAX {
            self.read_status().await?;
        }
        while !self.is_paused
            && self.backlog.has_candidates()
            && let Some(waiting) = self.polls.front()
        {
            match self.backlog.take(waiting.link, &waiting.poll, self.after(waiting.poll.lease)).await {
                Ok(deliveries) if deliveries.is_empty() => break,
                Err(error) if error.is_temporary() => return Err(error),
                result => waiting.answer(result),
            }
            self.polls.pop_front();
        }
        if has_demand {
            self.backlog.feed.refill();
        }
        if self.now >= self.polls_until {
            self.polls.iter().filter(|it| it.until <= self.now).for_each(|it| it.answer(Ok(Vec::new())));
            self.polls.retain(|it| it.until > self.now);
            self.polls_until = self.polls.iter().map(|it| it.until).min().unwrap_or(Mono::MAX);
        }
        Ok(())
    }
}
