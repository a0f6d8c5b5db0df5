//! `geminga admin sessions`, `queues` and `exchanges`: the state of MQTT and AMQP clients.

use crate::client::Client;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::{Column, details, items, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{length, text};
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::Value;

const PAGE_ROWS: usize = 500;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List all in a namespace.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
    },
    /// Show one in detail.
    #[command(alias = "get")]
    Show(Named),
    /// Delete one, even if it is in use.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(clap::Args, Clone, Debug)]
pub struct Named {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    pub(super) namespace: NamespaceName,
    /// The name. That of a session is its client id.
    pub(super) name: String,
}

/// A REST collection, and how it is shown.
pub(crate) struct Collection {
    route: &'static str,
    noun: &'static str,
    columns: &'static [Column],
    fields: &'static [Column],
    /// The fields that count the messages which a deletion drops.
    message_counts: &'static [&'static str],
}

pub(crate) const SESSIONS: Collection = Collection {
    route: "mqttSessions",
    noun: "MQTT session",
    columns: &[
        ("CLIENT", "name", text),
        ("ADDRESS", "address", text),
        ("FILTERS", "subscriptions", length),
        ("PENDING", "pending", text),
        ("IN FLIGHT", "inFlight", text),
    ],
    fields: &[
        ("Client id", "name", text),
        ("Address", "address", text),
        ("Expiry (seconds)", "expirySeconds", text),
        ("Filters", "subscriptions", text),
        ("Pending", "pending", text),
        ("In flight", "inFlight", text),
    ],
    message_counts: &["pending", "inFlight"],
};

pub(crate) const QUEUES: Collection = Collection {
    route: "amqpQueues",
    noun: "AMQP queue",
    columns: &[
        ("QUEUE", "name", text),
        ("READY", "ready", text),
        ("UNACKED", "unacked", text),
        ("CONSUMERS", "consumers", text),
        ("TOPIC", "topic", text),
    ],
    fields: &[
        ("Queue", "name", text),
        ("Topic", "topic", text),
        ("Exclusive", "exclusive", text),
        ("Auto-delete", "autoDelete", text),
        ("Arguments", "arguments", text),
        ("Ready", "ready", text),
        ("Unacknowledged", "unacked", text),
        ("Consumers", "consumers", text),
    ],
    message_counts: &["ready", "unacked"],
};

pub(crate) const EXCHANGES: Collection = Collection {
    route: "amqpExchanges",
    noun: "AMQP exchange",
    columns: &[("EXCHANGE", "name", text), ("TYPE", "type", text), ("BINDINGS", "bindings", length)],
    fields: &[("Exchange", "name", text), ("Type", "type", text), ("Durable", "durable", text)],
    message_counts: &[],
};

const BINDINGS: &[Column] = &[
    ("DESTINATION", "destination", text),
    ("IS EXCHANGE", "toExchange", text),
    ("ROUTING KEY", "routingKey", text),
    ("ARGUMENTS", "arguments", text),
];

/// All items of a collection, read page by page.
pub(super) async fn all(client: &Client, collection: &Resource) -> Result<Value> {
    let mut all = Vec::new();
    let mut from = String::new();
    loop {
        let resource = collection.clone().with("from", &from).with("limit", PAGE_ROWS + 1);
        let mut page = client.get::<Vec<Value>>(&resource).await?.into_iter();
        all.extend(page.by_ref().take(PAGE_ROWS));
        let Some(next) = page.next() else { return Ok(all.into()) };
        from = text(&next["name"]);
    }
}

impl Collection {
    pub(super) fn resource(&self, namespace: &NamespaceName) -> Resource {
        Resource::namespace(namespace).at(self.route)
    }

    pub(super) async fn find(&self, client: &Client, Named { namespace, name }: &Named) -> Result<Value> {
        let mut page: Vec<Value> =
            client.get(&self.resource(namespace).with("from", name).with("limit", 1)).await?;
        page.pop().filter(|item| item["name"] == *name).ok_or_else(|| {
            coded(Code::NOT_FOUND, format_args!("{} {name:?} does not exist in {namespace}", self.noun))
        })
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session, of: &Collection) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { namespace } => out.list(&all(client, &of.resource(&namespace)).await?, of.columns),
            Self::Show(named) => {
                let item = of.find(client, &named).await?;
                out.show(&item, || details(&item, of.fields) + &section(items(&item["bindings"]), BINDINGS))
            }
            Self::Delete { named, consent } => {
                let item = of.find(client, &named).await?;
                let count: Option<u64> = of.message_counts.iter().map(|field| item[field].as_u64()).sum();
                let loss = count
                    .map_or_else(|| Loss::Unknown("its broker did not answer".to_owned()), Loss::Exactly);
                let resource = of.resource(&named.namespace).with("name", &named.name);
                let action = format!("delete {} {:?} of {}", of.noun, named.name, named.namespace);
                consent.run(session, &action, loss, client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
