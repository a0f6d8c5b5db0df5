//! The stream of add requests to one bookie: turns queued adds into gRPC messages, under flow control.

use super::add_body::AddChannel;
use super::batch_encoding::pack_adds;
use super::convert::add_error;
use super::flow_control::{Answer, Limits, Violation, Window};
use super::health::Health;
use super::stream::{Outgoing, StreamProtocol};
use crate::rpc::{Add, AddDone};
use geminga_common::ids::{BookieId, Incarnation};
use geminga_proto::bookie::bookie_client::BookieClient;
use geminga_proto::bookie::{AddAnswers, AddRequest, Hello, Welcome, add_request};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// The state of the gRPC stream of add requests to one bookie.
pub(super) struct Adds {
    window: Window<AddDone>,
    bookie: BookieId,
    health: Arc<Health>,
    /// The bytes that all streams to the bookie have queued and in flight.
    total: Arc<AtomicUsize>,
    /// This stream's part of `total`.
    counted: usize,
    /// The value last passed to [`Health::set_backlogged`].
    backlogged: bool,
}

impl Adds {
    pub(super) fn new(
        limits: Limits,
        bookie: BookieId,
        health: Arc<Health>,
        total: Arc<AtomicUsize>,
    ) -> Self {
        Self { window: Window::new(limits), bookie, health, total, counted: 0, backlogged: false }
    }

    fn report_backlog(&mut self) {
        let before = std::mem::replace(&mut self.counted, self.window.used());
        // The addition wraps around if the stream has less than before.
        self.window.elsewhere = self.total.fetch_add(self.counted.wrapping_sub(before), Relaxed) - before;
        if self.backlogged != self.window.is_backlogged() {
            self.backlogged = !self.backlogged;
            self.health.set_backlogged(&self.bookie, self.backlogged);
        }
    }

    /// Queues an add. If the add is rejected, returns its callback with the error.
    pub(super) fn offer(
        &mut self,
        to: Incarnation,
        add: Add,
        done: AddDone,
        reachable: bool,
    ) -> Option<Answer<AddDone>> {
        if !reachable {
            return Some((done, Err(crate::rpc::AddError::Unknown("bookie cannot be reached"))));
        }
        self.window.elsewhere = self.total.load(Relaxed) - self.counted;
        let refused = self.window.offer(to, add, done, Instant::now()).err();
        self.report_backlog();
        refused
    }
}

impl StreamProtocol for Adds {
    type Request = AddRequest;
    type Response = AddAnswers;
    type Batch = (Incarnation, Vec<Add>);
    type Completion = Answer<AddDone>;
    const NAME: &'static str = "adds";

    async fn open(channel: Channel, outgoing: Outgoing<Self>) -> Result<Streaming<AddAnswers>, Status> {
        let mut client = BookieClient::new(AddChannel::new(channel, outgoing));
        Ok(client.add_stream(futures::stream::empty()).await?.into_inner())
    }

    fn hello(&self, hello: Hello) -> AddRequest {
        AddRequest { kind: Some(add_request::Kind::Hello(hello)) }
    }

    fn welcome(first: AddAnswers) -> Option<Welcome> {
        first.welcome
    }

    fn opened(&mut self, welcome: &Welcome) {
        self.window.opened(usize::try_from(welcome.credit_bytes).unwrap_or(usize::MAX));
    }

    fn next_batch(&mut self, now: Instant) -> Option<Self::Batch> {
        self.window.next_batch(now)
    }

    fn encode((incarnation, adds): Self::Batch) -> AddRequest {
        AddRequest { kind: Some(add_request::Kind::Batch(pack_adds(incarnation, &adds))) }
    }

    fn receive(
        &mut self,
        response: AddAnswers,
        now: Instant,
        completions: &mut Vec<Self::Completion>,
    ) -> Result<(), Violation> {
        let mut took = None;
        for range in response.durable {
            took = self.window.answered((range.first, range.count), &Ok(()), now, completions)?.or(took);
        }
        for refused in response.refused {
            let refusal = refused.refusal.ok_or(Violation("add refusal without a reason"))?;
            self.window.answered((refused.number, 1), &Err(add_error(&refusal)), now, completions)?;
        }
        self.report_backlog();
        if let Some(took) = took {
            self.health.answered(&self.bookie, took, now);
        }
        Ok(())
    }

    fn broken(&mut self, why: &'static str, completions: &mut Vec<Self::Completion>) {
        self.window.broken(why, completions);
        self.report_backlog();
    }

    fn expire(&mut self, now: Instant, completions: &mut Vec<Self::Completion>) {
        let before = completions.len();
        self.window.expire(now, completions);
        self.report_backlog();
        if completions.len() > before {
            // Count a timeout as a latency sample equal to the deadline.
            self.health.answered(&self.bookie, self.window.deadline(), now);
        }
    }

    fn due(&self) -> Option<Instant> {
        self.window.due()
    }

    fn has_queued(&self) -> bool {
        self.window.has_queued()
    }

    fn complete((done, result): Self::Completion) {
        done(result);
    }
}
