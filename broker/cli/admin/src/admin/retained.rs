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
use geminga_api::inventory::RetainedMessage;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::json;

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

const COLUMNS: &[Column<RetainedMessage>] = &[
    ("TOPIC", |it| text(&it.name)),
    ("PUBLISHED", |it| time(it.publish_time)),
    ("QOS", |it| text(it.qos)),
    ("SIZE", |it| size(it.preview.size)),
    ("VALUE", |it| short_preview(&it.preview)),
];
const FIELDS: &[Column<RetainedMessage>] = &[
    ("Topic", |it| text(&it.name)),
    ("Publisher", |it| text(&it.client_id)),
    ("Published", |it| time(it.publish_time)),
    ("Expires", |it| time(it.expiry_time)),
    ("QoS", |it| text(it.qos)),
    ("Properties", |it| text(&it.properties)),
    ("Size", |it| size(it.preview.size)),
    ("Encoding", |it| text(&it.preview.encoding)),
    ("Value", |it| text(&it.preview.value)),
];

fn collection(namespace: &NamespaceName) -> Resource {
    Resource::namespace(namespace).at("mqttRetained")
}

async fn find(session: &Session, Named { namespace, name }: &Named) -> Result<RetainedMessage> {
    let resource = collection(namespace).with("filter", name).with("limit", 1);
    let found =
        session.client.get::<Vec<RetainedMessage>>(&resource).await?.pop().filter(|it| it.name == *name);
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
                out.show(&json!(message), || details(&message, FIELDS))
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
