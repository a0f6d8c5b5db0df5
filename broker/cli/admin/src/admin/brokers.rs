//! `geminga admin brokers` and `geminga admin status`.

use crate::output::{Column, details, items, named_items, note, section};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{length, rate, size, text, throughput};
use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the live brokers with their load.
    #[command(alias = "ls")]
    List,
    /// List the bundles that a broker owns.
    Bundles {
        /// The broker, as `list` shows it.
        broker: String,
    },
    /// Check that the contacted broker can write a message and read it back.
    Health,
}

const CLUSTER: &[Column] = &[
    ("Cluster", "cluster", text),
    ("Brokers", "brokers", length),
    ("Bookies", "bookies", text),
    ("Tenants", "tenants", text),
    ("Loaded topics", "activity.topics", text),
    ("Producers", "activity.producers", text),
    ("Consumers", "activity.consumers", text),
    ("Messages in", "activity.rateIn", rate),
    ("Bytes in", "activity.throughputIn", throughput),
    ("Messages out", "activity.rateOut", rate),
    ("Bytes out", "activity.throughputOut", throughput),
    ("Backlog entries", "activity.backlog", text),
    ("Storage", "activity.storageBytes", size),
];
const BROKERS: &[Column] = &[
    ("BROKER", "id", text),
    ("LEADER", "leader", text),
    ("VERSION", "version", text),
    ("BUNDLES", "bundles", text),
    ("TOPICS", "activity.topics", text),
    ("PRODUCERS", "activity.producers", text),
    ("CONSUMERS", "activity.consumers", text),
    ("IN", "activity.rateIn", rate),
    ("OUT", "activity.rateOut", rate),
];

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::List => out.list(&overview(session).await?["brokers"], BROKERS),
            Self::Bundles { broker } => {
                let clusters: Value = client.get(&Resource::cluster("clusters")).await?;
                let resource = Resource::cluster("brokers").named(&text(&clusters[0])).named(&broker);
                let owned: Value = client.get(&resource.at("ownedNamespaces")).await?;
                let names = named_items(&owned).iter().map(|bundle| bundle["name"].clone()).collect();
                out.list(&names, &[("BUNDLE", "", text)])
            }
            Self::Health => {
                client.call(Method::GET, &Resource::cluster("brokers/health")).await?;
                out.done(format_args!("The broker at {} is healthy.", client.url))
            }
        }
    }
}

pub(crate) async fn status(session: &Session) -> Result<()> {
    let overview = overview(session).await?;
    session
        .out
        .show(&overview, || details(&overview, CLUSTER) + &section(items(&overview["brokers"]), BROKERS))
}

/// Reads the overview, and removes the zeros that stand for the figures of a broker that did not answer.
async fn overview(session: &Session) -> Result<Value> {
    let mut overview: Value = session.client.get(&Resource::cluster("overview")).await?;
    for broker in overview.get_mut("brokers").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(error) = broker["error"].as_str() {
            note(format_args!(
                "Broker {} did not answer, so its figures are missing: {error}",
                text(&broker["id"])
            ));
            *broker = json!({ "id": broker["id"], "leader": broker["leader"], "error": error });
        }
    }
    Ok(overview)
}
