//! CONNECT: authenticates the client and answers with CONNECTED.

use crate::access::{self, AccessMonitor};
use crate::client_detection::ClientLibrary;
use crate::context::{Context, End};
use crate::peer::{ClientRoute, Handshake};
use crate::respond;
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::session::{LoginRequest, WatchedLogin};
use geminga_broker_rules::SERVER_VERSION;
use geminga_common::tls::PeerCertificate;
use geminga_proto::pulsar as wire;
use geminga_proto::pulsar::base_command::Type;
use tokio::sync::mpsc;

/// The newest protocol version that the broker speaks.
pub(crate) const PROTOCOL_VERSION: i32 = 21;

pub(crate) fn login_request(
    cx: &Context,
    connect: &wire::CommandConnect,
    certificate: Option<&PeerCertificate>,
) -> LoginRequest {
    LoginRequest {
        credentials: access::credentials(connect.auth_method_name(), connect.auth_data(), certificate),
        original_principal: connect.original_principal.clone().filter(|role| !role.is_empty()),
        client: cx.peer.address.trim_start_matches('/').into(),
    }
}

/// Authenticates the client and sets the context's session. If authentication is on, starts the connection's
/// [`AccessMonitor`] and returns the channel that passes AUTH_RESPONSE commands to it.
pub(crate) async fn authenticate(
    cx: &mut Context,
    connect: &wire::CommandConnect,
    certificate: Option<&PeerCertificate>,
) -> Result<Option<mpsc::Sender<wire::AuthData>>, End> {
    if cx.core.access_changes().is_none() {
        return Ok(None);
    }
    let request = login_request(cx, connect, certificate);
    // A certificate cannot be replaced on an open connection.
    let can_refresh = connect.feature_flags.is_some_and(|flags| flags.supports_auth_refresh())
        && matches!(request.credentials, Credentials::Token(_) | Credentials::Password(_));
    let refresh_method = can_refresh.then(|| connect.auth_method_name().to_owned());
    let login = WatchedLogin::from_request(&cx.core, request).await.map_err(End::Unauthenticated)?;
    cx.session = login.session().clone();
    let (sender, responses) = mpsc::channel(1);
    cx.spawn(format!("access of {}", cx.peer.address), |cx| {
        AccessMonitor { cx, login, refresh_method, responses }.run()
    });
    Ok(Some(sender))
}

/// The limit to announce to a client. Pulsar's replicator looks like any other Java client. It adds
/// metadata to each message, and drops the message if that exceeds the limit, as it would for every full chunk. Frames
/// may exceed the limit by more than this margin, here and in Pulsar.
fn announced_limit(library: ClientLibrary, max_message_size: usize) -> usize {
    const REPLICATOR_MARGIN: usize = 1024;
    max_message_size + if library == ClientLibrary::Java { REPLICATOR_MARGIN } else { 0 }
}

/// Records what the client announced, and sends CONNECTED.
pub(crate) fn accept(cx: &Context, connect: wire::CommandConnect, max_message_size: usize) {
    let library = ClientLibrary::parse(&connect.client_version);
    let protocol_version = connect.protocol_version().min(PROTOCOL_VERSION);
    let route = match connect.proxy_to_broker_url() {
        "" if cx.core.addresses().listeners.is_empty() => ClientRoute::Direct,
        "" => ClientRoute::MaybeListener,
        _ => ClientRoute::Proxied,
    };
    cx.listed.set_software(&connect.client_version);
    cx.listed.identify("pulsar", &cx.session.principal().role());
    cx.peer.set_handshake(Handshake {
        route,
        library,
        client_version: connect.client_version,
        protocol_version,
        supports_partial_producer: connect
            .feature_flags
            .is_some_and(|flags| flags.supports_partial_producer()),
        supports_source_positions: connect
            .feature_flags
            .is_some_and(|flags| flags.supports_repl_dedup_by_lid_and_eid()),
        supports_entry_metadata: connect
            .feature_flags
            .is_some_and(|flags| flags.supports_broker_entry_metadata()),
    });
    respond::command(&cx.peer, Type::Connected, |c| {
        c.connected = Some(Box::new(wire::CommandConnected {
            server_version: SERVER_VERSION.to_owned(),
            protocol_version: Some(protocol_version),
            max_message_size: Some(announced_limit(library, max_message_size) as i32),
            feature_flags: Some(wire::FeatureFlags {
                supports_topic_watchers: Some(true),
                supports_get_partitioned_metadata_without_auto_creation: Some(true),
                supports_repl_dedup_by_lid_and_eid: Some(true),
                supports_scalable_topics: Some(true),
                supports_tc_metadata_discovery: Some(true),
                ..Default::default()
            }),
        }));
    });
}
