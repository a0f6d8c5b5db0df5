//! Decodes the messages of an add stream directly from the connection's buffers, avoiding the extra copy that
//! tonic's decoder makes.
//!
//! [`Direct`] moves the request body into a request extension; tonic handles the rest of the call. The size
//! of a message is checked as soon as its prefix arrives. Small frames are coalesced, so that memory overhead
//! does not depend on how a message was fragmented.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Body as _, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Request, Status};

/// HTTP/2 data frames below this many bytes are copied into one buffer, because keeping a frame would keep
/// its whole read buffer in memory.
const COALESCE_BELOW: usize = 16 << 10;
/// Size of the gRPC message prefix: a compression flag (u8) and the length (u32).
const PREFIX: usize = 5;

/// Wraps a service so that calls to `path` get their undecoded body as a request extension.
#[derive(Clone, Debug)]
pub(super) struct Direct<S> {
    pub(super) service: S,
    pub(super) path: &'static str,
}

#[derive(Clone)]
struct RawBody(Arc<Mutex<Option<Body>>>);

impl<S: NamedService> NamedService for Direct<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for Direct<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> S::Future {
        if request.uri().path() == self.path {
            let body = std::mem::take(request.body_mut());
            request.extensions_mut().insert(RawBody(Arc::new(Mutex::new(Some(body)))));
        }
        self.service.call(request)
    }
}

/// Decodes the request messages of one streaming gRPC call from its raw HTTP body.
pub(super) struct Incoming<M> {
    body: Body,
    read: Pieces,
    message_max: usize,
    message: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Incoming<M> {
    /// Takes the body of a call that came through [`Direct`]. Messages above `message_max` bytes are
    /// rejected.
    pub(super) fn of<T>(request: &mut Request<T>, message_max: usize) -> Self {
        let unread = request.extensions_mut().remove::<RawBody>();
        let body = unread.and_then(|unread| unread.0.lock().take()).unwrap_or_default();
        Self { body, read: Pieces::default(), message_max, message: PhantomData }
    }

    /// Returns the next message, or `None` if the client has ended or cancelled the stream.
    pub(super) async fn message(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.read.message(self.message_max)? {
                return Ok(Some(message));
            }
            match std::future::poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await {
                // Ignore trailers: they have no meaning in a request.
                Some(Ok(frame)) => frame.into_data().into_iter().for_each(|data| self.read.push(data)),
                Some(Err(status)) if status.code() == Code::Cancelled => return Ok(None),
                Some(Err(status)) => return Err(status),
                None if self.read.len == 0 => return Ok(None),
                None => return Err(Status::internal("the stream ended in the middle of a message")),
            }
        }
    }
}

/// Bytes of a request body that have arrived but are not decoded yet, mostly in their original buffers.
#[derive(Default)]
struct Pieces {
    whole: VecDeque<Bytes>,
    /// Copies of small HTTP/2 frames, joined in one buffer. These bytes come after those in `whole`.
    small: BytesMut,
    len: usize,
    /// Length in bytes of the next gRPC message, once its length prefix has been consumed.
    wanted: Option<usize>,
}

impl Pieces {
    fn push(&mut self, frame: Bytes) {
        self.len += frame.len();
        if frame.len() < COALESCE_BELOW {
            self.small.put(frame);
        } else {
            self.close();
            self.whole.push_back(frame);
        }
    }

    fn close(&mut self) {
        if !self.small.is_empty() {
            self.whole.push_back(self.small.split().freeze());
        }
    }

    /// Decodes the next message if it is complete.
    fn message<M: Message + Default>(&mut self, message_max: usize) -> Result<Option<M>, Status> {
        let wanted = match self.wanted {
            Some(wanted) => wanted,
            None if self.len < PREFIX => return Ok(None),
            None => {
                self.close();
                if self.get_u8() != 0 {
                    return Err(Status::unimplemented("compressed messages are not supported"));
                }
                let wanted = self.get_u32() as usize;
                if wanted > message_max {
                    let text = format!("message of {wanted} bytes exceeds the limit of {message_max}");
                    return Err(Status::out_of_range(text));
                }
                *self.wanted.insert(wanted)
            }
        };
        if self.len < wanted {
            return Ok(None);
        }
        self.close();
        self.wanted = None;
        let message = M::decode(self.take(wanted)).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Some(message))
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.whole.front().map_or(&[], |front| front)
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while let Some(front) = self.whole.front_mut()
            && count >= front.len()
        {
            count -= front.len();
            self.whole.pop_front();
        }
        if let Some(front) = self.whole.front_mut() {
            front.advance(count);
        }
    }

    /// Avoids the copy if the bytes are in a single buffer.
    fn copy_to_bytes(&mut self, len: usize) -> Bytes {
        match self.whole.front() {
            Some(front) if len <= front.len() => {
                let bytes = front.slice(..len);
                self.advance(len);
                bytes
            }
            _ => {
                let mut bytes = BytesMut::with_capacity(len);
                bytes.put(self.take(len));
                bytes.freeze()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_proto::packed::Packed;
    use proptest::prelude::*;

    fn framed(messages: &[Packed]) -> Vec<u8> {
        let mut out = Vec::new();
        for message in messages {
            out.put_u8(0);
            out.put_u32(message.encoded_len() as u32);
            message.encode(&mut out).unwrap();
        }
        out
    }

    fn packed(size: usize) -> Packed {
        Packed { table: Bytes::from(vec![1; 9]), data: vec![Bytes::from(vec![size as u8; size])] }
    }

    proptest! {
        #[test]
        fn messages_do_not_depend_on_how_they_were_cut(
            sizes in prop::collection::vec(1..60_000_usize, 1..6), cuts in prop::collection::vec(1..70_000_usize, 1..20),
        ) {
            let sent: Vec<Packed> = sizes.iter().map(|size| packed(*size)).collect();
            let mut bytes = Bytes::from(framed(&sent));
            let mut cuts = cuts.into_iter().cycle();
            let mut pieces = Pieces::default();
            let mut got = Vec::new();
            while !bytes.is_empty() {
                pieces.push(bytes.split_to(cuts.next().unwrap().min(bytes.len())));
                while let Some(message) = pieces.message::<Packed>(1 << 20).unwrap() {
                    got.push(message.into_blob());
                }
            }
            prop_assert_eq!(pieces.len, 0);
            prop_assert!(got == sent.into_iter().map(Packed::into_blob).collect::<Vec<_>>());
        }
    }

    #[test]
    fn large_frames_are_not_copied_and_small_ones_are_coalesced() {
        let bytes = Bytes::from(framed(&[packed(100_000)]));
        let mut pieces = Pieces::default();
        pieces.push(bytes.clone());
        let message: Packed = pieces.message(1 << 20).unwrap().unwrap();
        assert!(bytes.as_ptr_range().contains(&message.data[0].as_ptr()));
        for at in 0..bytes.len() {
            assert!(pieces.message::<Packed>(1 << 20).unwrap().is_none());
            pieces.push(bytes.slice(at..=at));
        }
        assert!(pieces.whole.len() <= 2, "{} pieces", pieces.whole.len());
        assert_eq!(pieces.message::<Packed>(1 << 20).unwrap().unwrap().data.len(), 1);
    }

    #[test]
    fn a_message_that_is_too_large_is_refused_before_it_is_there() {
        let mut pieces = Pieces::default();
        pieces.push(Bytes::from_static(&[0, 0, 0, 4, 1]));
        assert_eq!(pieces.message::<Packed>(1024).unwrap_err().code(), Code::OutOfRange);
        let mut pieces = Pieces::default();
        pieces.push(Bytes::from_static(&[1, 0, 0, 0, 1, 0]));
        assert_eq!(pieces.message::<Packed>(1024).unwrap_err().code(), Code::Unimplemented);
    }
}
