//! A stream of reads of one class: tailing, catch-up or repair.
//!
//! A task receives reads, passes them to the store and sends responses in completion order. It limits the
//! number of concurrent reads, and the bytes from the start of a read until the transport takes its response.
//! A client that does not consume responses stalls only its own stream.

use super::handshake::{HELLO_TIMEOUT, refused};
use super::{Answered, Answers, Backend, Shared};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use geminga_bookie_client::grpc::batch_encoding::pack_entries;
use geminga_bookie_client::grpc::convert::{class_in, doubt_out};
use geminga_bookie_client::rpc::{Read, ReadAnswer, ReadClass, Skipped, UnknownReason};
use geminga_common::budget::{Budget, Permit};
use geminga_common::error::Code;
use geminga_common::ids::{EntryId, Incarnation, LedgerId};
use geminga_common::tasks::OnFailure;
use geminga_proto::bookie as wire;
use geminga_proto::bookie::read_answer::Kind as Outcome;
use geminga_proto::bookie::read_answers::Kind as Sent;
use geminga_proto::bookie::read_request::Kind;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

/// Maximum concurrent reads per stream. Further reads wait in the transport.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum number of read requests in one gRPC message from a client.
const MESSAGE_READS: usize = 1024;
/// Each read counts as at least this many bytes against its stream's limit on response bytes in flight.
const COST_MIN: u64 = 4 << 10;

type Out = (wire::ReadAnswers, Option<Permit>);

/// Opens a gRPC stream on which a client sends reads, and returns the stream of responses.
pub(super) async fn open<S: Backend>(
    shared: Arc<Shared<S>>,
    mut incoming: Streaming<wire::ReadRequest>,
) -> Answered<Answers<wire::ReadAnswers>> {
    let permit = shared.permit()?;
    let first = tokio::time::timeout(HELLO_TIMEOUT, incoming.message()).await;
    let first = first.map_err(|_| refused(Code::TIMED_OUT, "timed out waiting for the hello message"))??;
    let Some(Kind::Hello(hello)) = first.and_then(|request| request.kind) else {
        return Err(refused(Code::BAD_REQUEST, "the first message of a stream must be a hello"));
    };
    let welcome = wire::ReadAnswers { kind: Some(Sent::Welcome(shared.welcome(&hello, 0)?)) };
    let class = class_in(hello.read_class());
    let (out, answers) = mpsc::channel::<Result<Out, Status>>(16);
    let welcomed = out.try_send(Ok((welcome, None)));
    debug_assert!(welcomed.is_ok(), "a fresh channel has room");
    shared.clone().tasks.spawn("read-stream", OnFailure::Log, async move {
        let stop = shared.tasks.token();
        let budget = Budget::new(shared.config.read_stream_bytes);
        let end = tokio::select! {
            () = stop.cancelled() => Err(refused(Code::SHUTTING_DOWN, "the bookie is shutting down")),
            end = answer(&shared, class, &budget, &mut incoming, &out) => end,
        };
        if let Err(status) = end {
            // Send the error if possible. The client may have disconnected already.
            let _gone = out.try_send(Err(status));
        }
        drop(permit);
    });
    // Each response holds a share of the stream's byte budget, which is released when tonic takes the
    // response.
    let stream = futures::stream::unfold(answers, |mut answers| async {
        let answer = answers.recv().await?;
        Some((answer.map(|(answer, _permit)| answer), answers))
    });
    Ok(Response::new(Box::pin(stream)))
}

async fn answer<S: Backend>(
    shared: &Shared<S>,
    class: ReadClass,
    budget: &Budget,
    incoming: &mut Streaming<wire::ReadRequest>,
    out: &mpsc::Sender<Result<Out, Status>>,
) -> Result<(), Status> {
    let mut in_flight = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(answer) = in_flight.next(), if !in_flight.is_empty() => {
                if out.send(Ok(answer)).await.is_err() {
                    return Ok(());
                }
            }
            request = incoming.message(), if in_flight.len() < IN_FLIGHT_MAX => {
                let Some(request) = request? else { break };
                let reads = match request.kind {
                    Some(Kind::Reads(reads)) if reads.reads.len() <= MESSAGE_READS => reads.reads,
                    _ => return Err(refused(Code::BAD_REQUEST, "expected a message with at most 1024 reads")),
                };
                in_flight.extend(reads.into_iter().map(|read| one(shared, class, budget, read)));
            }
        }
    }
    // The client has closed its side of the stream. Still answer the reads that are in flight.
    while let Some(answer) = in_flight.next().await {
        if out.send(Ok(answer)).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

async fn one<S: Backend>(shared: &Shared<S>, class: ReadClass, budget: &Budget, read: wire::Read) -> Out {
    let most = shared.config.read_bytes_max;
    let bytes_max = usize::try_from(read.bytes_max).unwrap_or(usize::MAX).min(most);
    let permit = budget.take((bytes_max as u64).max(COST_MIN)).await;
    let ledger = LedgerId(read.ledger);
    let first = EntryId(read.first);
    let last = EntryId(read.last);
    let answer = if Incarnation(read.incarnation) == shared.me.incarnation {
        shared
            .bookie
            .read(Read { ledger, first, last, bytes_max, class, skipped: Skipped::decode(&read.skipped) })
            .await
    } else {
        ReadAnswer::Unknown(UnknownReason::WrongIncarnation)
    };
    let kind = match answer {
        ReadAnswer::Found(entries) => Outcome::Found(pack_entries(ledger, &entries)),
        ReadAnswer::NotFound(_) => Outcome::NotFound(wire::NotFound {}),
        ReadAnswer::Unknown(doubt) => Outcome::Unknown(doubt_out(doubt).into()),
        // Only in-process stores answer `Lost` (after an operator accepted a data loss), so the protocol has
        // no such answer.
        ReadAnswer::Lost { .. } => Outcome::Unknown(doubt_out(UnknownReason::DataLoss).into()),
    };
    let answer = wire::ReadAnswer { number: read.number, kind: Some(kind) };
    (wire::ReadAnswers { kind: Some(Sent::Answer(answer)) }, Some(permit))
}
