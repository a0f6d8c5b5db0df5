//! Calls, and the first frames of streams, in release 0.2.

use crate::frame::{self, PAYLOAD_MAX};
use crate::handshake::Service;
use crate::header::{Header, Kind};
use crate::transport::{CallError, PeerStream, StreamTransport};
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, from_slice, from_value, json};

/// Each kind's connection, and the bytes before and after its JSON. With `None`, the frame has no JSON.
const OPENINGS: [(Kind, Service, &str, Option<&str>); 15] = [
    (Kind::Transaction, Service::Control, "T", Some("")),
    (Kind::Table, Service::Control, "S", None),
    (Kind::Control, Service::Control, "", Some("")),
    (Kind::Quota, Service::Quota, "", Some("")),
    (Kind::Admin, Service::Admin, "", Some("\n")),
    (Kind::Gateway, Service::Gateway, "", Some("")),
    (Kind::MqttClient, Service::Protocol, "\x01client", None),
    (Kind::MqttGroup, Service::Protocol, "\x01group", None),
    (Kind::MqttAppends, Service::Protocol, "\x02{\"Appends\":", Some("}")),
    (Kind::MqttRequests, Service::Protocol, "\x02{\"Requests\":", Some("}")),
    (Kind::AmqpTopology, Service::Protocol, "\x03", Some("")),
    (Kind::Queue, Service::Protocol, "\x04", Some("")),
    (Kind::Lease, Service::Protocol, "\x05", Some("")),
    (Kind::NsqNode, Service::Protocol, "\x06", None),
    (Kind::HalfMessages, Service::Protocol, "\x07", None),
];

pub(crate) fn opening(header: &Header, message: &impl Serialize, body: &[u8]) -> (Service, Bytes) {
    let (kind, service, before, after) = OPENINGS
        .into_iter()
        .find(|it| it.0 == header.kind)
        .expect("newer kinds wait for their cluster level");
    let mut message = json!(message);
    match kind {
        Kind::Admin => message["caller"] = json!(header.caller),
        Kind::Gateway => message = json!([header.caller, message]),
        // The body starts with the prefix.
        Kind::Table => return (service, Bytes::copy_from_slice(body)),
        _ => {}
    }
    let json = after.map(|after| format!("{message}{after}")).unwrap_or_default();
    (service, [before.as_bytes(), json.as_bytes(), body].concat().into())
}

/// Returns the rest as a line of JSON and a body. `None` if the frame is in today's format, or malformed.
pub(crate) fn parse_opening(service: Service, frame: &Bytes) -> Option<(Header, Bytes)> {
    // The key of today's header is the byte of a line feed.
    let line = frame.split(|byte| *byte == b'\n').next().filter(|line| !line.is_empty())?;
    let (kind, _, before, after) =
        OPENINGS.into_iter().find(|it| it.1 == service && frame.starts_with(it.2.as_bytes()))?;
    let rest = frame.slice(before.len()..);
    let (caller, rest) = match (kind, after) {
        (Kind::Admin, _) => {
            (Some(from_value(from_slice::<Value>(line).ok()?.get_mut("caller")?.take()).ok()?), rest)
        }
        (Kind::Gateway, _) => {
            let (caller, attach): (_, Value) = from_slice(line).ok()?;
            (Some(caller), attach.to_string().into())
        }
        (Kind::Table, _) => (None, [b"null\n", &frame[..]].concat().into()),
        (_, Some("}")) => (None, rest.slice_ref(rest.strip_suffix(b"}")?)),
        (_, Some(_)) => (None, rest),
        (_, None) => (None, "null".into()),
    };
    Some((Header::new(kind, caller), rest))
}

/// Opens a stream. The member of an MQTT group sends its JSON in a second frame.
pub(crate) async fn open(
    transport: &dyn StreamTransport,
    address: &str,
    header: &Header,
    message: Value,
) -> Result<PeerStream, CallError> {
    let (service, first) = opening(header, &message, &[]);
    let mut stream = transport.open(service, address, first).await?;
    if header.kind == Kind::MqttGroup {
        frame::write(&mut stream, message.to_string().as_bytes()).await?;
    }
    Ok(stream)
}

/// Completes the result of [`parse_opening`] for a stream.
pub(crate) async fn accept(kind: Kind, rest: Bytes, stream: &mut PeerStream) -> Option<Bytes> {
    if kind != Kind::MqttGroup {
        return Some(rest);
    }
    let limit = geminga_common::tls::HANDSHAKE_TIMEOUT;
    tokio::time::timeout(limit, frame::read(stream, PAYLOAD_MAX)).await.ok()?.ok()
}
