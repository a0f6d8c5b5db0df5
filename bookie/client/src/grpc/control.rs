//! Control calls: all bookie calls except adds and reads. They are unary RPCs on a separate connection, so
//! that adds and reads cannot delay a fence.

use super::convert::{
    add_error, control_error, end_in, minus_one, plus_one, ranges_in, ranges_out, replicate_out,
};
use super::{BookieConnections, PROTOCOL, Shared};
use crate::record::{LedgerAttributes, LedgerKind};
use crate::rpc::{
    ControlError, IdRange, LedgerEnds, LedgerStat, ListedLedger, PING_PADDING, Presence, Replicate,
    ReplicateError, Replicated, Tail,
};
use bytes::Bytes;
use geminga_common::ids::{EntryId, Incarnation, LedgerId, Term, TopicId};
use geminga_common::retry::Backoff;
use geminga_proto::bookie as wire;
use geminga_proto::bookie::bookie_client::BookieClient;
use geminga_proto::bookie::{fence_tail_answer, presence_answer, replicate_answer, stat_answer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// Deadline of a repair's `replicate` call. It is long because the bookie copies many entries before it
/// answers, and reads them at the lowest priority.
const REPLICATE_DEADLINE: Duration = Duration::from_secs(120);
/// Maximum concurrent calls to one bookie; further calls wait. A bookie accepts twice as many in total.
pub(super) const CALLS_MAX: usize = 128;
/// Delay before a call is repeated that the bookie refused because it had too many.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(160));

/// The gRPC client for one bookie's control calls: all calls except adds and reads.
pub(super) struct Control {
    client: BookieClient<Channel>,
    target: wire::Target,
    deadline: Duration,
    permits: Arc<Semaphore>,
}

type Outcome<T> = Result<T, ControlError>;

fn attributes(bytes: &Bytes) -> Outcome<Option<Arc<LedgerAttributes>>> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let decoded = LedgerAttributes::decode(bytes);
    decoded
        .map(|a| Some(Arc::new(a)))
        .map_err(|_| ControlError::Unknown("cannot decode the ledger attributes"))
}

fn failed(status: &Status) -> ControlError {
    tracing::debug!(code = ?status.code(), message = status.message(), "control call to bookie failed");
    match status.code() {
        Code::FailedPrecondition => ControlError::Unknown("the bookie rejected this client"),
        Code::Unimplemented => ControlError::Unknown("the bookie's release is too old for this call"),
        _ => ControlError::Unknown("bookie cannot be reached"),
    }
}

impl Control {
    /// Creates a client that connects on first use and reconnects after a failure. Returns `None` if the
    /// bookie has no valid address.
    pub(super) fn new(shared: &Shared, bookie: &BookieConnections) -> Option<Self> {
        let endpoint = &bookie.control;
        let permits = bookie.control_permits.clone();
        let channel = endpoint.channel(shared).ok()?;
        let target = wire::Target {
            protocol: PROTOCOL,
            cluster: shared.config.cluster.clone(),
            bookie: endpoint.id.as_str().to_owned(),
            incarnation: 0,
            ledger: 0,
        };
        let client = super::client(channel);
        Some(Self { client, target, deadline: shared.config.control_deadline, permits })
    }

    fn target(&self, incarnation: Incarnation, ledger: LedgerId) -> Option<wire::Target> {
        Some(wire::Target { incarnation: incarnation.0, ledger: ledger.0, ..self.target.clone() })
    }

    /// Makes a call. A bookie that is only busy does not count as failed until the deadline.
    fn call<R, T, S, F>(
        &self,
        deadline: Duration,
        request: R,
        send: S,
    ) -> impl Future<Output = Outcome<T>> + Send + use<R, T, S, F>
    where
        R: Clone + Send + Sync,
        T: Send,
        S: Fn(BookieClient<Channel>, R) -> F + Send + Sync,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let client = self.client.clone();
        let permits = self.permits.clone();
        let attempts = async move {
            let _permit = permits.acquire().await;
            let mut retries = BUSY_BACKOFF.start();
            loop {
                match send(client.clone(), request.clone()).await {
                    Err(status) if status.code() == Code::ResourceExhausted => {}
                    answer => return answer.map(Response::into_inner).map_err(|status| failed(&status)),
                }
                tokio::time::sleep(retries.next_delay()).await;
            }
        };
        async move {
            tokio::time::timeout(deadline, attempts).await.unwrap_or(Err(ControlError::Unknown("timed out")))
        }
    }

    pub(super) fn fence_tail(
        &self,
        to: Incarnation,
        ledger: LedgerId,
        term: Term,
        from: EntryId,
    ) -> impl Future<Output = Outcome<Tail>> + Send + use<> {
        let request = wire::FenceTailRequest { target: self.target(to, ledger), term: term.0, from: from.0 };
        let answer = self.call(self.deadline, request, |mut client, request| async move {
            client.fence_tail(request).await
        });
        async move {
            match answer.await?.kind {
                Some(fence_tail_answer::Kind::Tail(answer)) => tail(ledger, answer),
                Some(fence_tail_answer::Kind::Refusal(refusal)) => Err(control_error(&refusal)),
                None => Err(ControlError::Unknown("the bookie sent an empty response")),
            }
        }
    }

    pub(super) fn fence_many(
        &self,
        to: Incarnation,
        fences: &[(LedgerId, Term)],
    ) -> impl Future<Output = Outcome<LedgerEnds>> + Send + use<> {
        let fences: Vec<_> =
            fences.iter().map(|(ledger, term)| wire::Fence { ledger: ledger.0, term: term.0 }).collect();
        let count = fences.len();
        let request = wire::FenceManyRequest { target: self.target(to, LedgerId(0)), fences };
        let answer = self.call(self.deadline, request, |mut client, request| async move {
            client.fence_many(request).await
        });
        async move {
            let answer = answer.await?;
            match answer.refusal {
                Some(refusal) => Err(control_error(&refusal)),
                None if answer.ends.len() == count => Ok(answer.ends.iter().map(end_in).collect()),
                None => Err(ControlError::Unknown("invalid fence response")),
            }
        }
    }

    pub(super) fn seal(
        &self,
        to: Incarnation,
        ledger: LedgerId,
        last: Option<EntryId>,
    ) -> impl Future<Output = Outcome<()>> + Send + use<> {
        let request = wire::SealRequest { target: self.target(to, ledger), last_plus_one: plus_one(last) };
        let answer = self
            .call(self.deadline, request, |mut client, request| async move { client.seal(request).await });
        async move { done(&answer.await?) }
    }

    pub(super) fn delete(
        &self,
        to: Incarnation,
        ledger: LedgerId,
    ) -> impl Future<Output = Outcome<()>> + Send + use<> {
        let request = wire::DeleteRequest { target: self.target(to, ledger) };
        let answer = self
            .call(self.deadline, request, |mut client, request| async move { client.delete(request).await });
        async move { done(&answer.await?) }
    }

    pub(super) fn stat(
        &self,
        to: Incarnation,
        ledger: LedgerId,
    ) -> impl Future<Output = Outcome<LedgerStat>> + Send + use<> {
        let request = wire::StatRequest { target: self.target(to, ledger), padding: Bytes::new() };
        let answer = self
            .call(self.deadline, request, |mut client, request| async move { client.stat(request).await });
        async move {
            match answer.await?.kind {
                Some(stat_answer::Kind::Stat(answer)) => stat(&answer),
                Some(stat_answer::Kind::Refusal(refusal)) => Err(control_error(&refusal)),
                None => Err(ControlError::Unknown("the bookie sent an empty response")),
            }
        }
    }

    pub(super) fn list_ledgers(
        &self,
        to: Incarnation,
        after: LedgerId,
    ) -> impl Future<Output = Outcome<Vec<ListedLedger>>> + Send + use<> {
        let request = wire::ListLedgersRequest { target: self.target(to, after) };
        let answer = self.call(self.deadline, request, |mut client, request| async move {
            client.list_ledgers(request).await
        });
        let convert = |listed: &wire::ListedLedger| ListedLedger {
            id: LedgerId(listed.ledger),
            kind: if listed.is_cursor_log { LedgerKind::CursorLog } else { LedgerKind::TopicData },
            owner: TopicId(listed.owner),
        };
        async move {
            let answer = answer.await?;
            match answer.refusal {
                Some(refusal) => Err(control_error(&refusal)),
                None => Ok(answer.ledgers.iter().map(convert).collect()),
            }
        }
    }

    /// Takes no permit, and names an incarnation that no bookie has: the bookie refuses that before any work.
    pub(super) async fn ping(mut self) -> Outcome<()> {
        let padding = Bytes::from_static(&PING_PADDING);
        let request = wire::StatRequest { target: self.target(Incarnation(0), LedgerId(0)), padding };
        let answer = tokio::time::timeout(self.deadline, self.client.stat(request)).await;
        answer.map_err(|_| ControlError::Unknown("timed out"))?.map(drop).map_err(|status| failed(&status))
    }

    pub(super) fn replicate(
        &self,
        to: Incarnation,
        request: &Replicate,
    ) -> impl Future<Output = Result<Replicated, ReplicateError>> + Send + use<> {
        let target = wire::Target { incarnation: to.0, ledger: request.ledger.0, ..self.target.clone() };
        let request = replicate_out(target, request);
        let answer = self.call(REPLICATE_DEADLINE, request, |mut client, request| async move {
            client.replicate(request).await
        });
        async move {
            match answer.await?.kind {
                Some(replicate_answer::Kind::Done(done)) => Ok(Replicated {
                    next: minus_one(done.next_plus_one),
                    entries: done.entries,
                    bytes: done.bytes,
                }),
                Some(replicate_answer::Kind::Unreadable(id)) => Err(ReplicateError::Unreadable(EntryId(id))),
                Some(replicate_answer::Kind::Store(refusal)) => {
                    Err(ReplicateError::Store(add_error(&refusal)))
                }
                Some(replicate_answer::Kind::Refusal(refusal)) => Err(control_error(&refusal).into()),
                None => Err(ControlError::Unknown("the bookie sent an empty response").into()),
            }
        }
    }

    pub(super) fn presence(
        &self,
        to: Incarnation,
        ledger: LedgerId,
        ids: IdRange,
    ) -> impl Future<Output = Outcome<Presence>> + Send + use<> {
        let request =
            wire::PresenceRequest { target: self.target(to, ledger), ids: ranges_out(&[ids]).pop() };
        let answer =
            self.call(
                self.deadline,
                request,
                |mut client, request| async move { client.presence(request).await },
            );
        async move {
            let unreadable = ControlError::Unknown("invalid id ranges in the response");
            match answer.await?.kind {
                Some(presence_answer::Kind::Presence(answer)) => Ok(Presence {
                    present: ranges_in(&answer.present).ok_or(unreadable.clone())?,
                    doubtful: ranges_in(&answer.doubtful).ok_or(unreadable)?,
                }),
                Some(presence_answer::Kind::Refusal(refusal)) => Err(control_error(&refusal)),
                None => Err(ControlError::Unknown("the bookie sent an empty response")),
            }
        }
    }
}

fn done(answer: &wire::ControlAnswer) -> Outcome<()> {
    answer.refusal.as_ref().map_or(Ok(()), |refusal| Err(control_error(refusal)))
}

fn tail(ledger: LedgerId, answer: wire::Tail) -> Outcome<Tail> {
    let unreadable = || ControlError::Unknown("invalid fence response");
    let (of, entries) = match answer.entries {
        Some(packed) => super::batch_encoding::unpack_entries(packed).map_err(|_| unreadable())?,
        None => (ledger, Vec::new()),
    };
    if of != ledger {
        return Err(unreadable());
    }
    Ok(Tail {
        loss_accepted: false,
        lac: minus_one(answer.lac_plus_one),
        lafr: minus_one(answer.lafr_plus_one),
        present: ranges_in(&answer.present).ok_or_else(unreadable)?,
        doubtful: ranges_in(&answer.doubtful).ok_or_else(unreadable)?,
        entries,
        attributes: attributes(&answer.attributes)?,
    })
}

fn stat(answer: &wire::LedgerStat) -> Outcome<LedgerStat> {
    Ok(LedgerStat {
        term: Term(answer.term),
        sealed: answer.sealed.then(|| minus_one(answer.sealed_plus_one)),
        lac: minus_one(answer.lac_plus_one),
        present: ranges_in(&answer.present)
            .ok_or(ControlError::Unknown("invalid id ranges in the response"))?,
        attributes: attributes(&answer.attributes)?,
    })
}
