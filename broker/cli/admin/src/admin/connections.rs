//! `geminga admin connections`.

use crate::output::{Column, Output, note, table};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{text, throughput, time};
use anyhow::Result;
use geminga_api::connections::{Connection, ConnectionList};
use geminga_common::names::TenantName;
use reqwest::Method;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the connections with their client, role and rates, busiest first. Rates are measured for one second.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        scope: Scope,
        /// Only this protocol.
        #[arg(long, value_parser = ["pulsar", "kafka", "mqtt", "amqp", "nsq", "rocketmq", "websocket"])]
        protocol: Option<String>,
        /// Only those whose client, software, role, address, namespace or broker contains this text.
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// The most connections to show.
        #[arg(long, short = 'n', value_name = "N", default_value_t = 100)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000))]
        limit: u64,
    },
    /// Close a connection. Most clients connect again, unless their access is revoked.
    Close {
        /// The id that `list` shows.
        id: String,
        #[command(flatten)]
        scope: Scope,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub struct Scope {
    /// Only connections that work in this tenant alone. Required unless you are a super user.
    #[arg(long, value_parser = TenantName::parse)]
    tenant: Option<TenantName>,
}

impl Scope {
    fn resource(&self) -> Resource {
        self.tenant
            .as_ref()
            .map_or_else(|| Resource::cluster("connections"), |it| Resource::tenant(it).at("connections"))
    }
}

const COLUMNS: &[Column<Connection>] = &[
    ("ID", |it| text(&it.id)),
    ("PROTOCOL", |it| text(&it.protocol)),
    ("CLIENT", |it| text(&it.client)),
    ("SOFTWARE", |it| text(&it.software)),
    ("ROLE", |it| text(&it.role)),
    ("ADDRESS", |it| text(&it.address)),
    ("BROKER", |it| text(&it.broker)),
    ("IN", |it| throughput(it.throughput_in)),
    ("OUT", |it| throughput(it.throughput_out)),
    ("SINCE", |it| time(it.connected_at)),
];

/// Names the brokers whose part of an answer is missing.
pub(super) fn note_unreachable(brokers: &BTreeMap<String, String>) {
    for (broker, reason) in brokers {
        note(format_args!("Broker {broker} is missing: {reason}"));
    }
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        match self {
            Self::List { scope, protocol, search, limit } => {
                let resource =
                    scope.resource().with_optional("protocol", protocol).with_optional("search", search);
                let list: ConnectionList = client.get(&resource.with("limit", limit)).await?;
                out.show(&json!(list), || table(&list.connections, COLUMNS))?;
                note_unreachable(&list.unreachable_brokers);
                if list.total > limit && *out == Output::Table {
                    note(format_args!(
                        "These are the busiest of {}. Raise --limit, or pass --search.",
                        list.total
                    ));
                }
                Ok(())
            }
            Self::Close { id, scope } => {
                client.call(Method::DELETE, &scope.resource().named(&id)).await?;
                out.done(format_args!("Closed connection {id}."))
            }
        }
    }
}
