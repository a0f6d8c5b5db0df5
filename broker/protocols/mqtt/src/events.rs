//! The messages that report connects and disconnects, with EMQX's names and fields.

use crate::message::Message;
use crate::names::is_valid_name;
use crate::packet::{Connect, Version};
use serde_json::{Value, json};
use std::net::SocketAddr;

pub(crate) const CONNECTED: &str = "connected";
pub(crate) const DISCONNECTED: &str = "disconnected";

/// A text as one level of a name.
fn level(text: &str) -> String {
    text.replace('%', "%25").replace('/', "%2F").replace('+', "%2B").replace('#', "%23")
}

pub(crate) fn name(cluster: &str, client_id: &str, event: &str) -> String {
    format!("$SYS/brokers/{}/clients/{}/{event}", level(cluster), level(client_id))
}

/// The events of one connection. `None` if the client id is too long for their names.
pub(crate) fn of(
    cluster: &str,
    connect: &Connect,
    user: &str,
    address: &str,
    now_ms: u64,
) -> Option<[Message; 2]> {
    let message = |event, fields: &Value| {
        let topic = Some(name(cluster, &connect.client_id, event)).filter(|it| is_valid_name(it))?.into();
        Some(Message {
            topic,
            payload: fields.to_string().into(),
            qos: 1,
            time_ms: now_ms,
            is_system: true,
            ..Message::default()
        })
    };
    let mut fields = json!({
        "clientid": connect.client_id, "username": Some(user).filter(|it| !it.is_empty()), "protocol": "mqtt",
        "proto_name": "MQTT", "proto_ver": if connect.version == Version::V5 { 5 } else { 4 },
        "ipaddress": address.parse::<SocketAddr>().ok().map(|it| it.ip()), "connected_at": now_ms, "ts": now_ms,
    });
    let disconnected = message(DISCONNECTED, &fields)?;
    fields["clean_start"] = connect.clean_start.into();
    fields["expiry_interval"] = connect.expiry_secs.into();
    fields["keepalive"] = connect.keep_alive_secs.into();
    Some([message(CONNECTED, &fields)?, disconnected])
}

/// Completes the payload of a disconnect event.
pub(crate) fn add_end(event: &mut Message, reason: &str, now_ms: u64) {
    let mut fields: serde_json::Map<_, _> = serde_json::from_slice(&event.payload).unwrap_or_default();
    let added = [("reason", Value::from(reason)), ("disconnected_at", now_ms.into()), ("ts", now_ms.into())];
    fields.extend(added.map(|(name, value)| (name.to_owned(), value)));
    event.payload = Value::from(fields).to_string().into();
}
