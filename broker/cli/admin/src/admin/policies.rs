//! `policies get`, `set` and `remove` of namespaces and topics.

use super::scope::Scope;
use crate::client::Client;
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::Column;
use crate::partitions::each;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use geminga_api::policies::{POLICIES, Policy, Removal};
use geminga_common::error::Code;
use reqwest::Method;
use serde_json::Value;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb<S: Scope> {
    /// Show one policy or all, in the syntax that `set` takes.
    Get {
        #[command(flatten)]
        scope: S,
        /// The policy. Default: all.
        #[arg(value_parser = names::<S>(), hide_possible_values = true)]
        name: Option<&'static Policy>,
    },
    /// Set a policy, replacing all its fields. If that drops messages, it counts them and asks.
    #[command(after_help = syntax::<S>())]
    Set {
        #[command(flatten)]
        scope: S,
        /// The policy.
        #[arg(value_parser = names::<S>(), hide_possible_values = true)]
        name: &'static Policy,
        /// The value, such as `7d`, `10GiB`, `1000`, `on` or `time=7d size=10GiB`.
        #[arg(required = true, allow_negative_numbers = true)]
        value: Vec<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Remove a policy, so that the inherited value applies. If that drops messages, it counts them and asks.
    #[command(alias = "rm")]
    Remove {
        #[command(flatten)]
        scope: S,
        /// The policy.
        #[arg(value_parser = names::<S>(), hide_possible_values = true)]
        name: &'static Policy,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(crate) fn policies<S: Scope>() -> impl Iterator<Item = &'static Policy> {
    POLICIES.iter().filter(|policy| S::path_of(policy).is_some())
}

/// Parses the name of a policy, and lists the names for shell completion.
fn names<S: Scope>() -> impl TypedValueParser<Value = &'static Policy> {
    PossibleValuesParser::new(policies::<S>().map(|policy| PossibleValue::new(policy.name)))
        .try_map(|name| policies::<S>().find(|policy| policy.name == name).ok_or("unknown policy"))
}

fn syntax<S: Scope>() -> String {
    let lines: Vec<_> =
        policies::<S>().map(|policy| format!("  {:32}{}", policy.name, policy.syntax())).collect();
    format!(
        "Policies (a field's name can be left out; its value then goes to the first field that fits):\n{}",
        lines.join("\n")
    )
}

#[derive(serde::Serialize)]
struct Row {
    name: &'static str,
    value: Option<Value>,
    text: Option<String>,
    inherited: Option<bool>,
}

const COLUMNS: &[Column<Row>] =
    &[("POLICY", |it| text(it.name)), ("VALUE", |it| text(&it.text)), ("INHERITED", |it| text(it.inherited))];

impl<S: Scope> Verb<S> {
    pub(super) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::Get { scope, name } => {
                let selected =
                    policies::<S>().filter(|policy| name.is_none_or(|name| name.name == policy.name));
                let rows = each(selected, async |policy| read(client, &scope, policy).await).await?;
                out.list(&rows, &COLUMNS[..2 + usize::from(S::INHERITS)])
            }
            Self::Set { scope, name: policy, value, consent } => {
                let value = policy.parse(&value.join(" ")).map_err(|reason| {
                    let name = policy.name;
                    let syntax = policy.syntax();
                    coded(Code::BAD_REQUEST, format_args!("invalid {name}: {reason}. Pass {syntax}"))
                })?;
                let resource = resource(&scope, policy);
                let loss = Loss::of_policy(client, scope.resource(), policy, Some(&value)).await?;
                let what = format!("{} of {} to {}", policy.name, resource.label, policy.format(&value));
                let change = client.write(method::<S>(policy), &resource, &value);
                if loss != Loss::Exactly(0) || consent.dry_run {
                    return consent.run(session, &format!("set {what}"), loss, change).await;
                }
                change.await?;
                out.done(format_args!("Set {what}."))
            }
            Self::Remove { scope, name: policy, consent } => {
                let resource = resource(&scope, policy);
                let removal = if S::INHERITS { Removal::Delete } else { policy.namespace_removal };
                if matches!(removal, Removal::Never) {
                    let text =
                        format_args!("every namespace has the policy {}. Set another value", policy.name);
                    return Err(coded(Code::NOT_ALLOWED, text));
                }
                let loss = Loss::of_policy(client, scope.resource(), policy, None).await?;
                let what = format!("{} from {}", policy.name, resource.label);
                let change = async {
                    match removal {
                        Removal::SetNull => client.write(method::<S>(policy), &resource, &Value::Null).await,
                        _ => client.call(Method::DELETE, &resource).await,
                    }
                };
                if loss != Loss::Exactly(0) || consent.dry_run {
                    return consent.run(session, &format!("remove {what}"), loss, change).await;
                }
                change.await?;
                out.done(format_args!("Removed {what}."))
            }
        }
    }
}

pub(crate) fn resource<S: Scope>(scope: &S, policy: &Policy) -> Resource {
    let path = S::path_of(policy).unwrap_or_default();
    scope.resource().at(path).with_optional("backlogQuotaType", policy.quota_type)
}

/// The resource from which a policy is read.
pub(crate) fn readable<S: Scope>(scope: &S, policy: &Policy) -> Resource {
    scope.resource().at(policy.read_path(S::path_of(policy).unwrap_or_default()))
}

pub(crate) fn method<S: Scope>(policy: &Policy) -> Method {
    if if S::INHERITS { policy.topic_put } else { policy.namespace_put } { Method::PUT } else { Method::POST }
}

/// Reads a policy as a row: the API's value, its text, and whether a topic inherits it.
async fn read<S: Scope>(client: &Client, scope: &S, policy: &Policy) -> Result<Row> {
    let get = async |applied: bool| {
        let resource = readable(scope, policy);
        let value: Value = client.get(&resource.with_optional("applied", applied.then_some(true))).await?;
        anyhow::Ok(policy.value_in(&value))
    };
    let own = get(false).await?;
    let is_inherited = S::INHERITS && own.is_none();
    let value = if is_inherited { get(true).await? } else { own };
    let (text, inherited) = value.as_ref().map(|value| (policy.format(value), is_inherited)).unzip();
    Ok(Row { name: policy.name, value, text, inherited })
}
