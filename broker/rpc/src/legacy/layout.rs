//! Converts between the JSON of a message and its frame in release 0.2. Numbers are big endian.

use crate::header::Kind;
use bytes::{Buf as _, BufMut as _, Bytes};
use serde::Serialize;
use serde_json::{Value, from_slice};
use std::time::Duration;

const GATEWAY_PING: &[u8] = b"\0\0\0\x06\0\0\0\0\"Ping\"";

/// The contents of a frame. Unless stated otherwise, its `u32` length precedes it, and the payload ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Layout {
    /// JSON, or a message that is defined with prost.
    Plain,
    /// A line of JSON.
    Line,
    /// A line of JSON, then each payload after its `u32` length.
    Lease,
    /// The `u32` lengths of the JSON and of the payload in place of the frame's, then the JSON.
    Gateway,
    /// One flat JSON object without a length.
    Unframed,
    /// Only the payload.
    Opaque,
    /// A `u64` number, a `u32` shard and a `u64` epoch.
    Append,
    /// A `u64` number, then any error as JSON. A success has no value, and is read as 0.
    Outcome,
    /// A `u32` partition and a `u64` index.
    Position,
    /// A reason code of one byte, or a position.
    Group,
}

impl Layout {
    /// The layouts to the owner, and from it.
    pub(crate) fn of(kind: Kind) -> [Self; 2] {
        match kind {
            Kind::Admin | Kind::Queue => [Self::Line; 2],
            Kind::Table => [Self::Opaque; 2],
            Kind::Lease => [Self::Lease; 2],
            Kind::Gateway => [Self::Gateway; 2],
            Kind::NsqNode => [Self::Unframed; 2],
            Kind::MqttAppends => [Self::Append, Self::Outcome],
            Kind::MqttGroup => [Self::Position, Self::Group],
            _ => [Self::Plain; 2],
        }
    }

    pub(crate) fn put(self, message: &impl Serialize, out: &mut Vec<u8>) {
        let start = out.len();
        serde_json::to_writer(&mut *out, message).expect("all maps in messages have string keys");
        self.convert(start, out).expect("a message has the shape of its layout");
    }

    fn convert(self, start: usize, out: &mut Vec<u8>) -> serde_json::Result<()> {
        #[derive(serde::Deserialize)]
        enum Group {
            Joined(u8),
            Message((u32, u64)),
        }
        let pair = |(first, second): (u32, u64)| first.to_be_bytes().into_iter().chain(second.to_be_bytes());
        let mut json = || out.split_off(start);
        match self {
            Self::Plain | Self::Unframed => {}
            Self::Line | Self::Lease => out.push(b'\n'),
            Self::Gateway => drop(out.splice(start..start, ((out.len() - start) as u32).to_be_bytes())),
            Self::Opaque => out.truncate(start),
            Self::Position => from_slice(&json()).map(|position| out.extend(pair(position)))?,
            Self::Group => match from_slice(&json())? {
                Group::Joined(reason) => out.push(reason),
                Group::Message(position) => out.extend(pair(position)),
            },
            Self::Append => {
                let (number, shard) = from_slice(&json())?;
                out.put_u64(number);
                out.extend(pair(shard));
            }
            Self::Outcome => {
                let (number, outcome): (u64, Result<Value, Value>) = from_slice(&json())?;
                out.put_u64(number);
                outcome.map(drop).or_else(|error| serde_json::to_writer(out, &error))?;
            }
        }
        Ok(())
    }

    /// Takes the part before the payloads.
    pub(crate) fn take_json(self, frame: &mut Bytes) -> Option<Bytes> {
        let pair = |it: &mut Bytes| Some(format!("[{},{}]", it.try_get_u32().ok()?, it.try_get_u64().ok()?));
        let json = match self {
            Self::Plain | Self::Unframed | Self::Line | Self::Lease => {
                let line = frame.split_inclusive(|byte| *byte == b'\n').next()?.len();
                return Some(frame.split_to(line));
            }
            Self::Gateway => {
                let payload = frame.try_get_u32().ok()? as usize;
                return Some(frame.split_to(frame.len().checked_sub(payload)?));
            }
            Self::Opaque => "null".to_owned(),
            Self::Position => pair(frame)?,
            Self::Group if frame.len() == 1 => format!(r#"{{"Joined":{}}}"#, frame.get_u8()),
            Self::Group => format!(r#"{{"Message":{}}}"#, pair(frame)?),
            Self::Append => format!("[{},{}]", frame.try_get_u64().ok()?, pair(frame)?),
            Self::Outcome => {
                match (frame.try_get_u64().ok()?, str::from_utf8(&std::mem::take(frame)).ok()?) {
                    (number, "") => format!(r#"[{number},{{"Ok":0}}]"#),
                    (number, error) => format!(r#"[{number},{{"Err":{error}}}]"#),
                }
            }
        };
        Some(json.into())
    }

    pub(crate) fn put_payload(self, payload: &[u8], out: &mut Vec<u8>) {
        if self == Self::Lease {
            out.put_u32(payload.len() as u32);
        }
        out.put_slice(payload);
    }

    pub(crate) fn take_payload(self, frame: &mut Bytes) -> Option<Bytes> {
        let length = if self == Self::Lease { frame.try_get_u32().ok()? as usize } else { frame.len() };
        (length <= frame.len()).then(|| frame.split_to(length))
    }

    /// Corrects the length of the complete frame at `start`.
    pub(crate) fn reframe(self, start: usize, out: &mut Vec<u8>) {
        if self == Self::Unframed {
            out.drain(start..start + 4);
        } else if self == Self::Gateway {
            let json = (&out[start + 4..]).get_u32();
            let mut frame = &mut out[start..];
            let payload = frame.len() as u32 - 8 - json;
            [json, payload].into_iter().for_each(|length| frame.put_u32(length));
        }
    }

    /// The start and end of the first frame's contents, once they are known. They are equal for a ping.
    pub(crate) fn bounds(self, mut input: &[u8]) -> Option<(usize, usize)> {
        Some(match self {
            Self::Unframed => (0, input.ends_with(b"}").then_some(input.len())?),
            Self::Gateway if input.starts_with(GATEWAY_PING) => (GATEWAY_PING.len(), GATEWAY_PING.len()),
            Self::Gateway => (4, 8 + input.try_get_u32().ok()? as usize + input.try_get_u32().ok()? as usize),
            _ => (4, 4 + input.try_get_u32().ok()? as usize),
        })
    }

    /// A ping, and the silence after which the peer counts as dead.
    pub(crate) fn keepalive(self) -> (&'static [u8], Duration) {
        match self {
            Self::Gateway => (GATEWAY_PING, Duration::from_secs(30)),
            _ => (&[0; 4], Duration::from_secs(15)),
        }
    }
}
