//! Splits input into packets. Memory grows with the bytes that have arrived, never with a declared length.

use super::websocket::Deframer;
use super::writer::Output;
use crate::packet::packet_size;
use crate::reason::Reason;
use bytes::BytesMut;
use geminga_broker_rpc::PeerStream;
use geminga_common::budget::{Budget, Permit};
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, ReadBuf, ReadHalf};
use tokio::time::{Instant, timeout_at};

const READ_BYTES: usize = 16 << 10;
/// The largest packet before authentication. It is also the unit in which larger packets take their budget.
const SMALL_PACKET_MAX: usize = 64 << 10;
/// How long each further unit of a large packet may take to arrive.
const UNIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Reader {
    stream: ReadHalf<PeerStream>,
    input: BytesMut,
    websocket: Option<(Deframer, Arc<Output>)>,
    /// A WebSocket error or close, which is reported after the packets that precede it.
    status: Result<(), Reason>,
    packet_max: usize,
    budget: Option<Budget>,
    /// The budget of the current packet, with the deadline of each unit.
    permits: Vec<(Permit, Instant)>,
}

impl Reader {
    pub(super) fn new(stream: ReadHalf<PeerStream>) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            websocket: None,
            status: Ok(()),
            packet_max: SMALL_PACKET_MAX,
            budget: None,
            permits: Vec::new(),
        }
    }

    /// Raises the size limit. Large packets that do not fit in the budget fail with [`Reason::Busy`].
    pub(crate) fn allow(&mut self, packet_max: usize, budget: Option<Budget>) {
        self.packet_max = packet_max;
        self.budget = budget;
    }

    pub(super) fn start_websocket(&mut self, output: Arc<Output>) {
        self.input = BytesMut::new();
        self.websocket = Some((Deframer::default(), output));
    }

    /// The bytes that have arrived and were not returned yet.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.input
    }

    /// Waits for at least `count` unread bytes.
    pub(crate) async fn peek(&mut self, count: usize) -> Result<&[u8], Reason> {
        while self.input.len() < count {
            poll_fn(|cx| self.poll_fill(cx)).await?;
        }
        Ok(&self.input)
    }

    /// Returns the next bytes, regardless of packet boundaries.
    pub(crate) async fn chunk(&mut self) -> Result<BytesMut, Reason> {
        self.peek(1).await?;
        Ok(std::mem::take(&mut self.input))
    }

    pub(super) async fn discard(&mut self) {
        while self.chunk().await.is_ok() {}
    }

    /// The next packet, if all of it has arrived.
    pub(crate) fn buffered(&mut self) -> Result<Option<BytesMut>, Reason> {
        let Some(size) = packet_size(&self.input)? else { return Ok(None) };
        Reason::PacketTooLarge.unless(size <= self.packet_max)?;
        if size > self.input.len() {
            return Ok(None);
        }
        let packet = self.input.split_to(size);
        if self.input.is_empty() || size > SMALL_PACKET_MAX {
            self.input = BytesMut::from(&self.input[..]);
        }
        Ok(Some(packet))
    }

    /// Waits for the next packet. It never completes for a packet that needs a budget. Cancel-safe.
    pub(crate) async fn next_small(&mut self) -> Result<BytesMut, Reason> {
        while packet_size(&self.input)?.is_none_or(|size| size <= SMALL_PACKET_MAX) {
            if let Some(packet) = self.buffered()? {
                return Ok(packet);
            }
            poll_fn(|cx| self.poll_fill(cx)).await?;
        }
        std::future::pending().await
    }

    /// Waits for the next packet, and releases the budget of the previous one. Fails if nothing arrives for
    /// `silence_max`.
    pub(crate) async fn next(&mut self, silence_max: Option<Duration>) -> Result<BytesMut, Reason> {
        self.permits = Vec::new();
        loop {
            if let Some(packet) = self.buffered()? {
                return Ok(packet);
            }
            let now = Instant::now();
            if let Some(budget) = &self.budget
                && self.permits.len() < self.input.len() / SMALL_PACKET_MAX
            {
                self.permits.push((
                    budget.try_take(SMALL_PACKET_MAX as u64).ok_or(Reason::Busy)?,
                    now + UNIT_TIMEOUT,
                ));
            }
            let deadline =
                silence_max.map(|it| now + it).into_iter().chain(self.permits.last().map(|it| it.1)).min();
            let fill = poll_fn(|cx| self.poll_fill(cx));
            match deadline {
                Some(deadline) => {
                    timeout_at(deadline, fill).await.map_err(|_| Reason::KeepAliveTimeout)??
                }
                None => fill.await?,
            }
        }
    }

    /// Completes when the input has grown, so WebSocket pings do not count for the keep-alive.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Reason>> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let before = self.input.len();
        while self.input.len() == before {
            self.status?;
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
            Reason::Closed.unless(!buffer.filled().is_empty())?;
            match &mut self.websocket {
                None => self.input.extend_from_slice(buffer.filled()),
                Some((deframer, output)) => {
                    self.status =
                        deframer.feed(buffer.filled_mut(), &mut self.input, |ping| output.pong(ping))
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}
