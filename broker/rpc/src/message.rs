//! Messages and their frames. A frame is a Protocol Buffers message with these fields:
//!
//! | Field | Contents |
//! |---|---|
//! | 1 | the header, in a call and in the first frame of a connection |
//! | 2 | the message |
//! | 3, repeated | its payloads, unchanged |
//! | 4 | instead of the others: a stream's credit, or its end |

use crate::legacy::Layout;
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

/// The encoding that a peer expects. The default is Protocol Buffers.
#[derive(Clone, Copy, Default)]
pub struct Format(pub(crate) Option<Layout>);

impl Format {
    /// Encodes the answer to a call.
    pub fn encode(self, message: &impl Serialize, body: &[u8]) -> Bytes {
        let mut out = Vec::new();
        self.put(message, &mut out);
        self.put_payload(body, &mut out);
        out.into()
    }

    /// Decodes a call or its answer, and returns it with its body.
    pub fn decode<T: DeserializeOwned>(self, mut frame: Bytes) -> Option<(T, Bytes)> {
        Some((self.take(&mut frame)?, self.take_payload(&mut frame)?))
    }

    pub(crate) fn put(self, message: &impl Serialize, out: &mut Vec<u8>) {
        let Some(layout) = self.0 else { return encode(MESSAGE, message, out) };
        layout.put(message, out);
    }

    pub(crate) fn put_payload(self, payload: &[u8], out: &mut Vec<u8>) {
        let Some(layout) = self.0 else { return put_bytes(PAYLOAD, payload, out) };
        layout.put_payload(payload, out);
    }

    fn take<T: DeserializeOwned>(self, frame: &mut Bytes) -> Option<T> {
        if let Some(layout) = self.0 {
            return serde_json::from_slice(&layout.take_json(frame)?).ok();
        }
        let mut rest = &frame[..];
        let message = decode(MESSAGE, &mut rest);
        let used = frame.len() - rest.len();
        frame.advance(used);
        message
    }

    fn take_payload(self, frame: &mut Bytes) -> Option<Bytes> {
        let Some(layout) = self.0 else { return take_bytes(PAYLOAD, frame) };
        layout.take_payload(frame)
    }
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
    /// Appends the contents of the message's frame.
    fn put(&mut self, format: Format, out: &mut Vec<u8>);

    /// The payloads of the result are slices of `frame`.
    fn parse(format: Format, frame: Bytes) -> Option<Self>;

    /// See [`Message::payloads`].
    fn visit(&mut self, _visit: &mut dyn FnMut(&mut Bytes)) {}
}

impl<T: Message> Wire for T {
    fn put(&mut self, format: Format, out: &mut Vec<u8>) {
        format.put(self, out);
        self.payloads(&mut |payload| format.put_payload(payload, out));
    }

    fn parse(format: Format, mut frame: Bytes) -> Option<Self> {
        let mut message = format.take::<T>(&mut frame)?;
        let mut is_complete = true;
        message.payloads(&mut |payload| match format.take_payload(&mut frame) {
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
    fn put(&mut self, format: Format, out: &mut Vec<u8>) {
        match format.0 {
            Some(_) => self.0.encode_raw(out),
            None => prost::encoding::message::encode(MESSAGE, &self.0, out),
        }
    }

    fn parse(format: Format, mut frame: Bytes) -> Option<Self> {
        T::decode(if format.0.is_some() { frame } else { take_bytes(MESSAGE, &mut frame)? }).ok().map(Self)
    }
}
