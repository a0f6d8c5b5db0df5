//! Negotiates a connection of AMQP 1.0, from the protocol header to the client's `open`. Also answers that, and closes.

use super::reader::Reader;
use crate::encoding::descriptor::{CLOSE, OPEN, SASL_MECHANISMS, SASL_OUTCOME};
use crate::encoding::{
    Compound, Frame, PLAIN_HEADER, Performative, Refusal, SASL_FRAME, SASL_HEADER, Value, put_frame, send,
};
use crate::error::{Exception, ReplyCode};
use crate::login::Login;
use crate::presence::{CHANNEL_MAX, Terms};
use crate::sections::arguments_of;
use crate::session::node_name;
use crate::wire::FRAME_MAX;
use crate::writer::Writer;
use bytes::Buf as _;
use geminga_broker_gateway::Core;
use geminga_common::tls::PeerCertificate;
use std::sync::Arc;
use std::time::Duration;

const FRAME_MIN: usize = 512;
const IDLE_TIMEOUT_MIN_MS: u64 = 1000;
/// RabbitMQ's clients choose their features by this property, and refuse a server below 4.
const RABBITMQ_VERSION: &str = "4.2.0";
const SASL_OK: u8 = 0;
const SASL_REFUSED: u8 = 1;
const SASL_TRANSIENT_ERROR: u8 = 4;

/// Passes the next frame that is not empty to `handle`.
async fn next<T>(
    reader: &mut Reader,
    handle: impl FnOnce(Performative<'_>) -> Result<T, Exception>,
) -> Result<T, Exception> {
    loop {
        let Some(frame) = Frame::first(&reader.input.bytes, reader.frame_max)? else {
            reader.fill().await?;
            continue;
        };
        let size = frame.size;
        let result = match frame.decode() {
            Ok(Performative::Empty) => {
                reader.input.bytes.advance(size);
                continue;
            }
            decoded => decoded.and_then(handle),
        };
        reader.input.bytes.advance(size);
        return result;
    }
}

fn expected(name: &str) -> Exception {
    ReplyCode::UnexpectedFrame.with(format!("expected {name}"))
}

/// Returns the login and its mechanism, or `None` after a refusal, whose answer is queued.
pub(super) async fn authenticate(
    core: &Arc<Core>,
    reader: &mut Reader,
    writer: &mut Writer,
    uses_sasl: bool,
    certificate: Option<PeerCertificate>,
    address: &str,
) -> Result<Option<(Login, String)>, Exception> {
    if !uses_sasl {
        let login = Login::new(core, "ANONYMOUS", &[], certificate, address).await.ok();
        if login.is_none() {
            writer.out.bytes.tail().extend_from_slice(SASL_HEADER);
        }
        return Ok(login.map(|login| (login, "ANONYMOUS".to_owned())));
    }
    let mechanisms = Compound::symbols(certificate.iter().map(|_| "EXTERNAL").chain(["PLAIN", "ANONYMOUS"]));
    writer.out.bytes.tail().extend_from_slice(SASL_HEADER);
    put_frame(writer.out.bytes.tail(), SASL_FRAME, 0, SASL_MECHANISMS, &[mechanisms.array()], 0);
    writer.flush().await?;
    let init = next(reader, |performative| match performative {
        Performative::SaslInit { mechanism, response } => Ok((mechanism.to_owned(), response.to_vec())),
        _ => Err(expected("sasl-init")),
    });
    let (mechanism, response) = init.await.unwrap_or_default();
    let login = Login::new(core, &mechanism, &response, certificate, address).await;
    let code = match &login {
        Ok(_) => SASL_OK,
        Err(exception) if exception.code == ReplyCode::AccessRefused => SASL_REFUSED,
        Err(_) => SASL_TRANSIENT_ERROR,
    };
    put_frame(writer.out.bytes.tail(), SASL_FRAME, 0, SASL_OUTCOME, &[Value::UByte(code)], 0);
    let Ok(login) = login else { return Ok(None) };
    writer.flush().await?;
    Ok((reader.protocol_header().await? == *PLAIN_HEADER).then_some((login, mechanism)))
}

/// Reads the client's `open`, and returns its virtual host.
pub(super) async fn negotiate(
    core: &Core,
    reader: &mut Reader,
    writer: &mut Writer,
) -> Result<(String, Terms), Exception> {
    writer.out.bytes.tail().extend_from_slice(PLAIN_HEADER);
    writer.flush().await?;
    let negotiated = next(reader, |performative| {
        let Performative::Open(fields) = performative else { return Err(expected("open")) };
        let [container_id, hostname, frame_max, channel_max, idle_timeout, _, _, _, _, properties] =
            fields.fields();
        let frame_max = frame_max.integer().unwrap_or(usize::MAX);
        let idle_timeout = idle_timeout.integer().filter(|ms| *ms > 0);
        if frame_max < FRAME_MIN || idle_timeout.is_some_and(|ms| ms < IDLE_TIMEOUT_MIN_MS) {
            let reason = format!(
                "max-frame-size must be at least {FRAME_MIN}, and idle-time-out {IDLE_TIMEOUT_MIN_MS}"
            );
            return Err(ReplyCode::NotAllowed.with(reason));
        }
        writer.out.frame_max = frame_max;
        if let Some(ms) = idle_timeout {
            writer.start_heartbeats(Duration::from_millis(ms));
        }
        let virtual_host = hostname.text().and_then(|name| name.strip_prefix("vhost:")).unwrap_or("/");
        let seconds = core.config().amqp_heartbeat_seconds;
        let terms = Terms {
            container_id: container_id.text().map(str::to_owned),
            client_properties: arguments_of(properties).unwrap_or_default(),
            channel_max: channel_max.integer().unwrap_or(u16::MAX).min(CHANNEL_MAX),
            frame_max: FRAME_MAX,
            // The standard asks for half of the real timeout.
            heartbeat: (seconds > 0).then(|| Duration::from_secs(seconds.into()) / 2),
            ..Terms::default()
        };
        Ok((virtual_host.to_owned(), terms))
    });
    let negotiated = negotiated.await?;
    reader.frame_max = FRAME_MAX;
    Ok(negotiated)
}

/// Without terms, this announces the `close` that must follow.
pub(super) fn send_open(core: &Core, writer: &mut Writer, terms: Option<&Terms>) {
    let cluster = core.config().cluster.as_str();
    let node = node_name(core);
    let texts = [
        ("product", "Geminga"),
        ("version", RABBITMQ_VERSION),
        ("geminga_version", env!("CARGO_PKG_VERSION")),
        ("platform", "Rust"),
        ("cluster_name", cluster),
        ("node", &node),
    ];
    let mut properties =
        Compound::of_entries(texts.map(|(key, text)| (Value::Symbol(key), Value::String(text))));
    if terms.is_none() {
        properties.insert(Value::Symbol("amqp:connection-establishment-failed"), Value::Bool(true));
    }
    let capabilities = Compound::symbols(["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"]);
    let idle_timeout = terms.and_then(|terms| terms.heartbeat);
    let fields = [
        Value::String(cluster),
        Value::Null,
        Value::UInt(FRAME_MAX as u32),
        Value::UShort(terms.map_or(0, |terms| terms.channel_max)),
        idle_timeout.map_or(Value::Null, |timeout| Value::UInt(timeout.as_millis() as u32)),
        Value::Null,
        Value::Null,
        capabilities.array(),
        Value::Null,
        properties.map(),
    ];
    send(writer.out.bytes.tail(), 0, OPEN, &fields);
}

/// Sends an error, and waits for the client's `close`.
pub(super) async fn close(
    reader: &mut Reader,
    writer: &mut Writer,
    exception: Exception,
) -> Result<(), Exception> {
    send(writer.out.bytes.tail(), 0, CLOSE, &[Value::Described(&Refusal::from(exception).encode())]);
    writer.flush().await?;
    while next(reader, |performative| Ok(!matches!(performative, Performative::Close))).await == Ok(true) {}
    writer.shutdown().await
}
