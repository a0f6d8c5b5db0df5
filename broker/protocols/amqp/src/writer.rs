//! Writes frames and heartbeats to a client, also while its connection waits for a queue.

use crate::encoding::EMPTY_FRAME;
use crate::error::{Exception, ReplyCode};
use crate::presence::Version;
use crate::wire::{FRAME_MIN, Output};
use amq_protocol::protocol::connection::{AMQPMethod, Blocked, Unblocked};
use futures::FutureExt as _;
use geminga_broker_gateway::slow_store::StorageTimer;
use geminga_common::byte_meter::Metered;
use geminga_common::tls::WriteHalf;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

/// How long a method waits for a queue or the topology to have an owner.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a publisher waits before it is sent `connection.blocked`.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn disconnected() -> Exception {
    ReplyCode::ConnectionForced.with("the connection was lost")
}

pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    ticks
}

pub(crate) struct Writer {
    pub(crate) out: Output,
    pub(crate) version: Version,
    /// Whether the client understands `connection.blocked`.
    pub(crate) announces_blocking: bool,
    socket: Metered<WriteHalf>,
    timer: StorageTimer,
    ticks: Interval,
    sends_heartbeats: bool,
}

impl Writer {
    pub(crate) fn new(socket: Metered<WriteHalf>, timer: StorageTimer) -> Self {
        Self {
            out: Output::new(FRAME_MIN),
            version: Version::default(),
            announces_blocking: false,
            socket,
            timer,
            ticks: ticks(IDLE_INTERVAL),
            sends_heartbeats: false,
        }
    }

    pub(crate) fn start_heartbeats(&mut self, timeout: Duration) {
        self.ticks = ticks(timeout / 2);
        self.sends_heartbeats = true;
    }

    /// Writes some bytes, or waits until a heartbeat may be due. Cancel-safe.
    pub(crate) async fn step(&mut self) -> Result<(), Exception> {
        if !self.out.bytes.is_flushed() {
            if self.write_once().await? > 0 && self.out.bytes.is_empty() {
                // This flushes.
                self.write_once().await?;
            }
            return Ok(());
        }
        self.ticks.tick().await;
        // Frees the capacity that a burst has left.
        self.out.bytes.shrink();
        match self.version {
            _ if !self.sends_heartbeats => {}
            Version::V0_9_1 => self.out.heartbeat(),
            Version::V1_0 => self.out.bytes.tail().extend_from_slice(EMPTY_FRAME),
        }
        Ok(())
    }

    async fn write_once(&mut self) -> Result<usize, Exception> {
        let write = poll_fn(|task| self.out.bytes.poll_write(task, &mut self.socket, usize::MAX));
        write.await.map_err(|_| disconnected())
    }

    pub(crate) async fn flush(&mut self) -> Result<(), Exception> {
        while !self.out.bytes.is_flushed() {
            self.step().await?;
        }
        Ok(())
    }

    /// Ends the stream after the queued frames.
    pub(crate) async fn shutdown(&mut self) -> Result<(), Exception> {
        self.flush().await?;
        self.socket.shutdown().await.map_err(|_| disconnected())
    }

    async fn write_during<T>(&mut self, mut future: Pin<&mut impl Future<Output = T>>) -> T {
        // A client that has closed its socket may have sent more frames before, so a failed write ends nothing here.
        tokio::select! {
            biased;
            value = &mut future => value,
            () = async { while self.step().await.is_ok() {} } => future.await,
        }
    }

    /// Waits for a call to a queue or to the topology.
    pub(crate) async fn call<T, E: Into<Exception>>(
        &mut self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Exception> {
        let mut call = pin!(call);
        if let Some(result) = call.as_mut().now_or_never() {
            return result.map_err(Into::into);
        }
        let result = self.timer.clone().timeout(CALL_TIMEOUT, self.write_during(call)).await;
        result.map_err(|_| Exception::unavailable())?.map_err(Into::into)
    }

    /// Waits under back-pressure for as long as the client stays connected.
    pub(crate) async fn blocked<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Exception> {
        let mut future = pin!(future);
        if let Some(value) = future.as_mut().now_or_never() {
            return Ok(value);
        }
        if let Ok(value) = timeout(BLOCKED_AFTER, self.write_during(future.as_mut())).await {
            return Ok(value);
        }
        self.announce(AMQPMethod::Blocked(Blocked { reason: "a queue cannot keep up".into() }));
        let value = loop {
            tokio::select! {
                value = &mut future => break value,
                written = self.step() => written?,
            }
        };
        self.announce(AMQPMethod::Unblocked(Unblocked {}));
        Ok(value)
    }

    fn announce(&mut self, method: AMQPMethod) {
        if self.announces_blocking {
            self.out.connection(method);
        }
    }
}
