//! `geminga admin acls`.

use crate::client::Client;
use crate::error::coded;
use crate::output::{Column, table};
use crate::refusal::unless;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, some_of, text};
use anyhow::Result;
use clap::ArgGroup;
use geminga_api::acls::{Acl, CLUSTER_NAME, PatternType, ResourceType};
use geminga_api::users::UserSummary;
use geminga_common::error::Code;
use geminga_common::names::NamespaceName;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::PathBuf;

const OPERATIONS: [&str; 9] =
    ["all", "read", "write", "create", "delete", "alter", "describe", "describe-configs", "alter-configs"];
const COLUMNS: &[Column<Acl>] = &[
    ("RESOURCE", |it| text(it.resource)),
    ("PATTERN", |it| text(it.pattern)),
    ("NAME", |it| text(&it.name)),
    ("ROLE", |it| text(&it.role)),
    ("OPERATION", |it| text(it.operation)),
    ("DENY", |it| text(it.deny.then_some(true))),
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
    ImportMosquitto(Import),
}

#[derive(clap::Args, Clone, Debug)]
pub struct Import {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    namespace: NamespaceName,
    /// The file that Mosquitto's `acl_file` names.
    file: PathBuf,
    /// A role that gets the `pattern` lines, beside the tenant's users. `*` includes the tokens and certificates of all
    /// tenants. May be repeated.
    #[arg(long, value_name = "ROLE")]
    pattern_role: Vec<String>,
    /// Acknowledge and drop the denied publishes of version 3 clients, as Mosquitto does, instead of disconnecting them.
    #[arg(long)]
    drop_denied_publishes: bool,
}

impl Import {
    async fn run(&self, Session { client, out }: &Session) -> Result<()> {
        let Self { namespace, file, pattern_role, .. } = self;
        let tenant = namespace.tenant();
        let lines = super::mosquitto::read_lines(file)?;
        let all_users = format!("user:{tenant}/*");
        let roles: Vec<_> = pattern_role.iter().chain([&all_users]).map(String::as_str).collect();
        let mut rules = super::mosquitto::parse(&lines, &roles)?;
        if rules.acls.is_empty() {
            let text = format!("{} has no rule to import.{}", file.display(), rules.skipped.concat());
            return Err(coded(Code::BAD_REQUEST, text));
        }
        let mut left_out = String::new();
        if rules.has_patterns && !roles.contains(&"*") {
            let listed = client.get::<Vec<UserSummary>>(&Resource::tenant(tenant).at("users")).await;
            // A role that may only change ACLs cannot list the users.
            let users = unless(StatusCode::FORBIDDEN, listed)?;
            let known: BTreeSet<_> = users.iter().flatten().map(|user| &*user.name).collect();
            rules.users.retain(|name| users.is_some() && !known.contains(name) && !roles.contains(name));
            let named = if pattern_role.is_empty() { "" } else { " and the roles that you named" };
            let examples = if rules.users.is_empty() {
                String::new()
            } else {
                format!(", such as {}", some_of(&rules.users))
            };
            left_out = format!(
                " The patterns allow access only to the users of tenant {tenant}{named}. They leave out other tokens, \
                 certificates and names in htpasswd_file{examples}. Add those with --pattern-role."
            );
        }
        client.write(Method::POST, &Resource::namespace(namespace).at("acls"), &rules.acls).await?;
        let count = plural(rules.acls.len() as u64, "ACL");
        let denials = if self.drop_denied_publishes {
            drop_denied_publishes(client, namespace).await?
        } else {
            "By default, a denied publish disconnects a version 3 client. Pass --drop-denied-publishes to drop it instead.".to_owned()
        };
        out.done(format_args!(
            "Added {count} to namespace {namespace}.{}{left_out} {denials}",
            rules.skipped.concat()
        ))
    }
}

/// Turns Mosquitto's handling of denied publishes on, unless it was turned off. Returns a sentence about the result.
async fn drop_denied_publishes(client: &Client, namespace: &NamespaceName) -> Result<String> {
    const PROPERTY: &str = "mqtt.drop-denied-publishes";
    const EFFECT: &str = "a denied publish of a version 3 client is acknowledged and dropped";
    let properties = Resource::namespace(namespace).at("properties");
    // A role that may only change ACLs cannot read or set properties.
    let Some(current) = unless(StatusCode::FORBIDDEN, client.get::<Value>(&properties).await)? else {
        return Ok(format!("Let a tenant admin set the property {PROPERTY} to true, so that {EFFECT}."));
    };
    if current[PROPERTY].as_str().is_some_and(|value| value != "true") {
        return Ok(format!(
            "The property {PROPERTY} stays off, so a denied publish disconnects a version 3 client."
        ));
    }
    client.write(Method::PUT, &properties, &json!({ PROPERTY: "true" })).await?;
    Ok(format!("Turned on the property {PROPERTY}: as in Mosquitto, {EFFECT}."))
}

#[derive(clap::Args, Clone, Debug)]
#[command(group(ArgGroup::new("resource").required(true).multiple(true)))]
pub struct Selection {
    /// The namespace, as `tenant/namespace`.
    #[arg(value_parser = NamespaceName::parse)]
    namespace: NamespaceName,
    /// A role, a user of the tenant, `user:TENANT/*` for all its users, or `*` for all roles.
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
    fn acls(&self) -> Result<Vec<Acl>> {
        let cluster = Vec::from_iter(self.cluster.then(|| CLUSTER_NAME.to_owned()));
        let pattern = if self.prefixed { PatternType::Prefixed } else { PatternType::Literal };
        let mut acls = Vec::new();
        for (resource, names) in [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::MqttTopic, &self.mqtt_topic),
            (ResourceType::Amqp, &self.amqp),
            (ResourceType::Cluster, &cluster),
        ] {
            for name in names {
                for operation in &self.operations {
                    let operation = serde_json::from_value(json!(operation))?;
                    acls.push(Acl {
                        resource,
                        pattern,
                        name: name.clone(),
                        role: self.role.clone(),
                        operation,
                        deny: self.deny,
                    });
                }
            }
        }
        Ok(acls)
    }
}

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        let path = |namespace| Resource::namespace(namespace).at("acls");
        match &self {
            Self::List { namespace } => out.list(&client.get::<Vec<_>>(&path(namespace)).await?, COLUMNS),
            Self::Add(it) => {
                let acls = it.acls()?;
                client.write(Method::POST, &path(&it.namespace), &acls).await?;
                out.done(format_args!(
                    "Added {} to namespace {}.",
                    plural(acls.len() as u64, "ACL"),
                    it.namespace
                ))
            }
            Self::ImportMosquitto(import) => import.run(session).await,
            Self::Remove(it) => {
                let removed: Vec<Acl> =
                    client.exchange(Method::POST, &path(&it.namespace).at("remove"), &it.acls()?).await?;
                out.show(&json!(removed), || match &removed[..] {
                    [] => "No ACL matched, so nothing was removed.".to_owned(),
                    acls => format!("Removed:\n{}", table(acls, COLUMNS)),
                })
            }
        }
    }
}
