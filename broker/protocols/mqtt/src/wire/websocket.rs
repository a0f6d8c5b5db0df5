//! MQTT over WebSocket (RFC 6455).
//!
//! Payloads are unmasked as they arrive and are not collected into messages, so the limits on packets apply
//! unchanged, whatever length a frame declares.

use crate::packet::packet_size;
use crate::reason::Reason;
use bytes::BytesMut;
use std::io::Cursor;
use tokio_tungstenite::tungstenite::handshake::machine::TryParse as _;
use tokio_tungstenite::tungstenite::handshake::server::{Request, create_response, write_response};
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::http::header::SEC_WEBSOCKET_PROTOCOL;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};

const REQUEST_BYTES_MAX: usize = 16 << 10;
const CONTROL_BYTES_MAX: u64 = 125;
/// A close frame with status 1000.
pub(super) const CLOSE: &[u8] = b"\x88\x02\x03\xE8";
pub(super) const REFUSAL: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n\r\n\
    This is an MQTT port. For WebSocket, use the path /mqtt and the subprotocol mqtt.\n";

/// The response that accepts an upgrade request, or `None` if the request is incomplete.
pub(super) fn handshake(input: &[u8]) -> Result<Option<Vec<u8>>, Reason> {
    Reason::PacketTooLarge.unless(input.len() <= REQUEST_BYTES_MAX)?;
    let Some((size, request)) = Request::try_parse(input).map_err(|_| Reason::Malformed)? else {
        return Ok(None);
    };
    Reason::ProtocolError.unless(size == input.len() && matches!(request.uri().path(), "/mqtt" | "/"))?;
    let lists =
        request.headers().get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|list| list.to_str().ok());
    let mut offered = lists.flat_map(|list| list.split(','));
    let protocol =
        offered.find_map(|name| ["mqtt", "mqttv3.1"].into_iter().find(|ours| *ours == name.trim()));
    let mut response = create_response(&request).map_err(|_| Reason::Malformed)?;
    response
        .headers_mut()
        .insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol.ok_or(Reason::ProtocolError)?));
    let mut out = Vec::new();
    write_response(&mut out, &response).map_err(|_| Reason::Malformed)?;
    Ok(Some(out))
}

/// Frames the answer to a ping, and complete packets. Each packet gets its own frame, for clients that assume it.
pub(super) fn frames(ping: Option<&[u8]>, mut packets: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(packets.len());
    let mut put = |opcode, payload: &[u8]| {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        header.format(payload.len() as u64, &mut out).expect("writing to a vector cannot fail");
        out.extend_from_slice(payload);
    };
    if let Some(ping) = ping {
        put(OpCode::Control(Control::Pong), ping);
    }
    while let Ok(Some(size)) = packet_size(packets)
        && let Some(packet) = packets.split_off(..size)
    {
        put(OpCode::Data(Data::Binary), packet);
    }
    out
}

/// A frame whose payload is arriving.
struct Frame {
    opcode: OpCode,
    /// Rotated so that its first byte applies to the next byte of the payload.
    mask: [u8; 4],
    remaining: u64,
}

/// Extracts the byte stream from a client's frames.
#[derive(Default)]
pub(crate) struct Deframer {
    frame: Option<Frame>,
    /// An incomplete header, or the incomplete payload of a ping.
    partial: Vec<u8>,
    expects_continuation: bool,
}

impl Deframer {
    /// Consumes all of `input`. A close frame is [`Reason::Closed`].
    pub(crate) fn feed(
        &mut self,
        mut input: &mut [u8],
        out: &mut BytesMut,
        mut on_ping: impl FnMut(Vec<u8>),
    ) -> Result<(), Reason> {
        loop {
            let Some(frame) = &mut self.frame else {
                let Some(byte) = input.split_off_first_mut() else { return Ok(()) };
                self.partial.push(*byte);
                self.frame = self.parse_header()?;
                continue;
            };
            let payload;
            (payload, input) = input.split_at_mut(frame.remaining.min(input.len() as u64) as usize);
            for (at, byte) in payload.iter_mut().enumerate() {
                *byte ^= frame.mask[at % 4];
            }
            frame.mask.rotate_left(payload.len() % 4);
            frame.remaining -= payload.len() as u64;
            match frame.opcode {
                OpCode::Data(_) => out.extend_from_slice(payload),
                OpCode::Control(Control::Ping) => self.partial.extend_from_slice(payload),
                OpCode::Control(_) => {}
            }
            match frame.opcode {
                _ if frame.remaining > 0 => return Ok(()),
                OpCode::Control(Control::Close) => return Err(Reason::Closed),
                OpCode::Control(Control::Ping) => on_ping(std::mem::take(&mut self.partial)),
                _ => {}
            }
            self.frame = None;
        }
    }

    fn parse_header(&mut self) -> Result<Option<Frame>, Reason> {
        let parsed = FrameHeader::parse(&mut Cursor::new(&self.partial)).map_err(|_| Reason::Malformed)?;
        let Some((header, remaining)) = parsed else { return Ok(None) };
        self.partial.clear();
        let is_valid = match header.opcode {
            OpCode::Control(_) => header.is_final && remaining <= CONTROL_BYTES_MAX,
            OpCode::Data(kind) => {
                let continues = std::mem::replace(&mut self.expects_continuation, !header.is_final);
                kind == if continues { Data::Continue } else { Data::Binary }
            }
        };
        Reason::Malformed.unless(is_valid && !(header.rsv1 || header.rsv2 || header.rsv3))?;
        Ok(Some(Frame { opcode: header.opcode, mask: header.mask.ok_or(Reason::Malformed)?, remaining }))
    }
}
