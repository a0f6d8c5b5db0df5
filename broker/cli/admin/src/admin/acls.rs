//! `geminga admin acls`.

use crate::output::{Column, items, table};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, text};
use anyhow::{Context as _, Result};
use clap::ArgGroup;
use geminga_common::names::NamespaceName;
use reqwest::Method;
use serde_json::{Value, json};
use std::path::PathBuf;

const OPERATIONS: [&str; 9] =
    ["all", "read", "write", "create", "delete", "alter", "describe", "describe-configs", "alter-configs"];
const COLUMNS: &[Column] = &[
    ("RESOURCE", "resource", text),
    ("PATTERN", "pattern", text),
    ("NAME", "name", text),
    ("ROLE", "role", text),
    ("OPERATION", "operation", text),
    ("DENY", "deny", text),
];

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the ACLs of a namespace, including those that stand for its grants.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse)]
        namespace: NamespaceName,
    },
    /// Allow or deny operations.
    Add(Selection),
    /// Remove ACLs, named as they were added.
    #[command(alias = "rm")]
    Remove(Selection),
    /// Add the rules of a Mosquitto ACL file.
    ImportMosquitto {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse)]
        namespace: NamespaceName,
        /// The file that Mosquitto's `acl_file` names.
        file: PathBuf,
    },
}

#[derive(clap::Args, Clone, Debug)]
#[command(group(ArgGroup::new("resource").required(true).multiple(true)))]
pub struct Selection {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    namespace: NamespaceName,
    /// A role, a user of the tenant, or `*` for all.
    role: String,
    /// The operations, separated by commas or spaces.
    #[arg(required = true, value_delimiter = ',', value_parser = OPERATIONS)]
    operations: Vec<String>,
    /// A topic's name within the namespace, or `*`. May be repeated.
    #[arg(long, value_name = "NAME", group = "resource")]
    topic: Vec<String>,
    /// A consumer group or subscription, or `*`. May be repeated.
    #[arg(long, value_name = "NAME", group = "resource")]
    group: Vec<String>,
    /// A Kafka producer's transactional id, or `*`. May be repeated.
    #[arg(long, value_name = "NAME", group = "resource")]
    transactional_id: Vec<String>,
    /// An MQTT topic filter, in which `%c` is the client id and `%u` the user name. May be repeated.
    #[arg(long, value_name = "FILTER", group = "resource", conflicts_with = "prefixed")]
    mqtt_topic: Vec<String>,
    /// A regular expression for AMQP queues and exchanges. `create` is RabbitMQ's `configure`. May be repeated.
    #[arg(long, value_name = "REGEX", group = "resource", conflicts_with = "prefixed")]
    amqp: Vec<String>,
    /// The namespace itself, which Kafka's tools call the cluster.
    #[arg(long, group = "resource", conflicts_with = "prefixed")]
    cluster: bool,
    /// The names are prefixes.
    #[arg(long)]
    prefixed: bool,
    /// Deny the operations, whatever grants and other ACLs allow.
    #[arg(long)]
    deny: bool,
}

impl Selection {
    fn acls(&self) -> Vec<Value> {
        let cluster = Vec::from_iter(self.cluster.then(|| "kafka-cluster".to_owned()));
        let kinds = ["topic", "group", "transactional-id", "mqtt-topic", "amqp", "cluster"];
        let pattern = if self.prefixed { "prefixed" } else { "literal" };
        let mut acls = Vec::new();
        for (resource, names) in kinds.into_iter().zip([
            &self.topic,
            &self.group,
            &self.transactional_id,
            &self.mqtt_topic,
            &self.amqp,
            &cluster,
        ]) {
            for name in names {
                acls.extend(self.operations.iter().map(|operation| {
                    json!({
                        "resource": resource, "pattern": pattern, "name": name,
                        "role": self.role, "operation": operation, "deny": self.deny,
                    })
                }));
            }
        }
        acls
    }
}

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let path = |namespace| Resource::namespace(namespace).at("acls");
        match &self {
            Self::List { namespace } => out.list(&client.get(&path(namespace)).await?, COLUMNS),
            Self::Add(it) => {
                let acls = it.acls();
                client.write(Method::POST, &path(&it.namespace), &acls).await?;
                out.done(format_args!(
                    "Added {} to namespace {}.",
                    plural(acls.len() as u64, "ACL"),
                    it.namespace
                ))
            }
            Self::ImportMosquitto { namespace, file } => {
                let text = std::fs::read_to_string(file)
                    .with_context(|| format!("cannot read {}", file.display()))?;
                let (acls, skipped) = super::mosquitto::parse(&text)?;
                client.write(Method::POST, &path(namespace), &acls).await?;
                let count = plural(acls.len() as u64, "ACL");
                out.done(format_args!("Added {count} to namespace {namespace}.{}", skipped.concat()))
            }
            Self::Remove(it) => {
                let removed: Value =
                    client.exchange(Method::POST, &path(&it.namespace).at("remove"), &it.acls()).await?;
                out.show(&removed, || match items(&removed) {
                    [] => "No ACL matched, so nothing was removed.".to_owned(),
                    acls => format!("Removed:\n{}", table(acls, COLUMNS)),
                })
            }
        }
    }
}
