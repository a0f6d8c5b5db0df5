//! Unary control calls. Errors of the store are part of the response message. A call for the wrong cluster or
//! bookie fails with a gRPC status.

use super::handshake::refused;
use super::{Answered, Backend, Shared};
use geminga_bookie_client::grpc::batch_encoding::pack_entries;
use geminga_bookie_client::grpc::convert::{
    add_refusal, control_refusal, end_out, minus_one, plus_one, range_in, ranges_out, replicate_in,
};
use geminga_bookie_client::record::{LedgerAttributes, LedgerKind};
use geminga_bookie_client::repair::pull::pull;
use geminga_bookie_client::rpc::{ControlError, FENCES_MAX, LedgerStat, ListedLedger, ReplicateError, Tail};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::{span, trace::traced};
use geminga_proto::bookie as wire;
use geminga_proto::bookie::{fence_tail_answer, stat_answer};
use std::sync::Arc;
use tokio::sync::SemaphorePermit;
use tonic::{Response, Status};

/// A unary RPC about one ledger that names this cluster and bookie and is within the limit on concurrent
/// calls.
struct Admitted<'s> {
    ledger: LedgerId,
    _permit: SemaphorePermit<'s>,
}

fn admit<'s, S: Backend>(
    shared: &'s Shared<S>,
    target: Option<&wire::Target>,
) -> Result<Result<Admitted<'s>, ControlError>, Status> {
    if !shared.target(target)? {
        return Ok(Err(ControlError::WrongIncarnation));
    }
    let permit = shared.control.try_acquire();
    let permit = permit.map_err(|_| refused(Code::TOO_MANY_REQUESTS, "too many concurrent control calls"))?;
    let ledger = LedgerId(target.map_or(0, |target| target.ledger));
    Ok(Ok(Admitted { ledger, _permit: permit }))
}

fn bytes(attributes: Option<&LedgerAttributes>) -> bytes::Bytes {
    attributes.map(LedgerAttributes::encode).unwrap_or_default()
}

fn done(result: Result<(), ControlError>) -> Answered<wire::ControlAnswer> {
    Ok(Response::new(wire::ControlAnswer { refusal: result.err().as_ref().map(control_refusal) }))
}

/// Handles the RPC that fences a ledger and returns its last entries. See [`Backend::fence_tail`].
pub(super) async fn fence_tail<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::FenceTailRequest,
) -> Answered<wire::FenceTailAnswer> {
    let result = match admit(&shared, request.target.as_ref())? {
        Ok(call) => {
            let fenced = shared.bookie.fence_tail(call.ledger, Term(request.term), EntryId(request.from));
            fenced.await.map(|tail| tail_out(call.ledger, &tail))
        }
        Err(error) => Err(error),
    };
    let kind = match result {
        Ok(tail) => fence_tail_answer::Kind::Tail(tail),
        Err(error) => fence_tail_answer::Kind::Refusal(control_refusal(&error)),
    };
    Ok(Response::new(wire::FenceTailAnswer { kind: Some(kind) }))
}

/// Handles the RPC that fences many ledgers and returns where they end. See [`Backend::fence_many`].
pub(super) async fn fence_many<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::FenceManyRequest,
) -> Answered<wire::FenceManyAnswer> {
    let _call = match admit(&shared, request.target.as_ref())? {
        Ok(call) => call,
        Err(error) => {
            return Ok(Response::new(wire::FenceManyAnswer {
                refusal: Some(control_refusal(&error)),
                ends: Vec::new(),
            }));
        }
    };
    if request.fences.len() > FENCES_MAX {
        let what = format!("{} fences in one request exceed the limit of {FENCES_MAX}", request.fences.len());
        return Err(refused(Code::BAD_REQUEST, &what));
    }
    let fences = request.fences.iter().map(|fence| (LedgerId(fence.ledger), Term(fence.term))).collect();
    let ends = shared.bookie.fence_many(fences).await;
    Ok(Response::new(wire::FenceManyAnswer { refusal: None, ends: ends.iter().map(end_out).collect() }))
}

/// Handles the RPC that records the last entry of a closed ledger. See [`Backend::seal`].
pub(super) async fn seal<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::SealRequest,
) -> Answered<wire::ControlAnswer> {
    match admit(&shared, request.target.as_ref())? {
        Ok(call) => done(shared.bookie.seal(call.ledger, minus_one(request.last_plus_one)).await),
        Err(error) => done(Err(error)),
    }
}

/// Handles the RPC that deletes a ledger from this bookie. See [`Backend::delete`].
pub(super) async fn delete<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::DeleteRequest,
) -> Answered<wire::ControlAnswer> {
    match admit(&shared, request.target.as_ref())? {
        Ok(call) => done(shared.bookie.delete(call.ledger).await),
        Err(error) => done(Err(error)),
    }
}

/// Handles the RPC that returns this bookie's state of a ledger. See [`Backend::stat`].
pub(super) async fn stat<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::StatRequest,
) -> Answered<wire::StatAnswer> {
    let result = match admit(&shared, request.target.as_ref())? {
        Ok(call) => shared.bookie.stat(call.ledger).await,
        Err(error) => Err(error),
    };
    let kind = match result {
        Ok(stat) => stat_answer::Kind::Stat(stat_out(&stat)),
        Err(error) => stat_answer::Kind::Refusal(control_refusal(&error)),
    };
    Ok(Response::new(wire::StatAnswer { kind: Some(kind), padding: request.padding }))
}

/// Handles the RPC that lists this bookie's ledgers. See [`Backend::list_ledgers`].
pub(super) async fn list_ledgers<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::ListLedgersRequest,
) -> Answered<wire::ListLedgersAnswer> {
    let result = match admit(&shared, request.target.as_ref())? {
        Ok(call) => shared.bookie.list_ledgers(call.ledger).await,
        Err(error) => Err(error),
    };
    let convert = |listed: &ListedLedger| wire::ListedLedger {
        ledger: listed.id.0,
        is_cursor_log: listed.kind == LedgerKind::CursorLog,
        owner: listed.owner.0,
    };
    Ok(Response::new(wire::ListLedgersAnswer {
        refusal: result.as_ref().err().map(control_refusal),
        ledgers: result.iter().flatten().map(convert).collect(),
    }))
}

/// Handles the repair RPC that makes this bookie copy entries from other bookies. See
/// [`geminga_bookie_client::rpc::BookieRpc::replicate`].
pub(super) async fn replicate<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::ReplicateRequest,
) -> Answered<wire::ReplicateAnswer> {
    use wire::replicate_answer::Kind;
    let kind = match admit(&shared, request.target.as_ref())? {
        Ok(call) => {
            let wanted = replicate_in(call.ledger, &request).ok_or_else(|| {
                refused(Code::BAD_REQUEST, "invalid ensemble slot in the replication request")
            })?;
            if !wanted.ensemble.contains(&Some(shared.bookie.me())) {
                shared.bookie.readmit(wanted.ledger).await;
            }
            let span = span!("bookie.replicate", ledger = %wanted.ledger);
            match traced(span, pull(&*shared.peers, &shared.bookie, &wanted)).await {
                Ok(done) => Kind::Done(wire::Replicated {
                    next_plus_one: plus_one(done.next),
                    entries: done.entries,
                    bytes: done.bytes,
                }),
                Err(ReplicateError::Unreadable(id)) => Kind::Unreadable(id.0),
                Err(ReplicateError::Store(error)) => Kind::Store(add_refusal(&error)),
                Err(ReplicateError::Call(error)) => Kind::Refusal(control_refusal(&error)),
            }
        }
        Err(error) => Kind::Refusal(control_refusal(&error)),
    };
    Ok(Response::new(wire::ReplicateAnswer { kind: Some(kind) }))
}

/// Returns which entries are stored here. See
/// [`Sink::presence`](geminga_bookie_client::repair::pull::Sink::presence).
pub(super) async fn presence<S: Backend>(
    shared: Arc<Shared<S>>,
    request: wire::PresenceRequest,
) -> Answered<wire::PresenceAnswer> {
    use wire::presence_answer::Kind;
    let result = match admit(&shared, request.target.as_ref())? {
        Ok(call) => {
            let ids = range_in(request.ids.as_ref())
                .ok_or_else(|| refused(Code::BAD_REQUEST, "invalid entry id range"))?;
            shared.bookie.presence(call.ledger, ids).await
        }
        Err(error) => Err(error),
    };
    let kind = match result {
        Ok(answer) => Kind::Presence(wire::Presence {
            present: ranges_out(&answer.present),
            doubtful: ranges_out(&answer.doubtful),
        }),
        Err(error) => Kind::Refusal(control_refusal(&error)),
    };
    Ok(Response::new(wire::PresenceAnswer { kind: Some(kind) }))
}

fn tail_out(ledger: LedgerId, tail: &Tail) -> wire::Tail {
    wire::Tail {
        lac_plus_one: plus_one(tail.lac),
        lafr_plus_one: plus_one(tail.lafr),
        present: ranges_out(&tail.present),
        doubtful: ranges_out(&tail.doubtful),
        entries: Some(pack_entries(ledger, &tail.entries)),
        attributes: bytes(tail.attributes.as_deref()),
    }
}

fn stat_out(stat: &LedgerStat) -> wire::LedgerStat {
    wire::LedgerStat {
        term: stat.term.0,
        sealed: stat.sealed.is_some(),
        sealed_plus_one: stat.sealed.map_or(0, plus_one),
        lac_plus_one: plus_one(stat.lac),
        present: ranges_out(&stat.present),
        attributes: bytes(stat.attributes.as_deref()),
    }
}
