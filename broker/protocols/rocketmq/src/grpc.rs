//! gRPC messages on an HTTP/2 stream: a compression flag, a big-endian `u32` length, then the bytes.

use crate::wire::{Code, Status};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use geminga_common::budget::{Budget, Permit};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Response};

const PREFIX_BYTES: usize = 5;
/// The limit of every request except `SendMessage`.
pub(crate) const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Only messages above this size count against the broker's budget, so small calls work while it is exhausted.
const LARGE_BYTES: usize = 64 << 10;
/// About the memory that a queued frame takes beyond its bytes.
const FRAME_OVERHEAD: usize = 256;

/// Bounds the memory of requests in progress and of unsent responses.
pub(crate) struct Budgets {
    pub(crate) connection: Budget,
    pub(crate) broker: Budget,
}

/// Memory taken from [`Budgets`].
#[derive(Default)]
struct Charge([Option<Permit>; 2]);

impl Charge {
    /// Raises the charge to `bytes`. It never waits, because a waiting stream would hold flow-control window that
    /// the others need to finish.
    fn raise(&mut self, budgets: &Budgets, bytes: usize) -> Result<(), Status> {
        let charged =
            [&budgets.connection].into_iter().chain((bytes > LARGE_BYTES).then_some(&budgets.broker));
        for (budget, held) in charged.zip(&mut self.0) {
            let missing = (bytes as u64).saturating_sub(held.as_ref().map_or(0, Permit::bytes));
            let Some(permit) = budget.try_take(missing) else {
                return Err(Code::TooManyRequests.with("too many bytes are in progress; try again"));
            };
            match held {
                Some(held) => held.merge(permit),
                None => *held = Some(permit),
            }
        }
        Ok(())
    }
}

/// Splits chunks into messages. Its memory grows with the bytes that have arrived, not with the declared length.
#[derive(Default)]
struct Splitter {
    partial: BytesMut,
    chunk: Bytes,
}

impl Splitter {
    /// The next message, or `None` once `chunk` is used up.
    fn next(&mut self, limit: usize) -> Result<Option<Bytes>, Status> {
        if self.partial.is_empty()
            && let Some(length) = complete_length(&self.chunk, limit)?
        {
            self.chunk.advance(PREFIX_BYTES);
            return Ok(Some(self.chunk.split_to(length)));
        }
        self.partial.put(std::mem::take(&mut self.chunk));
        if complete_length(&self.partial, limit)?.is_none() {
            return Ok(None);
        }
        self.chunk = std::mem::take(&mut self.partial).freeze();
        self.next(limit)
    }
}

/// The length of the first message, if all of it is there.
fn complete_length(input: &[u8], limit: usize) -> Result<Option<usize>, Status> {
    let Some(([flag, length @ ..], rest)) = input.split_first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    Code::BadRequest.unless(*flag == 0, "gRPC compression is not supported")?;
    let length = u32::from_be_bytes(*length) as usize;
    if length > limit {
        return Err(
            Code::PayloadTooLarge.with(format!("the request has {length} bytes; the limit is {limit}"))
        );
    }
    Ok((length <= rest.len()).then_some(length))
}

/// The requests of one call. The largest stays charged until this is dropped.
pub(crate) struct Requests<'a> {
    stream: RecvStream,
    splitter: Splitter,
    budgets: &'a Budgets,
    charge: Charge,
}

impl<'a> Requests<'a> {
    pub(crate) fn new(stream: RecvStream, budgets: &'a Budgets) -> Self {
        Self { stream, splitter: Splitter::default(), budgets, charge: Charge::default() }
    }

    /// The next request, or `None` if the client has ended or reset the stream. Cancel-safe.
    pub(crate) async fn next(&mut self, limit: usize) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.splitter.next(limit)? {
                return Ok(Some(message));
            }
            let Some(Ok(chunk)) = self.stream.data().await else { return Ok(None) };
            let _released_or_reset = self.stream.flow_control().release_capacity(chunk.len());
            self.charge.raise(self.budgets, self.splitter.partial.len() + chunk.len())?;
            self.splitter.chunk = chunk;
        }
    }

    /// Discards the rest. Dropping an unfinished stream would reset it, and some clients then lose the response.
    pub(crate) async fn drain(&mut self) {
        self.splitter = Splitter::default();
        while let Some(Ok(chunk)) = self.stream.data().await {
            let _released_or_reset = self.stream.flow_control().release_capacity(chunk.len());
        }
    }
}

pub(crate) fn decode<T: prost::Message + Default>(request: Bytes) -> Result<T, Status> {
    T::decode(request).map_err(malformed)
}

pub(crate) fn malformed(error: prost::DecodeError) -> Status {
    Code::BadRequest.with(error.to_string())
}

/// Encoded responses.
#[derive(Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    charge: Charge,
}

impl Output {
    pub(crate) fn of(message: &impl prost::Message) -> Self {
        let mut output = Self::default();
        output.push(message);
        output
    }

    pub(crate) fn push(&mut self, message: &impl prost::Message) {
        let length = message.encoded_len();
        self.bytes.reserve(PREFIX_BYTES + length);
        self.bytes.put_u8(0);
        self.bytes.put_u32(length as u32);
        message.encode_raw(&mut self.bytes);
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Counts the bytes against the budgets until they are written to the socket.
    pub(crate) fn charged(mut self, budgets: &Budgets) -> Result<Self, Status> {
        self.charge.raise(budgets, self.bytes.len() + FRAME_OVERHEAD).map(|()| self)
    }
}

impl AsRef<[u8]> for Output {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The status codes of gRPC itself, which are separate from RocketMQ's.
#[derive(Clone, Copy)]
pub(crate) enum GrpcStatus {
    Ok,
    InvalidArgument,
    PermissionDenied,
    Unimplemented,
    Unavailable,
    Unauthenticated,
}

/// The responses of one call. They are dropped if the client has reset the stream.
pub(crate) struct Responses(Option<SendStream<Bytes>>);

impl Responses {
    pub(crate) fn start(mut respond: SendResponse<Bytes>) -> Self {
        let mut head = Response::new(());
        head.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        Self(respond.send_response(head, false).ok())
    }

    pub(crate) fn send(&mut self, output: Output) {
        if let Some(stream) = &mut self.0 {
            let _queued_or_reset = stream.send_data(Bytes::from_owner(output), false);
        }
    }

    pub(crate) fn finish(self, status: GrpcStatus, text: &str) {
        let number = match status {
            GrpcStatus::Ok => "0",
            GrpcStatus::InvalidArgument => "3",
            GrpcStatus::PermissionDenied => "7",
            GrpcStatus::Unimplemented => "12",
            GrpcStatus::Unavailable => "14",
            GrpcStatus::Unauthenticated => "16",
        };
        let mut trailers = HeaderMap::new();
        trailers.insert(const { HeaderName::from_static("grpc-status") }, HeaderValue::from_static(number));
        if !text.is_empty()
            && let Ok(text) = geminga_common::names::percent_encode(text).try_into()
        {
            trailers.insert("grpc-message", text);
        }
        if let Some(mut stream) = self.0 {
            let _queued_or_reset = stream.send_trailers(trailers);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_common::rng::Rng;

    #[test]
    fn messages_are_found_wherever_the_chunks_end() {
        let mut rng = Rng::seeded(1);
        for _ in 0..200 {
            let sent: Vec<String> = (0..5).map(|_| "x".repeat(rng.below(20) as usize)).collect();
            let mut input: Bytes = sent.iter().flat_map(|text| Output::of(text).bytes).collect();
            let mut splitter = Splitter::default();
            let mut found = Vec::<String>::new();
            while !input.is_empty() {
                splitter.chunk = input.split_to(input.len().min(rng.below(40) as usize));
                while let Some(message) = splitter.next(100).unwrap() {
                    found.push(decode(message).unwrap());
                }
            }
            assert_eq!(found, sent);
        }
    }

    #[test]
    fn a_message_is_refused_by_its_prefix() {
        assert_eq!(complete_length(b"\0\0\0\0\x09", 8).unwrap_err().code(), Code::PayloadTooLarge);
        assert_eq!(complete_length(b"\x01\0\0\0\x01", 8).unwrap_err().code(), Code::BadRequest);
    }

    #[test]
    fn unsent_responses_hold_the_budget_but_leave_room_for_small_ones() {
        let budgets = Budgets { connection: Budget::new(1 << 20), broker: Budget::new(100_500) };
        let respond = |bytes| Output::of(&"x".repeat(bytes)).charged(&budgets).map(Bytes::from_owner);
        let unsent = respond(100_000).unwrap();
        assert_eq!(respond(100_000).unwrap_err().code(), Code::TooManyRequests);
        assert!(respond(1000).is_ok());
        drop(unsent);
        assert_eq!((budgets.connection.used(), budgets.broker.used()), (0, 0));
    }
}
