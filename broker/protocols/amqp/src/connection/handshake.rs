//! Negotiates a connection, from the protocol header to `connection.open`.

use super::open;
use super::reader::Reader;
use crate::channel::Quirks;
use crate::encoding::{PLAIN_HEADER, SASL_HEADER};
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use crate::presence::{CHANNEL_MAX, Terms, Version};
use crate::wire::{Arguments, FRAME_MAX, FRAME_MIN, PROTOCOL_HEADER};
use crate::writer::Writer;
use amq_protocol::protocol::connection::{AMQPMethod, Start, Tune, TuneOk};
use amq_protocol::types::{AMQPValue, FieldTable};
use geminga_broker_gateway::Core;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;
use std::time::Duration;

/// The largest frame before authentication. It has room for a long token.
pub(super) const LOGIN_FRAME_MAX: usize = 16 << 10;
const CAPABILITIES: [&str; 9] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];

pub(super) struct Negotiated {
    pub(super) login: Login,
    pub(super) virtual_host: String,
    pub(super) terms: Terms,
    pub(super) quirks: Quirks,
}

fn quirks(properties: &FieldTable) -> Quirks {
    let product = properties.inner().get("product").and_then(|it| it.as_long_string());
    Quirks {
        announces_cancel: has_capability(properties, "consumer_cancel_notify"),
        changes_running_consumers: product.is_some_and(|it| it.as_bytes() == b"py-amqp"),
    }
}

fn start(core: &Core, has_certificate: bool) -> Start {
    let mut server_properties = FieldTable::default();
    let mut capabilities = FieldTable::default();
    for name in CAPABILITIES {
        capabilities.insert(name.into(), AMQPValue::Boolean(true));
    }
    server_properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
    let version = env!("CARGO_PKG_VERSION");
    let cluster = core.config().cluster.as_str();
    for (name, text) in
        [("product", "Geminga"), ("version", version), ("platform", "Rust"), ("cluster_name", cluster)]
    {
        server_properties.insert(name.into(), AMQPValue::LongString(text.into()));
    }
    let mechanisms = if has_certificate { "PLAIN AMQPLAIN EXTERNAL" } else { "PLAIN AMQPLAIN" }.into();
    Start { version_major: 0, version_minor: 9, server_properties, mechanisms, locales: "en_US".into() }
}

fn has_capability(client_properties: &FieldTable, name: &str) -> bool {
    let capabilities = client_properties.inner().get("capabilities").and_then(AMQPValue::as_field_table);
    capabilities.and_then(|table| table.inner().get(name)) == Some(&AMQPValue::Boolean(true))
}

/// Returns the frame and channel limits. A client that sends 0 gets the server's.
fn limits(tune: &TuneOk) -> Result<(usize, u16), Exception> {
    let frame_max = if tune.frame_max == 0 { FRAME_MAX } else { tune.frame_max as usize };
    let channel_max = if tune.channel_max == 0 { CHANNEL_MAX } else { tune.channel_max };
    if !(FRAME_MIN..=FRAME_MAX).contains(&frame_max) || channel_max > CHANNEL_MAX {
        let text =
            format!("frame_max must be {FRAME_MIN} to {FRAME_MAX}, and channel_max at most {CHANNEL_MAX}");
        return Err(ReplyCode::NotAllowed.with(text));
    }
    Ok((frame_max, channel_max))
}

/// Returns `None` if the client speaks another protocol, or if SASL of AMQP 1.0 refuses it. The answer is then queued.
pub(super) async fn negotiate(
    core: &Arc<Core>,
    reader: &mut Reader,
    writer: &mut Writer,
    certificate: Option<PeerCertificate>,
    address: &str,
) -> Result<Option<Negotiated>, Exception> {
    let header = reader.protocol_header().await?;
    if header == *PROTOCOL_HEADER {
        return negotiate_0_9_1(core, reader, writer, certificate, address).await.map(Some);
    }
    if header != *SASL_HEADER && header != *PLAIN_HEADER {
        let wants_1_0 = header.starts_with(b"AMQP") && header[5..] == SASL_HEADER[5..];
        writer.out.bytes.tail().extend_from_slice(if wants_1_0 { SASL_HEADER } else { PROTOCOL_HEADER });
        return Ok(None);
    }
    writer.version = Version::V1_0;
    let authenticated =
        open::authenticate(core, reader, writer, header == *SASL_HEADER, certificate, address);
    let Some((login, mechanism)) = authenticated.await? else { return Ok(None) };
    let (virtual_host, terms) = open::negotiate(core, reader, writer).await?;
    Ok(Some(Negotiated {
        login,
        virtual_host,
        terms: Terms { mechanism, ..terms },
        quirks: Quirks::default(),
    }))
}

async fn negotiate_0_9_1(
    core: &Arc<Core>,
    reader: &mut Reader,
    writer: &mut Writer,
    certificate: Option<PeerCertificate>,
    address: &str,
) -> Result<Negotiated, Exception> {
    let expected =
        |method: &str| Err(ReplyCode::CommandInvalid.with(format!("expected connection.{method}")));
    writer.out.connection(AMQPMethod::Start(start(core, certificate.is_some())));
    writer.flush().await?;
    let Some(AMQPMethod::StartOk(mut hello)) = reader.next_method().await? else {
        return expected("start-ok");
    };
    writer.announces_blocking = has_capability(&hello.client_properties, "connection.blocked");
    let quirks = quirks(&hello.client_properties);
    let client_properties = Arguments::new(&std::mem::take(&mut hello.client_properties)).unwrap_or_default();
    let login =
        Login::new(core, hello.mechanism.as_str(), hello.response.as_bytes(), certificate, address).await?;

    let tune = Tune {
        channel_max: CHANNEL_MAX,
        frame_max: FRAME_MAX as u32,
        heartbeat: core.config().amqp_heartbeat_seconds,
    };
    writer.out.connection(AMQPMethod::Tune(tune));
    writer.flush().await?;
    let Some(AMQPMethod::TuneOk(tune)) = reader.next_method().await? else { return expected("tune-ok") };
    let (frame_max, channel_max) = limits(&tune)?;
    reader.frame_max = frame_max;
    writer.out.frame_max = frame_max;
    let heartbeat = (tune.heartbeat > 0).then(|| Duration::from_secs(tune.heartbeat.into()));
    if let Some(timeout) = heartbeat {
        writer.start_heartbeats(timeout);
    }
    let Some(AMQPMethod::Open(open)) = reader.next_method().await? else { return expected("open") };
    let terms = Terms {
        mechanism: hello.mechanism.into(),
        client_properties,
        channel_max,
        frame_max,
        heartbeat,
        ..Terms::default()
    };
    Ok(Negotiated { login, virtual_host: open.virtual_host.into(), terms, quirks })
}
