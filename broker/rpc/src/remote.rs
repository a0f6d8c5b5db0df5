//! Carries a stream between two brokers, over one connection after another.
//!
//! Each end keeps its frames until the other has credited them. Both start a connection with the number of bytes
//! that they have received, and the other continues from there. So no message is lost, repeated or reordered.

use crate::frame;
use crate::injected_bugs::{InjectedBug, active};
use crate::message::{SIGNAL, Wire};
use crate::protobuf::{decode, encode};
use crate::retry::retry;
use crate::stream::{Flow, Sender};
use crate::transport::{CallError, Membership, PeerStream};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

const READ_BYTES: usize = 16 << 10;
/// The bytes that an end may send ahead, and the steps in which the other credits them.
const CREDIT_BYTES: (usize, u64) = (1 << 20, 64 << 10);
/// An end that has sent nothing for this long repeats its credit.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// A connection that is silent for this long counts as broken.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long a stream waits for its next connection, and how long it outlasts the closing of its sender.
const RESUME_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
pub(crate) enum Signal {
    /// The total size of the received frames, other than credits.
    Credit(u64),
    /// No message follows. At the start of a connection: the stream is unknown.
    End,
}

impl Signal {
    fn frame(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_frame(&mut out, |out| encode(SIGNAL, self, out));
        out
    }

    /// Sends the first frame of a connection, and returns the peer's.
    async fn exchange(self, stream: &mut PeerStream) -> io::Result<Option<Self>> {
        frame::write(stream, &self.frame()[4..]).await?;
        Ok(decode(SIGNAL, &mut &timeout(SILENCE_MAX, frame::read(stream, READ_BYTES)).await??[..]))
    }
}

/// Tells a peer that its stream cannot be resumed.
pub(crate) async fn refuse(mut stream: PeerStream) {
    let _peer_may_have_left = Signal::End.exchange(&mut stream).await;
}

fn put_frame(out: &mut Vec<u8>, contents: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_u32(0);
    contents(out);
    let length = (out.len() - start - 4) as u32;
    (&mut out[start..]).put_u32(length);
}

fn take_frame(input: &mut BytesMut) -> Option<Bytes> {
    let end = 4 + u32::from_be_bytes(*input.first_chunk()?) as usize;
    (end <= input.len()).then(|| input.split_to(end).freeze().slice(4..))
}

/// The frames that no connection has taken yet.
pub(crate) struct Outbox {
    /// With whether they are the last.
    frames: Mutex<(Vec<u8>, bool)>,
    has_work: Notify,
    flow: Arc<Flow>,
}

impl Outbox {
    pub(crate) fn new<T: Wire>() -> (Arc<Self>, Sender<T>) {
        let flow = Flow::new(CREDIT_BYTES.0);
        let outbox = Arc::new(Self { frames: Mutex::default(), has_work: Notify::new(), flow });
        (outbox.clone(), Sender::metered(outbox.flow.clone(), move |message| outbox.push(message)))
    }

    fn push(&self, message: Option<impl Wire>) {
        let (out, is_ended @ false) = &mut *self.frames.lock() else { return };
        let start = out.len();
        *is_ended = message.is_none();
        match message {
            Some(mut message) => put_frame(out, |out| message.put(out)),
            None => out.extend(Signal::End.frame()),
        }
        self.flow.charge(out.len() - start);
        if start == 0 {
            self.has_work.notify_one();
        }
    }
}

#[derive(Default)]
struct Progress {
    /// The frames that were sent after the first `confirmed` bytes.
    unconfirmed: VecDeque<Bytes>,
    confirmed: u64,
    received: u64,
    credited: u64,
    has_peer_ended: bool,
}

/// One end of a stream between brokers. Dropping it ends both directions.
pub(crate) struct Remote {
    outbox: Arc<Outbox>,
    /// Passes on a frame or the end. Returns `false` for a malformed frame.
    deliver: Box<dyn Fn(Option<Bytes>) -> bool + Send + Sync>,
    receiver: Arc<Flow>,
    progress: Mutex<Progress>,
}

impl Remote {
    pub(crate) fn new<T: Wire>(outbox: Arc<Outbox>, copies: bool, to: Sender<T>) -> Self {
        let receiver = to.flow();
        let deliver = move |frame: Option<Bytes>| {
            let Some(mut message) = frame.and_then(|frame| T::parse(frame)) else {
                to.close();
                return false;
            };
            if copies {
                message.visit(&mut |payload| *payload = Bytes::copy_from_slice(payload));
            }
            to.send(message);
            true
        };
        Self { outbox, deliver: Box::new(deliver), receiver, progress: Mutex::default() }
    }

    /// Runs the end that has opened the stream.
    pub(crate) async fn run_caller<F: Future<Output = Result<PeerStream, CallError>>>(
        &self,
        first: PeerStream,
        members: &dyn Membership,
        process: u64,
        reconnect: impl Fn() -> F,
    ) -> Option<()> {
        let mut next = self.greet(first).await;
        while self.carry(next).await {
            let resume = || async { self.greet(reconnect().await?).await };
            next = Ok(unless_lost(members, process, retry(|error| *error != CallError::Refused, resume))
                .await?
                .ok()?);
        }
        Some(())
    }

    /// Runs the owner's end. A later connection replaces the current one, whose failure may not have shown yet.
    pub(crate) async fn run_owner(
        &self,
        mut stream: PeerStream,
        members: &dyn Membership,
        process: u64,
        mut later: mpsc::Receiver<PeerStream>,
    ) -> Option<()> {
        loop {
            stream = tokio::select! {
                biased;
                Some(next) = later.recv() => next,
                is_broken = async { self.carry(self.greet(stream).await).await } => {
                    unless_lost(members, process, is_broken.then(|| later.recv())?).await??
                }
            };
        }
    }

    /// Agrees with the peer on where to continue. `None` if it does not know the stream.
    async fn greet(&self, mut stream: PeerStream) -> Result<Option<PeerStream>, CallError> {
        let own = self.credit(true);
        let Some(Signal::Credit(total)) = own.exchange(&mut stream).await? else { return Ok(None) };
        self.confirm(&mut self.progress.lock(), total)?;
        Ok(Some(stream))
    }

    fn credit(&self, raises: bool) -> Signal {
        let mut progress = self.progress.lock();
        progress.credited = if raises { progress.received } else { progress.credited };
        Signal::Credit(progress.credited)
    }

    fn confirm(&self, progress: &mut Progress, total: u64) -> io::Result<()> {
        while let left @ 1.. = total.checked_sub(progress.confirmed).ok_or(ErrorKind::InvalidData)? {
            let oldest = progress.unconfirmed.front_mut().ok_or(ErrorKind::InvalidData)?;
            let bytes = oldest.len().min(left as usize);
            oldest.advance(bytes);
            progress.unconfirmed.pop_front_if(|it| it.is_empty());
            progress.confirmed += bytes as u64;
            self.outbox.flow.release(bytes);
        }
        Ok(())
    }

    /// Uses one connection. Returns whether the stream needs another.
    async fn carry(&self, greeted: Result<Option<PeerStream>, CallError>) -> bool {
        let Ok(Some(stream)) = greeted else { return greeted.is_err() };
        let (reader, writer) = tokio::io::split(stream);
        // After a failed write, the frames that have arrived are still read.
        let write = async { self.write(writer).await.or(Ok(())) };
        tokio::select! {
            biased;
            result = futures::future::try_join(write, self.read(reader)) => {
                result.is_err_and(|error| error.kind() != ErrorKind::Unsupported)
            }
            () = async { self.outbox.flow.closed.cancelled().await; sleep(RESUME_TIMEOUT).await } => false,
        }
    }

    async fn write(&self, mut writer: WriteHalf<PeerStream>) -> io::Result<()> {
        let repeated = self.progress.lock().unconfirmed.clone();
        for frames in repeated.into_iter().filter(|_| !active(InjectedBug::FramesNotRepeated)) {
            writer.write_all(&frames).await?;
        }
        let mut is_quiet = false;
        loop {
            let (frames, is_last, owes_credit) = self.take_work();
            writer.write_all(&frames).await?;
            drop(frames);
            if is_last {
                return writer.shutdown().await;
            } else if is_quiet || owes_credit {
                let outbox = self.outbox.clone();
                let has_room = self.receiver.has_credit_or(|| Box::new(move || outbox.has_work.notify_one()));
                writer.write_all(&self.credit(has_room).frame()).await?;
            }
            writer.flush().await?;
            is_quiet = timeout(PING_INTERVAL, self.outbox.has_work.notified()).await.is_err();
        }
    }

    /// Returns the new frames, whether nothing follows them, and whether credit is due.
    fn take_work(&self) -> (Bytes, bool, bool) {
        let mut progress = self.progress.lock();
        let mut queued = self.outbox.frames.lock();
        let frames = Bytes::from(std::mem::take(&mut queued.0));
        let is_ended = queued.1;
        drop(queued);
        progress.unconfirmed.extend((!frames.is_empty()).then(|| frames.clone()));
        (frames, is_ended && progress.has_peer_ended, progress.received >= progress.credited + CREDIT_BYTES.1)
    }

    async fn read(&self, mut reader: ReadHalf<PeerStream>) -> io::Result<()> {
        let mut input = BytesMut::new();
        loop {
            if input.capacity() - input.len() < READ_BYTES / 16 {
                input.reserve(READ_BYTES);
            }
            if timeout(SILENCE_MAX, tokio::task::unconstrained(reader.read_buf(&mut input))).await?? == 0 {
                let is_complete = self.progress.lock().has_peer_ended;
                return is_complete.then(|| _ = (self.deliver)(None)).ok_or(ErrorKind::UnexpectedEof.into());
            }
            self.receive(&mut input)?;
            tokio::task::consume_budget().await;
        }
    }

    fn receive(&self, input: &mut BytesMut) -> io::Result<()> {
        let mut progress = self.progress.lock();
        let before = progress.received;
        while let Some(frame) = take_frame(input) {
            let size = 4 + frame.len() as u64;
            match decode(SIGNAL, &mut &frame[..]) {
                Some(Signal::Credit(total)) => {
                    self.confirm(&mut progress, total)?;
                    continue;
                }
                Some(Signal::End) => {
                    progress.has_peer_ended = true;
                    (self.deliver)(None);
                }
                None if frame.is_empty() || (self.deliver)(Some(frame.clone())) => {}
                None => {
                    tracing::warn!("closed a stream from another broker after a malformed message");
                    return Err(ErrorKind::Unsupported.into());
                }
            }
            progress.received += size;
        }
        let is_due = progress.has_peer_ended || progress.received >= progress.credited + CREDIT_BYTES.1;
        if is_due && progress.received > before {
            self.outbox.has_work.notify_one();
        }
        Ok(())
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.outbox.flow.close();
        (self.deliver)(None);
    }
}

/// Waits for a stream's next connection while the peer's process is registered.
async fn unless_lost<T>(members: &dyn Membership, process: u64, next: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        next = timeout(RESUME_TIMEOUT, next) => next.ok(),
        () = members.departed(process) => None,
    }
}
