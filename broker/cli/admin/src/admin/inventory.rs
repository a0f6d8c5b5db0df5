//! `geminga admin sessions`, `queues` and `exchanges`: the state of MQTT and AMQP clients.

use crate::client::Client;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::{Column, details, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use geminga_api::inventory::{AmqpBinding, AmqpExchange, AmqpQueue, Listed, MqttSession};
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::json;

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
    #[command(visible_alias = "describe", aliases = ["get", "info"])]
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
pub(crate) struct Collection<T: 'static> {
    route: &'static str,
    noun: &'static str,
    columns: &'static [Column<T>],
    fields: &'static [Column<T>],
    bindings: fn(&T) -> &[AmqpBinding],
    /// The messages that a deletion drops, if they are known.
    messages: fn(&T) -> Option<u64>,
}

pub(crate) const SESSIONS: Collection<MqttSession> = Collection {
    route: "mqttSessions",
    noun: "MQTT session",
    columns: &[
        ("CLIENT", |it| text(&it.name)),
        ("ADDRESS", |it| text(&it.address)),
        ("FILTERS", |it| text(it.subscriptions.len())),
        ("PENDING", |it| text(it.pending)),
        ("IN FLIGHT", |it| text(it.in_flight)),
    ],
    fields: &[
        ("Client id", |it| text(&it.name)),
        ("Address", |it| text(&it.address)),
        ("Expiry (seconds)", |it| text(it.expiry_seconds)),
        ("Filters", |it| text(&it.subscriptions)),
        ("Pending", |it| text(it.pending)),
        ("In flight", |it| text(it.in_flight)),
    ],
    bindings: |_| &[],
    messages: |it| Some(it.pending + it.in_flight),
};

pub(crate) const QUEUES: Collection<AmqpQueue> = Collection {
    route: "amqpQueues",
    noun: "AMQP queue",
    columns: &[
        ("QUEUE", |it| text(&it.name)),
        ("READY", |it| text(it.ready)),
        ("UNACKED", |it| text(it.unacked)),
        ("CONSUMERS", |it| text(it.consumers)),
        ("TOPIC", |it| text(&it.topic)),
    ],
    fields: &[
        ("Queue", |it| text(&it.name)),
        ("Topic", |it| text(&it.topic)),
        ("Exclusive", |it| text(it.exclusive)),
        ("Auto-delete", |it| text(it.auto_delete)),
        ("Arguments", |it| text(&it.arguments)),
        ("Ready", |it| text(it.ready)),
        ("Unacknowledged", |it| text(it.unacked)),
        ("Delayed", |it| text(it.delayed)),
        ("Waiting dead letters", |it| text(it.dead_letters)),
        ("Consumers", |it| text(it.consumers)),
    ],
    bindings: |_| &[],
    messages: |it| Some(it.ready? + it.unacked? + it.delayed.unwrap_or(0) + it.dead_letters.unwrap_or(0)),
};

pub(crate) const EXCHANGES: Collection<AmqpExchange> = Collection {
    route: "amqpExchanges",
    noun: "AMQP exchange",
    columns: &[
        ("EXCHANGE", |it| text(&it.name)),
        ("TYPE", |it| text(&it.kind)),
        ("BINDINGS", |it| text(it.bindings.len())),
    ],
    fields: &[
        ("Exchange", |it| text(&it.name)),
        ("Type", |it| text(&it.kind)),
        ("Durable", |it| text(it.durable)),
    ],
    bindings: |it| &it.bindings,
    messages: |it| (it.kind != "x-delayed-message").then_some(0),
};

const BINDINGS: &[Column<AmqpBinding>] = &[
    ("DESTINATION", |it| text(&it.destination)),
    ("IS EXCHANGE", |it| text(it.to_exchange)),
    ("ROUTING KEY", |it| text(&it.routing_key)),
    ("ARGUMENTS", |it| text(&it.arguments)),
];

/// All items of a collection, read page by page.
pub(super) async fn all<T: Listed>(client: &Client, collection: &Resource) -> Result<Vec<T>> {
    let mut all = Vec::new();
    let mut from = String::new();
    loop {
        let resource = collection.clone().with("from", &from).with("limit", PAGE_ROWS + 1);
        let mut page = client.get::<Vec<T>>(&resource).await?.into_iter();
        all.extend(page.by_ref().take(PAGE_ROWS));
        let Some(next) = page.next() else { return Ok(all) };
        from = next.name().to_owned();
    }
}

impl<T: Listed> Collection<T> {
    pub(super) fn resource(&self, namespace: &NamespaceName) -> Resource {
        Resource::namespace(namespace).at(self.route)
    }

    pub(super) async fn find(&self, client: &Client, Named { namespace, name }: &Named) -> Result<T> {
        let mut page: Vec<T> =
            client.get(&self.resource(namespace).with("from", name).with("limit", 1)).await?;
        page.pop().filter(|item| item.name() == name).ok_or_else(|| {
            coded(Code::NOT_FOUND, format_args!("{} {name:?} does not exist in {namespace}", self.noun))
        })
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session, of: &Collection<impl Listed>) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { namespace } => out.list(&all(client, &of.resource(&namespace)).await?, of.columns),
            Self::Show(named) => {
                let item = of.find(client, &named).await?;
                out.show(&json!(item), || {
                    details(&item, of.fields) + &section((of.bindings)(&item), BINDINGS)
                })
            }
            Self::Delete { named, consent } => {
                let item = of.find(client, &named).await?;
                let loss = (of.messages)(&item).map_or_else(
                    || Loss::Unknown("its broker has not counted them".to_owned()),
                    Loss::Exactly,
                );
                let resource = of.resource(&named.namespace).with("name", &named.name);
                let action = format!("delete {} {:?} of {}", of.noun, named.name, named.namespace);
                consent.run(session, &action, loss, client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
