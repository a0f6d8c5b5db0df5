//! Writes responses in request order.
//!
//! There is no writer task: the connection polls the queue whenever it waits for something else. Responses that
//! become ready together leave in one vectored write.

use super::End;
use crate::client::Output;
use crate::produce::Produced;
use crate::wire::{self, ResponseHeader};
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_common::framed;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

/// No request is read while this many produce requests are unanswered.
const IN_FLIGHT_MAX: usize = 1024;
/// No request is read while this many bytes are unwritten.
const UNWRITTEN_MAX: usize = 64 << 10;

struct InFlight {
    header: ResponseHeader,
    version: i16,
    throttle_ms: i32,
    produced: BoxFuture<'static, Produced>,
}

pub(super) struct Responses {
    socket: Output,
    in_flight: VecDeque<InFlight>,
    unwritten: framed::Output,
}

impl Responses {
    pub(super) fn new(socket: Output) -> Self {
        Self { socket, in_flight: VecDeque::new(), unwritten: framed::Output::default() }
    }

    pub(super) fn push_produce(
        &mut self,
        header: ResponseHeader,
        version: i16,
        throttle_ms: i32,
        produced: BoxFuture<'static, Produced>,
    ) {
        self.in_flight.push_back(InFlight { header, version, throttle_ms, produced });
    }

    /// Queues a response. No earlier produce request may be unanswered.
    pub(super) fn push(&mut self, header: ResponseHeader, body: &[Bytes]) -> Result<(), End> {
        self.unwritten.push_slice(header.encode(body.iter().map(Bytes::len).sum())?);
        body.iter().for_each(|part| self.unwritten.push_slice(part.clone()));
        Ok(())
    }

    /// Queues the answer to a SASL token that came without a request header.
    pub(super) fn push_bare(&mut self, token: &[u8]) {
        self.unwritten.push_slice([&(token.len() as u32).to_be_bytes(), token].concat().into());
    }

    /// Runs `work`, and sends responses whenever it waits.
    pub(super) async fn send_during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        poll_fn(|task| {
            if let Poll::Ready(output) = work.as_mut().poll(task) {
                return Poll::Ready(Ok(output));
            }
            ready!(self.poll_send(task))?;
            Poll::Pending
        })
        .await
    }

    /// Waits until all requests are answered and the responses are written.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        poll_fn(|task| self.poll_send(task)).await
    }

    /// Waits until another request may be read.
    pub(super) async fn wait_for_capacity(&mut self) -> Result<(), End> {
        poll_fn(|task| {
            // Finished requests are collected before each new one, so that their responses count as unwritten.
            self.collect(task)?;
            if self.is_full() && self.poll_send(task)?.is_pending() && self.is_full() {
                return Poll::Pending;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    fn is_full(&self) -> bool {
        self.in_flight.len() >= IN_FLIGHT_MAX || self.unwritten.len() >= UNWRITTEN_MAX
    }

    /// Encodes the responses to the finished produce requests at the front of the queue.
    fn collect(&mut self, task: &mut Context<'_>) -> Result<(), End> {
        while let Some(first) = self.in_flight.front_mut()
            && let Poll::Ready(produced) = first.produced.as_mut().poll(task)
        {
            let header = first.header;
            let version = first.version;
            let throttle_ms = first.throttle_ms;
            self.in_flight.pop_front();
            let body = match produced {
                Produced::Respond(response) => {
                    let throttle_ms = throttle_ms.max(response.throttle_time_ms);
                    wire::encode(&response.with_throttle_time_ms(throttle_ms), version).map_err(End::from)
                }
                Produced::Silent => continue,
                Produced::Disconnect => Err(End::ProduceFailed),
            };
            // No later response may follow a missing one.
            body.and_then(|body| self.push(header, &[body])).inspect_err(|_| self.in_flight.clear())?;
        }
        Ok(())
    }

    /// Ready when nothing is left to send.
    fn poll_send(&mut self, task: &mut Context<'_>) -> Poll<Result<(), End>> {
        self.collect(task)?;
        while !self.unwritten.is_flushed() {
            ready!(self.unwritten.poll_write(task, &mut self.socket, usize::MAX))?;
        }
        if self.in_flight.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}
