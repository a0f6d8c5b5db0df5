//! The stream that carries the reads of one priority class to one bookie.
//!
//! If the caller drops its future, an unsent read is cancelled and a late response is discarded.

use super::batch_encoding::unpack_entries;
use super::convert::{class_out, doubt_in};
use super::flow_control::Violation;
use super::stream::{Outgoing, StreamProtocol};
use crate::rpc::{AbsenceProof, Read, ReadAnswer, ReadClass, UnknownReason};
use geminga_common::ids::{Incarnation, LedgerId};
use geminga_proto::bookie as wire;
use geminga_proto::bookie::{
    Hello, ReadAnswers, ReadRequest, Welcome, read_answer, read_answers, read_request,
};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// Maximum number of reads in one gRPC message.
const BATCH: usize = 256;

struct Waiting {
    ledger: LedgerId,
    answer: oneshot::Sender<ReadAnswer>,
}

/// Reads of one priority class from one bookie.
pub(super) struct Reads {
    class: ReadClass,
    queue: VecDeque<wire::Read>,
    waiting: BTreeMap<u64, Waiting>,
    next: u64,
    most: usize,
}

type Completion = (oneshot::Sender<ReadAnswer>, ReadAnswer);

impl Reads {
    /// Creates a queue that allows at most `most` unanswered reads.
    pub(super) fn new(class: ReadClass, most: usize) -> Self {
        Self { class, queue: VecDeque::new(), waiting: BTreeMap::new(), next: 0, most }
    }

    /// Queues a read. If the bookie is unreachable or too many reads are waiting, returns the `answer`
    /// channel and the failure to send on it.
    pub(super) fn offer(
        &mut self,
        to: Incarnation,
        read: Read,
        answer: oneshot::Sender<ReadAnswer>,
        reachable: bool,
    ) -> Option<Completion> {
        if !reachable || self.waiting.len() >= self.most {
            return Some((answer, ReadAnswer::Unknown(UnknownReason::Unreachable)));
        }
        let number = self.next;
        self.next += 1;
        self.waiting.insert(number, Waiting { ledger: read.ledger, answer });
        self.queue.push_back(wire::Read {
            number,
            incarnation: to.0,
            ledger: read.ledger.0,
            first: read.first.0,
            last: read.last.0,
            bytes_max: read.bytes_max as u64,
            skipped: read.skipped.encode(),
        });
        None
    }
}

impl StreamProtocol for Reads {
    type Request = ReadRequest;
    type Response = ReadAnswers;
    type Batch = Vec<wire::Read>;
    type Completion = Completion;
    const NAME: &'static str = "reads";

    async fn open(channel: Channel, outgoing: Outgoing<Self>) -> Result<Streaming<ReadAnswers>, Status> {
        Ok(super::client(channel).read_stream(outgoing).await?.into_inner())
    }

    fn hello(&self, mut hello: Hello) -> ReadRequest {
        hello.read_class = class_out(self.class).into();
        ReadRequest { kind: Some(read_request::Kind::Hello(hello)) }
    }

    fn welcome(first: ReadAnswers) -> Option<Welcome> {
        match first.kind {
            Some(read_answers::Kind::Welcome(welcome)) => Some(welcome),
            _ => None,
        }
    }

    fn opened(&mut self, _welcome: &Welcome) {}

    fn next_batch(&mut self, _now: Instant) -> Option<Self::Batch> {
        let mut reads = Vec::new();
        while reads.len() < BATCH
            && let Some(read) = self.queue.pop_front()
        {
            match self.waiting.get(&read.number) {
                Some(waiting) if !waiting.answer.is_closed() => reads.push(read),
                // The caller has cancelled the read.
                _ => drop(self.waiting.remove(&read.number)),
            }
        }
        (!reads.is_empty()).then_some(reads)
    }

    fn encode(reads: Self::Batch) -> ReadRequest {
        ReadRequest { kind: Some(read_request::Kind::Reads(wire::Reads { reads })) }
    }

    fn receive(
        &mut self,
        response: ReadAnswers,
        _now: Instant,
        completions: &mut Vec<Completion>,
    ) -> Result<(), Violation> {
        let Some(read_answers::Kind::Answer(answer)) = response.kind else {
            return Err(Violation("read response without a result"));
        };
        let waiting = self.waiting.remove(&answer.number).ok_or(Violation("response to an unknown read"))?;
        let answer = match answer.kind {
            Some(read_answer::Kind::Found(packed)) => match unpack_entries(packed) {
                Ok((ledger, entries)) if ledger == waiting.ledger && !entries.is_empty() => {
                    ReadAnswer::Found(entries)
                }
                _ => ReadAnswer::Unknown(UnknownReason::Damaged),
            },
            // A bookie sends "not found" only after checking an intact index, so the entry is provably
            // absent.
            Some(read_answer::Kind::NotFound(_)) => ReadAnswer::NotFound(AbsenceProof::from_intact_index()),
            Some(read_answer::Kind::Unknown(doubt)) => ReadAnswer::Unknown(doubt_in(doubt)),
            None => ReadAnswer::Unknown(UnknownReason::Unreachable),
        };
        completions.push((waiting.answer, answer));
        Ok(())
    }

    fn broken(&mut self, _why: &'static str, completions: &mut Vec<Completion>) {
        self.queue.clear();
        let waiting = std::mem::take(&mut self.waiting).into_values();
        completions
            .extend(waiting.map(|waiting| (waiting.answer, ReadAnswer::Unknown(UnknownReason::Unreachable))));
    }

    // The caller's future enforces the read deadline.
    fn expire(&mut self, _now: Instant, _told: &mut Vec<Completion>) {}

    fn due(&self) -> Option<Instant> {
        None
    }

    fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    fn complete((sender, answer): Completion) {
        // Sending fails only if the caller has cancelled the read.
        let _gone = sender.send(answer);
    }
}
