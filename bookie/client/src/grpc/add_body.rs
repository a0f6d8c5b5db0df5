//! The HTTP body of a stream of adds. Large payloads become frames of their own and are not copied, as tonic's
//! encoder would do.
//!
//! The next batch is taken only when a large frame has been written to the socket. Adds therefore wait in our
//! queue, where small ones can overtake, and not in the transport's.

use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use geminga_proto::bookie::{AddRequest, add_request::Kind};
use geminga_proto::packed::Packed;
use http_body::Frame;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;

/// Smaller payloads are copied, because a frame of their own would cost a system call.
const OWN_FRAME_MIN: usize = 32 << 10;
/// The field numbers of `AddRequest.batch` and `Packed.data`.
const BATCH: u32 = 2;
const DATA: u32 = 2;
/// The most bytes of the gRPC prefix, and of the keys and lengths of the fields.
const HEAD_MAX: usize = 32;

/// Appends the frames of one gRPC message.
fn encode(request: AddRequest, frames: &mut VecDeque<Bytes>) {
    let total = request.encoded_len();
    let large =
        |packed: &Packed| packed.data.iter().map(Bytes::len).filter(|len| *len >= OWN_FRAME_MIN).sum();
    let shared: usize = if let Some(Kind::Batch(packed)) = &request.kind { large(packed) } else { 0 };
    let mut copied = BytesMut::with_capacity(HEAD_MAX + total - shared);
    copied.put_u8(0);
    copied.put_u32(total as u32);
    match request.kind {
        Some(Kind::Batch(mut packed)) if shared > 0 => {
            encode_key(BATCH, WireType::LengthDelimited, &mut copied);
            encode_varint(packed.encoded_len() as u64, &mut copied);
            let data_len = packed.data_len();
            let data = std::mem::take(&mut packed.data);
            packed.encode_raw(&mut copied);
            encode_key(DATA, WireType::LengthDelimited, &mut copied);
            encode_varint(data_len as u64, &mut copied);
            for piece in data {
                if piece.len() < OWN_FRAME_MIN {
                    copied.put_slice(&piece);
                } else {
                    frames.extend([copied.split().freeze(), piece].into_iter().filter(|it| !it.is_empty()));
                }
            }
        }
        kind => AddRequest { kind }.encode_raw(&mut copied),
    }
    frames.extend(Some(copied.freeze()).filter(|it| !it.is_empty()));
}

/// A frame that reports when the transport has dropped it.
struct Watched {
    frame: Bytes,
    _dropped: oneshot::Sender<Infallible>,
}

impl AsRef<[u8]> for Watched {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

struct AddBody<S> {
    requests: S,
    frames: VecDeque<Bytes>,
    unwritten: Option<oneshot::Receiver<Infallible>>,
}

impl<S: Stream<Item = AddRequest> + Unpin> http_body::Body for AddBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.frames.is_empty() {
            if let Some(unwritten) = &mut this.unwritten {
                let Err(_dropped) = ready!(Pin::new(unwritten).poll(cx));
                this.unwritten = None;
            }
            let Some(request) = ready!(this.requests.poll_next_unpin(cx)) else { return Poll::Ready(None) };
            encode(request, &mut this.frames);
            if let Some(frame) = this.frames.iter_mut().rfind(|frame| frame.len() >= OWN_FRAME_MIN) {
                let (dropped, unwritten) = oneshot::channel();
                *frame = Bytes::from_owner(Watched { frame: std::mem::take(frame), _dropped: dropped });
                this.unwritten = Some(unwritten);
            }
        }
        Poll::Ready(this.frames.pop_front().map(|frame| Ok(Frame::data(frame))))
    }
}

/// A channel for one call, which sends `requests` in place of the call's own.
pub(super) struct AddChannel {
    channel: Channel,
    body: Body,
}

impl AddChannel {
    pub(super) fn new(
        channel: Channel,
        requests: impl Stream<Item = AddRequest> + Unpin + Send + 'static,
    ) -> Self {
        Self { channel, body: Body::new(AddBody { requests, frames: VecDeque::new(), unwritten: None }) }
    }
}

impl Service<http::Request<Body>> for AddChannel {
    type Response = <Channel as Service<http::Request<Body>>>::Response;
    type Error = <Channel as Service<http::Request<Body>>>::Error;
    type Future = <Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.channel.call(request.map(|_| std::mem::take(&mut self.body)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Body as _;
    use proptest::prelude::*;
    use std::task::Waker;

    fn request(sizes: &[usize]) -> (AddRequest, Vec<Bytes>) {
        let data: Vec<Bytes> = sizes.iter().map(|size| vec![*size as u8; *size].into()).collect();
        (
            AddRequest { kind: Some(Kind::Batch(Packed { table: vec![7; 130].into(), data: data.clone() })) },
            data,
        )
    }

    proptest! {
        #[test]
        fn frames_are_the_grpc_message_and_share_large_payloads(sizes in prop::collection::vec(1..70_000_usize, 0..6)) {
            let (request, data) = request(&sizes);
            let mut frames = VecDeque::new();
            let mut expected = vec![0];
            expected.put_u32(request.encoded_len() as u32);
            request.encode_raw(&mut expected);
            encode(request, &mut frames);
            prop_assert!(frames.make_contiguous().concat() == expected);
            for piece in data {
                prop_assert_eq!(frames.iter().any(|it| it.as_ptr() == piece.as_ptr()), piece.len() >= OWN_FRAME_MIN);
            }
        }
    }

    #[test]
    fn the_next_batch_waits_until_a_large_frame_is_written() {
        let requests =
            futures::stream::iter([&[10][..], &[OWN_FRAME_MIN], &[10]].map(|sizes| request(sizes).0));
        let mut body = AddBody { requests, frames: VecDeque::new(), unwritten: None };
        let mut poll = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let held = [poll(), poll(), poll()];
        assert!(held.iter().all(Poll::is_ready) && poll().is_pending());
        drop(held);
        assert!(matches!(poll(), Poll::Ready(Some(_))));
    }
}
