//! Begins and ends the sessions of a connection, and passes frames and deliveries to them.

use super::failure::Failure;
use super::links::{Buffers, Session};
use super::round_robin::RoundRobin;
use super::transport::{INCOMING_WINDOW, OUTGOING_WINDOW, Transport};
use crate::channel::{Context, channel_of};
use crate::encoding::descriptor::{BEGIN, CLOSE, END};
use crate::encoding::{Frame, Performative, Refusal, Value, send};
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::task::Poll;

/// A handle is 16 bits of a consumer's key.
const HANDLE_MAX: u32 = 4095;

#[derive(Default)]
pub(crate) struct Sessions {
    channel_max: u16,
    open: BTreeMap<u16, Box<Session>>,
    /// Ended by the server. Their frames are discarded until `end`.
    ending: BTreeSet<u16>,
    busy: RoundRobin<u16>,
    buffers: Buffers,
}

impl Sessions {
    pub(crate) fn new(channel_max: u16) -> Self {
        Self { channel_max, ..Self::default() }
    }

    /// Breaks when the client has closed the connection.
    pub(crate) async fn handle(
        &mut self,
        cx: &mut Context<'_>,
        login: &mut Login,
        frame: &Frame<'_>,
    ) -> Result<ControlFlow<()>, Exception> {
        let channel = frame.channel;
        let not_begun = || ReplyCode::ChannelError.with(format!("channel {channel} has no session"));
        match frame.decode()? {
            Performative::Empty => {}
            Performative::Close => return Box::pin(self.close(cx)).await.map(ControlFlow::Break),
            Performative::End if self.ending.remove(&channel) => {}
            _ if self.ending.contains(&channel) => {}
            Performative::Begin { next_outgoing_id, incoming_window, handle_max } => {
                let transport = Transport::new(channel, next_outgoing_id, incoming_window);
                self.begin(cx, transport, handle_max.unwrap_or(u32::MAX).min(HANDLE_MAX))?;
            }
            Performative::End => {
                let session = self.open.remove(&channel).ok_or_else(not_begun)?;
                Box::pin(end(cx, session, None)).await?;
            }
            performative => {
                let session = self.open.get_mut(&channel).ok_or_else(not_begun)?;
                self.busy.add(channel);
                match session.handle(cx, login, &mut self.buffers, performative).await {
                    Ok(()) => {}
                    Err(Failure::Connection(exception)) => return Err(exception),
                    Err(Failure::Session(refusal) | Failure::Link(refusal)) => {
                        let session = self.open.remove(&channel).ok_or_else(not_begun)?;
                        self.ending.insert(channel);
                        Box::pin(end(cx, session, Some(refusal))).await?;
                    }
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn begin(
        &mut self,
        cx: &mut Context<'_>,
        transport: Transport,
        handle_max: u32,
    ) -> Result<(), Exception> {
        let channel = transport.channel;
        if channel > self.channel_max {
            let reason = format!("channel {channel} exceeds the limit of {}", self.channel_max);
            return Err(ReplyCode::FrameError.with(reason));
        }
        if self.open.contains_key(&channel) {
            return Err(ReplyCode::ChannelError.with(format!("channel {channel} already has a session")));
        }
        let [next_id, incoming, outgoing, handles] =
            [0, INCOMING_WINDOW, OUTGOING_WINDOW, handle_max].map(Value::UInt);
        transport.send(
            &mut cx.writer.out,
            BEGIN,
            &[Value::UShort(channel), next_id, incoming, outgoing, handles],
        );
        self.open.insert(channel, Box::new(Session::new(cx, transport, handle_max)));
        Ok(())
    }

    async fn close(&mut self, cx: &mut Context<'_>) -> Result<(), Exception> {
        while let Some((_, mut session)) = self.open.pop_first() {
            session.close(cx).await?;
        }
        cx.close().await;
        send(cx.writer.out.bytes.tail(), 0, CLOSE, &[]);
        Ok(())
    }

    /// Encodes the outcomes, deliveries and credit that are due, and registers the task for more.
    pub(crate) fn poll_queues(&mut self, cx: &mut Context<'_>, task: &mut std::task::Context<'_>) {
        while let Poll::Ready((key, event)) = cx.inbox.poll(task) {
            if let Some(session) = self.open.get_mut(&channel_of(key)) {
                session.receive(((key >> 16) as u16).into(), key, event);
                self.busy.add(channel_of(key));
            }
        }
        self.busy.visit(|channel| {
            self.open.get_mut(&channel).is_some_and(|session| session.poll(cx, &mut self.buffers, task))
        });
    }

    pub(crate) fn check_access(&mut self, cx: &mut Context<'_>) {
        self.open.values_mut().for_each(|session| session.check_access(cx));
    }
}

async fn end(
    cx: &mut Context<'_>,
    mut session: Box<Session>,
    refusal: Option<Refusal>,
) -> Result<(), Exception> {
    session.close(cx).await?;
    let error = refusal.map(|refusal| {
        tracing::debug!(?refusal, "ending an AMQP session");
        cx.metrics.exceptions.inc();
        refusal.in_vhost(&cx.listed.virtual_host).encode()
    });
    session.transport.send(
        &mut cx.writer.out,
        END,
        &[error.as_deref().map_or(Value::Null, Value::Described)],
    );
    Ok(())
}
