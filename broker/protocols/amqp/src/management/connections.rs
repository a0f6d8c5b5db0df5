//! The connections of this broker. A client sees its own, and an administrator those of its tenant.

use crate::presence::{Connection, Consumer, Link, Version};
use crate::server::AmqpServer;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_gateway::Session;
use serde_json::{Value as Json, json};
use std::net::SocketAddr;
use std::sync::Arc;

fn describe_consumer(consumer: &Consumer, channel: &Json) -> Json {
    let mut details = channel["connection_details"].clone();
    details["connection_name"] = details["name"].take();
    ["name", "number", "node", "user"].into_iter().for_each(|name| details[name] = channel[name].clone());
    let mut described = json!({
        "consumer_tag": consumer.tag, "queue": { "name": consumer.queue, "vhost": channel["vhost"] },
        "arguments": consumer.arguments.table().to_json(), "ack_required": !consumer.no_ack,
        "exclusive": consumer.exclusive, "prefetch_count": consumer.prefetch,
        "channel_details": details,
    });
    consumer
        .timeout
        .into_iter()
        .for_each(|it| described["consumer_timeout"] = (it.as_millis() as u64).into());
    described
}

fn describe_link(handle: u32, link: &Link) -> Json {
    let address = if link.is_outgoing { "source_address" } else { "target_address" };
    json!({ "handle": handle, "link_name": link.name, address: link.address, "waits_for": *link.wait.lock() })
}

/// The AMQP connections of a broker.
#[derive(Clone, Copy)]
pub struct Connections<'a>(pub &'a AmqpServer);

impl Connections<'_> {
    /// Each with its name.
    fn visible(self, session: &Session, node: &str) -> impl Iterator<Item = (String, Arc<Connection>)> {
        let is_visible = |it: &Arc<Connection>| {
            it.principal == *session.principal()
                || session.allows(Permission::TenantAdmin, &Resource::Tenant(it.namespace.tenant().clone()))
        };
        self.0
            .0
            .connections
            .all()
            .into_values()
            .filter(is_visible)
            .map(move |it| (format!("{} -> {node}", it.terms.address), it))
    }

    /// The lists `connections`, `channels` and `consumers`. `node` is the name of this broker.
    #[must_use]
    pub fn clients(self, session: &Session, node: &str) -> Json {
        let mut connections = Vec::new();
        let mut channels = Vec::new();
        let mut consumers = Vec::new();
        for (name, connection) in self.visible(session, node) {
            let terms = &connection.terms;
            let vhost = self.0.virtual_host(session, &connection.namespace);
            let parts = connection.parts.all();
            let links = connection.links.all();
            let peer = terms.address.parse::<SocketAddr>().ok();
            let host = peer.map(|it| it.ip().to_string());
            let port = peer.map(|it| it.port());
            let before = channels.len();
            for &(number, _) in parts.keys().filter(|(_, key)| *key == 0) {
                let own = || parts.range((number, 0)..=(number, u64::MAX)).filter_map(|(_, it)| it.as_ref());
                let mut channel = json!({
                    "name": format!("{name} ({number})"), "number": number, "node": node, "vhost": vhost, "user": terms.user,
                    "consumer_count": own().count(), "state": "running",
                    "connection_details": { "name": name, "peer_host": host, "peer_port": port },
                });
                if terms.version == Version::V1_0 {
                    let links = || links.range((number, 0)..=(number, u32::MAX));
                    for (field, is_outgoing) in [("incoming_links", false), ("outgoing_links", true)] {
                        let selected = links().filter(|(_, link)| link.is_outgoing == is_outgoing);
                        channel[field] =
                            selected.map(|((_, handle), link)| describe_link(*handle, link)).collect();
                    }
                    channel["channel_number"] = number.into();
                }
                consumers.extend(own().map(|it| describe_consumer(it, &channel)));
                channels.push(channel);
            }
            connections.push(json!({
                "name": name, "node": node, "vhost": vhost, "user": terms.user, "peer_host": host, "peer_port": port,
                "protocol": terms.version.name(), "type": "network", "state": "running", "ssl": terms.is_tls,
                "auth_mechanism": terms.mechanism, "connected_at": terms.connected_ms, "channels": channels.len() - before,
                "channel_max": terms.channel_max, "frame_max": terms.frame_max, "container_id": terms.container_id,
                "timeout": terms.heartbeat.map_or(0, |it| it.as_secs()),
                "client_properties": terms.client_properties.table().to_json(),
                "user_provided_name": terms.client_properties.table().text("connection_name"),
            }));
        }
        json!({ "connections": connections, "channels": channels, "consumers": consumers })
    }

    /// Closes a connection of this broker, and returns whether it existed.
    #[must_use]
    pub fn close(self, session: &Session, node: &str, name: &str, reason: &str) -> bool {
        let found = self.visible(session, node).find(|(other, _)| other == name);
        found.map(|(_, it)| it.closed.set(reason.to_owned())).is_some()
    }
}
