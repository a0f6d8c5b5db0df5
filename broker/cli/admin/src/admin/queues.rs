//! `geminga admin queues` and `exchanges`. `inventory` has the verbs that list, show and delete.

use super::browse::short_preview;
use super::inventory::{self, EXCHANGES, Named, QUEUES};
use crate::confirm::{Consent, Loss};
use crate::error::coded;
use crate::output::{Column, Output, escape, table};
use crate::progress::Progress;
use crate::refusal::unless;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, size, text, time};
use anyhow::Result;
use geminga_api::inventory::{
    AmqpBinding, NewBinding, NewExchange, NewQueue, QueueRedrive, QueueRedriveRequest, QueuedMessage,
};
use geminga_api::parse_argument;
use geminga_common::error::Code;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum QueueVerb {
    #[command(flatten)]
    Inventory(inventory::Verb),
    /// Create a queue, or check that it exists with these options.
    #[command(alias = "create")]
    Declare(Declaration),
    #[command(flatten)]
    Binding(BindingVerb),
    /// Show the first ready messages. They keep their place, and do not count as delivered.
    Peek {
        #[command(flatten)]
        named: Named,
        /// The most messages to show.
        #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=100))]
        limit: u64,
    },
    /// Drop the ready messages. Unacknowledged ones stay.
    Purge {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        consent: Consent,
    },
    /// Move dead letters back to the queues that they came from. No other queue gets a copy.
    ///
    /// A message stays if it does not fit into its queue. The exit status is then not 0.
    Redrive(Redrive),
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum ExchangeVerb {
    #[command(flatten)]
    Inventory(inventory::Verb),
    /// Create an exchange, or check that it exists with these options.
    #[command(alias = "create")]
    Declare {
        #[command(flatten)]
        declaration: Declaration,
        /// The type, such as `direct`, `fanout`, `topic` or `headers`.
        #[arg(long = "type", value_name = "TYPE", default_value = "direct")]
        kind: String,
    },
    #[command(flatten)]
    Binding(BindingVerb),
}

#[derive(clap::Subcommand, Clone, Debug)]
pub enum BindingVerb {
    /// Let it receive the matching messages of an exchange.
    Bind(Binding),
    /// Remove the binding with exactly this key and these arguments.
    Unbind(Binding),
}

#[derive(clap::Args, Clone, Debug)]
struct Arguments {
    /// An argument, such as `x-message-ttl=60000`. A value that is not JSON is text. May be repeated.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_argument)]
    arguments: Vec<(String, Value)>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Declaration {
    #[command(flatten)]
    named: Named,
    /// Do not declare it durable.
    #[arg(long)]
    transient: bool,
    /// Delete it when its last consumer or binding is removed.
    #[arg(long)]
    auto_delete: bool,
    #[command(flatten)]
    arguments: Arguments,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Binding {
    #[command(flatten)]
    named: Named,
    /// The exchange that the messages come from.
    source: String,
    /// The routing key or pattern. Default: empty.
    #[arg(long)]
    key: Option<String>,
    #[command(flatten)]
    arguments: Arguments,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Redrive {
    #[command(flatten)]
    named: Named,
    /// Move all messages to this queue instead, even those that are not dead letters.
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
    /// The most messages to examine. Default: all that are ready now.
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Count the messages for each destination, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

const MESSAGES: &[Column<QueuedMessage>] = &[
    ("PUBLISHED", |it| time(it.publish_time)),
    ("EXCHANGE", |it| text(&it.exchange)),
    ("ROUTING KEY", |it| text(&it.routing_key)),
    ("DEAD IN", |it| text(&it.dead_lettered_from)),
    ("REASON", |it| text(&it.dead_letter_reason)),
    ("SIZE", |it| size(it.preview.size)),
    ("PROPERTIES", |it| text(&it.properties)),
    ("VALUE", |it| short_preview(&it.preview)),
];

fn of_queue(named: &Named, operation: &str) -> Resource {
    QUEUES.resource(&named.namespace).at(operation).with("name", &named.name)
}

impl Arguments {
    fn to_json(&self) -> serde_json::Map<String, Value> {
        self.arguments.iter().cloned().collect()
    }
}

impl Declaration {
    /// Declares an exchange of this type, or else a queue.
    async fn run(self, Session { client, out }: &Session, kind: Option<String>) -> Result<()> {
        let Named { namespace, name } = self.named;
        let arguments = self.arguments.to_json();
        let durable = !self.transient;
        let auto_delete = self.auto_delete;
        let (noun, resource, body) = match kind {
            Some(kind) => (
                "exchange",
                EXCHANGES.resource(&namespace),
                json!(NewExchange { kind, durable, auto_delete, arguments }),
            ),
            None => {
                ("queue", QUEUES.resource(&namespace), json!(NewQueue { durable, auto_delete, arguments }))
            }
        };
        client.write(Method::PUT, &resource.with("name", &name), &body).await?;
        out.done(format_args!("Declared {noun} {name:?} in {namespace}."))
    }
}

impl BindingVerb {
    async fn run(self, Session { client, out }: &Session, to_exchange: bool) -> Result<()> {
        let (Self::Bind(binding) | Self::Unbind(binding)) = &self;
        let Binding { named: Named { namespace, name }, source, key, arguments } = binding;
        let bindings = Resource::namespace(namespace).at("amqpBindings");
        let key = key.as_deref().unwrap_or_default();
        if let Self::Bind(_) = self {
            let body = NewBinding {
                source: source.clone(),
                destination: name.clone(),
                to_exchange,
                routing_key: key.to_owned(),
                arguments: arguments.to_json(),
            };
            client.write(Method::POST, &bindings, &body).await?;
            return out.done(format_args!("Bound {name:?} to {source:?} with the key {key:?}."));
        }
        // The server lists arguments as text.
        let as_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let wanted: BTreeMap<_, _> =
            arguments.arguments.iter().map(|(name, value)| (name.clone(), as_text(value))).collect();
        let exchange =
            EXCHANGES.find(client, &Named { namespace: namespace.clone(), name: source.clone() }).await?;
        let is_it = |it: &&AmqpBinding| {
            it.destination == *name
                && it.to_exchange == to_exchange
                && it.routing_key == key
                && it.arguments == wanted
        };
        let found = exchange.bindings.iter().find(is_it).ok_or_else(|| {
            coded(
                Code::NOT_FOUND,
                format_args!("{source:?} has no binding to {name:?} with this key and these arguments"),
            )
        })?;
        let ends = bindings.with("source", source).with("destination", name).with("toExchange", to_exchange);
        client.call(Method::DELETE, &ends.with("id", &found.id)).await?;
        out.done(format_args!("Unbound {name:?} from {source:?}."))
    }
}

fn summary(total: &QueueRedrive, dry_run: bool) -> String {
    let (moved, left) = if dry_run { ("Would redrive", "Would leave") } else { ("Redrove", "Left") };
    let messages = |count: &u64| plural(*count, "message");
    let moved =
        total.redriven.iter().map(|(queue, count)| format!("{moved} {} to {queue}.", messages(count)));
    let left = total.skipped.iter().map(|(reason, count)| format!("{left} {}: {reason}.", messages(count)));
    let rest = (total.remaining > 0).then(|| format!("Did not examine {}.", messages(&total.remaining)));
    let lines: Vec<_> = moved.chain(left).chain(rest).map(|line| escape(&line).into_owned()).collect();
    if lines.is_empty() { "No message is ready.".to_owned() } else { lines.join("\n") }
}

impl Redrive {
    async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let resource = of_queue(&self.named, "redrive");
        let mut total = QueueRedrive::default();
        let mut progress = Progress::counting();
        // Fixed after the first request, so that messages which die again are not redriven in a loop.
        let mut limit = self.limit.unwrap_or(u64::MAX);
        let mut done = 0;
        loop {
            let body =
                QueueRedriveRequest { to: self.to.clone(), limit: Some(limit - done), dry_run: self.dry_run };
            let step: QueueRedrive = client.exchange(Method::POST, &resource, &body).await?;
            let moved = step.redriven.values().sum::<u64>();
            let skipped = step.skipped.values().sum::<u64>();
            limit = limit.min(done + moved + skipped + step.remaining);
            done += moved;
            step.redriven
                .into_iter()
                .for_each(|(queue, count)| *total.redriven.entry(queue).or_default() += count);
            // Each request meets the messages again that the earlier ones have left.
            total.skipped = step.skipped;
            total.remaining = step.remaining;
            if self.dry_run || moved == 0 || done + skipped >= limit {
                break;
            }
            progress.update(done, Some(limit), format!("{done} messages redriven"));
        }
        drop(progress);
        let mut result = json!(total);
        result["dryRun"] = self.dry_run.into();
        out.show(&result, || summary(&total, self.dry_run))?;
        match total.skipped.values().sum() {
            count @ 1.. if !self.dry_run => Err(coded(
                Code::PRECONDITION_FAILED,
                format_args!("{} could not be redriven", plural(count, "message")),
            )),
            _ => Ok(()),
        }
    }
}

const CONSUMERS: &[Column<Value>] = &[
    ("CONSUMER", |it| text(&it["consumer_tag"])),
    ("ADDRESS", |it| {
        format!("{}:{}", text(&it["channel_details"]["peer_host"]), text(&it["channel_details"]["peer_port"]))
    }),
    ("USER", |it| text(&it["channel_details"]["user"])),
    ("PREFETCH", |it| text(it["prefetch_count"].as_u64().filter(|count| *count > 0))),
];

/// RabbitMQ's API lists the consumers. A server of release 0.3 lacks it.
async fn show_consumers(Session { client, out }: &Session, named: &Named) -> Result<()> {
    let resource = Resource::amqp_consumers(&named.namespace);
    let mut all: Vec<Value> = unless(StatusCode::NOT_FOUND, client.get(&resource).await)?.unwrap_or_default();
    all.retain(|consumer| consumer["queue"]["name"] == named.name);
    if all.is_empty() { Ok(()) } else { out.show(&all, || format!("\n{}", table(&all, CONSUMERS))) }
}

impl QueueVerb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        let Session { client, out } = session;
        match self {
            Self::Inventory(verb) => {
                verb.clone().run(session, &QUEUES).await?;
                match verb {
                    inventory::Verb::Show(named) if *out == Output::Table => {
                        show_consumers(session, &named).await
                    }
                    _ => Ok(()),
                }
            }
            Self::Declare(declaration) => declaration.run(session, None).await,
            Self::Binding(verb) => verb.run(session, false).await,
            Self::Peek { named, limit } => out.list(
                &client.get::<Vec<_>>(&of_queue(&named, "messages").with("limit", limit)).await?,
                MESSAGES,
            ),
            Self::Purge { named, consent } => {
                let queue = QUEUES.find(client, &named).await?;
                // Whether a purge drops the waiting dead letters depends on the queue's strategy.
                let known = if queue.dead_letters.is_some() { Loss::AtLeast } else { Loss::Exactly };
                let loss = queue
                    .ready
                    .map(|ready| ready + queue.delayed.unwrap_or(0))
                    .map_or_else(|| Loss::Unknown("its broker did not answer".to_owned()), known);
                let action = format!("purge AMQP queue {:?} of {}", named.name, named.namespace);
                consent
                    .run(session, &action, loss, client.call(Method::POST, &of_queue(&named, "purge")))
                    .await
            }
            Self::Redrive(redrive) => redrive.run(session).await,
        }
    }
}

impl ExchangeVerb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Inventory(verb) => verb.run(session, &EXCHANGES).await,
            Self::Declare { declaration, kind } => declaration.run(session, Some(kind)).await,
            Self::Binding(verb) => verb.run(session, true).await,
        }
    }
}
