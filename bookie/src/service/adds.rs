//! A stream of adds.
//!
//! A task receives batches and submits their adds to the store in order. The store's threads report the
//! outcomes, which accumulate as ranges until the transport polls for the next response.
//!
//! Each stream has a *credit*: the bytes of adds that may be unanswered at a time. It bounds the pending
//! adds, and [`PENDING_OUTCOMES_MAX`] bounds the accumulated outcomes. A client that exceeds its credit or
//! sends a malformed batch loses its stream. Its adds may or may not be stored, as after any broken
//! connection.

use super::handshake::{HELLO_TIMEOUT, refused};
use super::incoming::Incoming;
use super::{Answered, Answers, Backend, Shared};
use futures::Stream;
use geminga_bookie_client::grpc::batch_encoding::{ReceivedAdd, unpack_adds, wire_size};
use geminga_bookie_client::grpc::convert::add_refusal;
use geminga_bookie_client::rpc::AddError;
use geminga_common::budget::Permit;
use geminga_common::error::Code;
use geminga_common::ids::Incarnation;
use geminga_common::tasks::OnFailure;
use geminga_proto::bookie as wire;
use geminga_proto::bookie::add_request::Kind;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;
use tonic::{Response, Status};

/// Minimum credit (bytes of unanswered adds) of a stream. This much is reserved for every possible stream.
pub(super) const SHARE_MIN: u64 = 256 << 10;
/// Maximum accumulated outcomes (ranges and refusals). At the limit, the stream pauses until the client
/// reads.
const PENDING_OUTCOMES_MAX: usize = 16_384;

/// Opens a gRPC stream on which a client sends adds, and returns the stream of responses.
pub(super) async fn open<S: Backend>(
    shared: Arc<Shared<S>>,
    mut incoming: Incoming<wire::AddRequest>,
) -> Answered<Answers<wire::AddAnswers>> {
    let permit = shared.permit()?;
    let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await;
    let first = first.map_err(|_| refused(Code::TIMED_OUT, "timed out waiting for the hello message"))??;
    let Some(Kind::Hello(hello)) = first.and_then(|request| request.kind) else {
        return Err(refused(Code::BAD_REQUEST, "the first message of a stream must be a hello"));
    };
    shared.welcome(&hello, 0)?;
    let share = share(&shared, hello.add_streams)?;
    let welcome = shared.welcome(&hello, share.bytes())?;
    tracing::debug!(client = hello.client, credit = share.bytes(), "add stream opened");
    let outcomes = Arc::new(Outcomes::new(welcome, share));
    let report = outcomes.clone();
    shared.clone().tasks.spawn("add-stream", OnFailure::Log, async move {
        // Every poll locks the token, so use one that no other task polls.
        let stop = shared.tasks.token().child_token();
        let end = tokio::select! {
            () = stop.cancelled() => Some(refused(Code::SHUTTING_DOWN, "the bookie is shutting down")),
            end = take(&shared, &mut incoming, &report) => end.err(),
        };
        report.end(end);
        drop(permit);
    });
    Ok(Response::new(Box::pin(Responses(outcomes))))
}

/// Reserves a new add stream's limit on unanswered bytes (its credit). The `streams` of a client get an eighth of
/// the remaining memory budget, so that later clients also get a share.
fn share(shared: &Shared<impl Backend>, streams: u32) -> Result<Permit, Status> {
    let config = &shared.config;
    let adds = &shared.adds;
    let least = SHARE_MIN.min(config.add_stream_bytes);
    let left = config.add_bytes.saturating_sub(adds.used());
    let share = adds.try_take((left / 8 / u64::from(streams.max(1))).clamp(least, config.add_stream_bytes));
    let none = || refused(Code::OUT_OF_MEMORY_BUDGET, "no memory budget is left for another add stream");
    share.or_else(|| adds.try_take(least)).ok_or_else(none)
}

/// Receives adds from the gRPC stream and submits them to the store, until the client ends the stream or
/// violates the protocol.
async fn take<S: Backend>(
    shared: &Shared<S>,
    incoming: &mut Incoming<wire::AddRequest>,
    outcomes: &Arc<Outcomes>,
) -> Result<(), Status> {
    let mut number = 0;
    loop {
        outcomes.room().await;
        let Some(request) = incoming.message().await? else { return Ok(()) };
        let Some(Kind::Batch(packed)) = request.kind else {
            return Err(refused(Code::BAD_REQUEST, "only adds may follow the hello on an add stream"));
        };
        let (incarnation, adds) =
            unpack_adds(packed).map_err(|error| refused(Code::BAD_REQUEST, &error.to_string()))?;
        outcomes.charge(&adds)?;
        for add in adds {
            offer(shared, incarnation, number, add, outcomes);
            number += 1;
        }
    }
}

fn offer<S: Backend>(
    shared: &Shared<S>,
    to: Incarnation,
    number: u64,
    add: ReceivedAdd,
    outcomes: &Arc<Outcomes>,
) {
    let size = add.as_ref().map_or(0, wire_size);
    match add {
        Ok(_) if to != shared.me.incarnation => {
            outcomes.report(number, size, Err(AddError::WrongIncarnation));
        }
        Ok(add) => {
            let outcomes = outcomes.clone();
            shared.bookie.add(add, Box::new(move |result| outcomes.report(number, size, result)));
        }
        Err(error) => outcomes.report(number, size, Err(error)),
    }
}

#[derive(Default)]
struct PendingOutcomes {
    welcome: Option<wire::Welcome>,
    durable: Vec<wire::NumberRange>,
    refused: Vec<wire::AddRefusal>,
    /// Number and bytes of the adds that the store has not answered yet.
    open: usize,
    open_bytes: usize,
    ended: bool,
    status: Option<Status>,
    waker: Option<Waker>,
}

/// The results of a stream's adds (durable or refused) that have not been sent to the client yet.
struct Outcomes {
    pending: Mutex<PendingOutcomes>,
    room: Notify,
    credit: usize,
    /// This stream's share of the bookie's memory budget for adds, held until the last add has its result.
    _share: Permit,
}

impl Outcomes {
    fn new(welcome: wire::Welcome, share: Permit) -> Self {
        let credit = usize::try_from(share.bytes()).unwrap_or(usize::MAX);
        let pending = Mutex::new(PendingOutcomes { welcome: Some(welcome), ..PendingOutcomes::default() });
        Self { pending, room: Notify::new(), credit, _share: share }
    }

    /// Counts these adds against the stream's limit on unanswered bytes, or fails. A single add may exceed
    /// the limit if no other is pending.
    fn charge(&self, adds: &[ReceivedAdd]) -> Result<(), Status> {
        let bytes: usize = adds.iter().flatten().map(wire_size).sum();
        let mut pending = self.pending.lock();
        let alone = pending.open == 0 && adds.len() == 1;
        if pending.open_bytes.saturating_add(bytes) > self.credit && !alone {
            return Err(refused(Code::BAD_REQUEST, "unanswered adds exceed this stream's byte limit"));
        }
        pending.open += adds.len();
        pending.open_bytes += bytes;
        Ok(())
    }

    fn report(&self, number: u64, size: usize, result: Result<(), AddError>) {
        let mut pending = self.pending.lock();
        pending.open -= 1;
        pending.open_bytes -= size;
        match result {
            Ok(()) => match pending.durable.last_mut() {
                Some(last) if last.first + last.count == number => last.count += 1,
                _ => pending.durable.push(wire::NumberRange { first: number, count: 1 }),
            },
            Err(error) => {
                let refusal = Some(add_refusal(&error));
                pending.refused.push(wire::AddRefusal { number, refusal });
            }
        }
        let waker = pending.waker.take();
        drop(pending);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    async fn room(&self) {
        loop {
            let freed = self.room.notified();
            {
                let pending = self.pending.lock();
                if pending.durable.len() + pending.refused.len() < PENDING_OUTCOMES_MAX {
                    return;
                }
            }
            freed.await;
        }
    }

    /// Records that the client's stream of adds has ended, with the error `status` if it failed.
    fn end(&self, status: Option<Status>) {
        let mut pending = self.pending.lock();
        pending.ended = true;
        pending.status = status;
        let waker = pending.waker.take();
        drop(pending);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&self, context: &mut Context<'_>) -> Poll<Option<Result<wire::AddAnswers, Status>>> {
        let mut pending = self.pending.lock();
        let full = pending.durable.len() + pending.refused.len() >= PENDING_OUTCOMES_MAX;
        let welcome = pending.welcome.take();
        let durable = std::mem::take(&mut pending.durable);
        let refusals = std::mem::take(&mut pending.refused);
        if welcome.is_some() || !durable.is_empty() || !refusals.is_empty() {
            if full {
                self.room.notify_one();
            }
            return Poll::Ready(Some(Ok(wire::AddAnswers { welcome, durable, refused: refusals })));
        }
        // Answer all pending adds before ending the stream, whatever ended it.
        if pending.ended && pending.open == 0 {
            return Poll::Ready(pending.status.take().map(Err));
        }
        pending.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

/// The gRPC response stream that reports the results of adds to the client.
struct Responses(Arc<Outcomes>);

impl Stream for Responses {
    type Item = Result<wire::AddAnswers, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::budget::Budget;
    use std::task::Waker;

    fn outcomes(credit: u64) -> Outcomes {
        let share = Budget::new(credit).try_take(credit).unwrap();
        let outcomes = Outcomes::new(wire::Welcome::default(), share);
        next(&outcomes);
        outcomes
    }

    fn next(outcomes: &Outcomes) -> Option<wire::AddAnswers> {
        match outcomes.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answers) => answers.map(|answers| answers.unwrap()),
            Poll::Pending => None,
        }
    }

    fn adds(count: usize) -> Vec<ReceivedAdd> {
        let add = geminga_bookie_client::rpc::Add {
            ledger: geminga_common::ids::LedgerId(1),
            term: geminga_common::ids::Term(1),
            lac: None,
            lafr: None,
            attributes: None,
            entries: vec![],
        };
        vec![Ok(add); count]
    }

    #[test]
    fn outcomes_gather_as_ranges() {
        let outcomes = outcomes(1 << 20);
        outcomes.charge(&adds(6)).unwrap();
        for number in [0, 1, 2, 5] {
            outcomes.report(number, 48, Ok(()));
        }
        outcomes.report(3, 48, Err(AddError::DiskFull));
        let answers = next(&outcomes).unwrap();
        let ranges: Vec<_> = answers.durable.iter().map(|range| (range.first, range.count)).collect();
        assert_eq!(ranges, [(0, 3), (5, 1)]);
        assert_eq!(answers.refused[0].number, 3);
        assert_eq!(next(&outcomes), None, "reported once");
        outcomes.end(None);
        outcomes.report(4, 48, Ok(()));
        assert_eq!(next(&outcomes).unwrap().durable[0].first, 4, "pending adds are answered first");
    }

    #[test]
    fn credit_bounds_unanswered_adds() {
        let outcomes = outcomes(100);
        outcomes.charge(&adds(2)).unwrap();
        assert!(outcomes.charge(&adds(1)).is_err());
        outcomes.report(0, 48, Ok(()));
        outcomes.charge(&adds(1)).unwrap();
        let small = self::outcomes(10);
        small.charge(&adds(1)).expect("one that alone is larger");
        assert!(self::outcomes(10).charge(&adds(2)).is_err());
    }
}
