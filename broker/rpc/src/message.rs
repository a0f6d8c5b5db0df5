//! Messages and their frames. A frame is a Protocol Buffers message with these fields:
//!
//! | Field | Contents |
//! |---|---|
//! | 1 | the header, in a call and in the first frame of a connection |
//! | 2 | the message |
//! | 3, repeated | its payloads, unchanged |
//! | 4 | instead of the others: a stream's credit, or its end |

use crate::protobuf::{decode, encode, put_bytes};
use bytes::{Buf as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) const HEADER: u32 = 1;
const MESSAGE: u32 = 2;
const PAYLOAD: u32 = 3;
pub(crate) const SIGNAL: u32 = 4;

/// A message of a stream. The order of its fields and variants gives their numbers, so add new ones at the end.
pub trait Message: Serialize + DeserializeOwned + Send + 'static {
    /// Visits the payloads, which must be fields with `#[serde(skip)]`.
    fn payloads(&mut self, _visit: &mut dyn FnMut(&mut Bytes)) {}
}

impl Message for () {}

impl<T: Message> Message for (u64, T) {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        self.1.payloads(visit);
    }
}

/// A message with one payload, which may be empty.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct WithBody<T>(pub T, #[serde(skip)] pub Bytes);

impl<T: Serialize + DeserializeOwned + Send + 'static> Message for WithBody<T> {
    fn payloads(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        visit(&mut self.1);
    }
}

impl<T> From<T> for WithBody<T> {
    fn from(message: T) -> Self {
        Self(message, Bytes::new())
    }
}

/// A message that is defined with prost.
pub struct Prost<T>(pub T);

/// Encodes the answer to a call.
pub fn encode_answer(message: &impl Serialize, body: &[u8]) -> Bytes {
    let mut out = Vec::new();
    put_call(message, body, &mut out);
    out.into()
}

pub(crate) fn put_call(message: &impl Serialize, body: &[u8], out: &mut Vec<u8>) {
    encode(MESSAGE, message, out);
    put_bytes(PAYLOAD, body, out);
}

/// Decodes a call or its answer, and returns it with its body.
pub fn decode_call<T: DeserializeOwned>(mut frame: Bytes) -> Option<(T, Bytes)> {
    Some((take_message(&mut frame)?, take_bytes(PAYLOAD, &mut frame)?))
}

fn take_message<T: DeserializeOwned>(frame: &mut Bytes) -> Option<T> {
    let mut rest = &frame[..];
    let message = decode(MESSAGE, &mut rest);
    let used = frame.len() - rest.len();
    frame.advance(used);
    message
}

fn take_bytes(tag: u32, frame: &mut Bytes) -> Option<Bytes> {
    let mut rest = &frame[..];
    let bytes = frame.slice_ref(decode(tag, &mut rest)?);
    let used = frame.len() - rest.len();
    frame.advance(used);
    Some(bytes)
}

/// A [`Message`] or a [`Prost`] message.
pub trait Wire: Send + Sized + 'static {
    /// The part that serde describes.
    type Described: DeserializeOwned;

    /// Appends the contents of the message's frame.
    fn put(&mut self, out: &mut Vec<u8>);

    /// The payloads of the result are slices of `frame`.
    fn parse(frame: Bytes) -> Option<Self>;

    /// See [`Message::payloads`].
    fn visit(&mut self, _visit: &mut dyn FnMut(&mut Bytes)) {}
}

impl<T: Message> Wire for T {
    type Described = T;

    fn put(&mut self, out: &mut Vec<u8>) {
        encode(MESSAGE, self, out);
        self.payloads(&mut |payload| put_bytes(PAYLOAD, payload, out));
    }

    fn parse(mut frame: Bytes) -> Option<Self> {
        let mut message = take_message::<T>(&mut frame)?;
        let mut is_complete = true;
        message.payloads(&mut |payload| match take_bytes(PAYLOAD, &mut frame) {
            Some(bytes) => *payload = bytes,
            None => is_complete = false,
        });
        is_complete.then_some(message)
    }

    fn visit(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        self.payloads(visit);
    }
}

impl<T: prost::Message + Default + 'static> Wire for Prost<T> {
    type Described = ();

    fn put(&mut self, out: &mut Vec<u8>) {
        prost::encoding::message::encode(MESSAGE, &self.0, out);
    }

    fn parse(mut frame: Bytes) -> Option<Self> {
        T::decode(take_bytes(MESSAGE, &mut frame)?).ok().map(Self)
    }
}
