//! Splits input into packets. Memory grows with the bytes that have arrived, never with a declared length.

use super::websocket::Deframer;
use super::writer::Output;
use crate::packet::packet_size;
use crate::reason::Reason;
use bytes::BytesMut;
use geminga_broker_rpc::PeerStream;
use geminga_common::framed::{PartialFrame, ReceiveBudget, UNCOUNTED_MAX};
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead as _, ReadBuf, ReadHalf};
use tokio::time::timeout;

const READ_BYTES: usize = 16 << 10;
/// The largest packet before authentication.
const SMALL_PACKET_MAX: usize = UNCOUNTED_MAX;
/// The longest pause within a large packet.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The bytes per second below which a client is slow. Devices often have poor links.
const RATE_MIN: usize = 1 << 10;

pub(crate) struct Reader {
    source: Source,
    input: BytesMut,
    packet_max: usize,
    partial: Option<PartialFrame>,
}

struct Source {
    stream: ReadHalf<PeerStream>,
    websocket: Option<(Deframer, Arc<Output>)>,
    /// A WebSocket error or close, which is reported after the packets that precede it.
    status: Result<(), Reason>,
}

impl Reader {
    pub(super) fn new(stream: ReadHalf<PeerStream>) -> Self {
        let source = Source { stream, websocket: None, status: Ok(()) };
        Self { source, input: BytesMut::new(), packet_max: SMALL_PACKET_MAX, partial: None }
    }

    /// Raises the size limit.
    pub(crate) fn allow(&mut self, packet_max: usize) {
        self.packet_max = packet_max;
    }

    /// Makes large packets fail with [`Reason::Busy`] if the budget refuses them. The allowance is small, because a broker
    /// may have very many devices.
    pub(crate) fn count_in(&mut self, budget: &Arc<ReceiveBudget>, address: &str) {
        self.partial = Some(budget.connection(address, SMALL_PACKET_MAX).with_rate_min(RATE_MIN));
    }

    pub(super) fn start_websocket(&mut self, output: Arc<Output>) {
        self.input = BytesMut::new();
        self.source.websocket = Some((Deframer::default(), output));
    }

    /// The bytes that have arrived and were not returned yet.
    pub(crate) fn unread(&self) -> &[u8] {
        &self.input
    }

    /// Waits for at least `count` unread bytes.
    pub(crate) async fn peek(&mut self, count: usize) -> Result<&[u8], Reason> {
        while self.input.len() < count {
            poll_fn(|cx| self.source.poll_fill(cx, &mut self.input)).await?;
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
            poll_fn(|cx| self.source.poll_fill(cx, &mut self.input)).await?;
        }
        std::future::pending().await
    }

    /// Waits for the next packet, and releases the budget of the previous one. Fails if nothing arrives for
    /// `silence_max`.
    pub(crate) async fn next(&mut self, silence_max: Option<Duration>) -> Result<BytesMut, Reason> {
        if let Some(partial) = &mut self.partial {
            partial.release();
        }
        loop {
            if let Some(packet) = self.buffered()? {
                return Ok(packet);
            }
            let received = self.input.len();
            let partial = self.partial.as_mut().filter(|_| received > SMALL_PACKET_MAX);
            let silence_max = silence_max.into_iter().chain(partial.is_some().then_some(SILENCE_MAX)).min();
            let fill = poll_fn(|cx| self.source.poll_fill(cx, &mut self.input));
            let read = async {
                match partial {
                    Some(partial) => partial.read(received, fill).await.unwrap_or(Err(Reason::Busy)),
                    None => fill.await,
                }
            };
            match silence_max {
                Some(limit) => timeout(limit, read).await.map_err(|_| Reason::KeepAliveTimeout)??,
                None => read.await?,
            };
        }
    }
}

impl Source {
    /// Completes when the input has grown, so WebSocket pings do not count for the keep-alive. It reads onto the
    /// stack, so that an idle connection has no buffer.
    fn poll_fill(&mut self, cx: &mut Context<'_>, input: &mut BytesMut) -> Poll<Result<usize, Reason>> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let before = input.len();
        while input.len() == before {
            self.status?;
            let mut buffer = ReadBuf::uninit(&mut space);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer))?;
            Reason::Closed.unless(!buffer.filled().is_empty())?;
            match &mut self.websocket {
                None => input.extend_from_slice(buffer.filled()),
                Some((deframer, output)) => {
                    self.status = deframer.feed(buffer.filled_mut(), input, |ping| output.pong(ping))
                }
            }
        }
        Poll::Ready(Ok(input.len() - before))
    }
}
