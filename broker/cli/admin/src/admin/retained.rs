//! `geminga admin retained`.

use super::browse::short_preview;
use super::inventory::{self, Named};
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::{Column, details};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{size, text, time};
use anyhow::Result;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::Value;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the retained messages of a namespace.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
        /// A topic filter such as `sensors/+/state`. The default leaves out names that start with `$`.
        #[arg(long, default_value = "#")]
        filter: String,
    },
    /// Show the retained message of a topic name, with up to 16 KiB of its payload.
    #[command(alias = "get")]
    Show(Named),
    /// Delete the retained message of a topic name. Current subscribers get an empty message.
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        consent: Consent,
    },
}

const COLUMNS: &[Column] = &[
    ("TOPIC", "name", text),
    ("PUBLISHED", "publishTime", time),
    ("QOS", "qos", text),
    ("SIZE", "size", size),
    ("VALUE", "", short_preview),
];
const FIELDS: &[Column] = &[
    ("Topic", "name", text),
    ("Publisher", "clientId", text),
    ("Published", "publishTime", time),
    ("Expires", "expiryTime", time),
    ("QoS", "qos", text),
    ("Properties", "properties", text),
    ("Size", "size", size),
    ("Encoding", "encoding", text),
    ("Value", "value", text),
];

fn collection(namespace: &NamespaceName) -> Resource {
    Resource::namespace(namespace).at("mqttRetained")
}

async fn find(session: &Session, Named { namespace, name }: &Named) -> Result<Value> {
    let resource = collection(namespace).with("filter", name).with("limit", 1);
    let found = session.client.get::<Vec<Value>>(&resource).await?.pop().filter(|it| it["name"] == *name);
    found.ok_or_else(|| {
        coded(Code::NOT_FOUND, format_args!("{name:?} has no retained message in {namespace}"))
    })
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List { namespace, filter } => out.list(
                &inventory::all(client, &collection(&namespace).with("filter", filter)).await?,
                COLUMNS,
            ),
            Self::Show(named) => {
                let message = find(session, &named).await?;
                out.show(&message, || details(&message, FIELDS))
            }
            Self::Delete { named, consent } => {
                find(session, &named).await?;
                let resource = collection(&named.namespace).with("name", &named.name);
                let action = format!("clear the retained topic {:?} of {}", named.name, named.namespace);
                consent.run(session, &action, Loss::Exactly(1), client.call(Method::DELETE, &resource)).await
            }
        }
    }
}
