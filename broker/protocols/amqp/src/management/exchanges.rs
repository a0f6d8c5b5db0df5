//! Lists, declares and deletes exchanges and bindings.

use super::{Management, Result, arguments, flag, short};
use crate::declarations::new_exchange;
use crate::error::Exception;
use crate::topology::{Binding, Destination, Exchange, Request, Topology};
use geminga_broker_auth::TopicOperation;
use geminga_common::names::percent_decode;
use serde_json::{Value as Json, json};

/// Parses `source`, `destination`, `destination_type`, `routing_key` and `arguments`.
fn parse_binding(body: &Json) -> Result<Binding> {
    let text = |name: &str| short(body[name].as_str().unwrap_or_default());
    let name = text("destination")?;
    let destination = match body["destination_type"].as_str() {
        Some("queue") if !name.is_empty() => Destination::Queue(name),
        Some("exchange") => Destination::Exchange(name),
        _ => return Err(Exception::precondition("the destination must be a queue or an exchange").into()),
    };
    Ok(Binding {
        source: text("source")?,
        destination,
        key: text("routing_key")?,
        arguments: arguments(body)?,
    })
}

/// The exchanges and bindings of a virtual host.
#[derive(Clone, Copy)]
pub struct Exchanges<'a>(pub &'a Management);

impl Exchanges<'_> {
    /// All exchanges. The default exchange has the empty name.
    pub async fn list(self) -> Result<Vec<Json>> {
        self.0
            .read(|topology| {
                let describe = |it: &Exchange| {
                    let mut arguments = it.arguments.table().to_json();
                    it.alternate
                        .iter()
                        .for_each(|name| arguments["alternate-exchange"] = name.as_str().into());
                    json!({
                        "vhost": self.0.name, "name": it.name, "type": it.kind.name(), "durable": it.durable,
                        "auto_delete": it.auto_delete, "internal": it.internal, "arguments": arguments,
                        "policy": topology.exchanges[&it.name].policy().map(|it| &it.name),
                    })
                };
                Ok(topology.exchanges.values().map(|it| describe(&it.declared)).collect())
            })
            .await
    }

    /// Returns whether the exchange is new.
    pub async fn declare_exchange(self, name: &str, body: &Json) -> Result<bool> {
        let given = Exchange {
            name: short(name)?,
            durable: flag(body, "durable")?,
            auto_delete: flag(body, "auto_delete")?,
            internal: flag(body, "internal")?,
            arguments: arguments(body)?,
            ..Exchange::default()
        };
        let exchange = new_exchange(body["type"].as_str().unwrap_or_default(), given)?;
        self.0.change(Request::DeclareExchange(exchange)).await
    }

    /// Fails if the exchange does not exist.
    pub async fn delete_exchange(self, name: &str, if_unused: bool) -> Result<()> {
        let existed = self.0.change(Request::DeleteExchange { name: name.to_owned(), if_unused }).await?;
        Ok(existed.then_some(()).ok_or_else(|| Exception::not_found("exchange", name))?)
    }

    fn describe_binding(self, binding: &Binding) -> Json {
        let (kind, destination) = match &binding.destination {
            Destination::Queue(name) => ("queue", name),
            Destination::Exchange(name) => ("exchange", name),
        };
        json!({
            "vhost": self.0.name, "source": binding.source, "destination": destination, "destination_type": kind,
            "routing_key": binding.key, "arguments": binding.arguments.table().to_json(),
            "properties_key": binding.properties_key(),
        })
    }

    /// The bindings, including that of each queue to the default exchange.
    pub async fn bindings(self) -> Result<Vec<Json>> {
        let is_visible = |it: &Binding| !matches!(&it.destination, Destination::Queue(name) if !self.0.access.sees_queue(name));
        let implicit = |name: &String| Binding {
            source: String::new(),
            destination: Destination::Queue(name.clone()),
            key: name.clone(),
            arguments: Default::default(),
        };
        self.0
            .read(|topology| {
                let all = topology
                    .queues
                    .keys()
                    .map(implicit)
                    .chain(topology.bindings().map(|it| Binding::clone(it)));
                Ok(all.filter(is_visible).map(|it| self.describe_binding(&it)).collect())
            })
            .await
    }

    async fn check_destination(self, binding: &Binding) -> Result<()> {
        let Destination::Queue(name) = &binding.destination else { return Ok(()) };
        self.0.access.check_queue(TopicOperation::Lookup, name)?;
        self.0.read(|topology| topology.queue(name, None).map(drop)).await
    }

    /// Adds a binding that is described as in [`Self::bindings`]. Returns its `properties_key`.
    pub async fn bind(self, body: &Json) -> Result<String> {
        let binding = parse_binding(body)?;
        self.check_destination(&binding).await?;
        self.0.change(Request::Bind(binding.clone())).await.map(|_| binding.properties_key())
    }

    /// Tools encode a `properties_key` once more for a path, or else send it as it is, which a path decodes.
    async fn find(self, ends: &Json, key: &str) -> Result<Binding> {
        let ends = parse_binding(ends)?;
        self.check_destination(&ends).await?;
        let search = |topology: &Topology| {
            let between = || {
                topology
                    .bindings()
                    .filter(|it| it.source == ends.source && it.destination == ends.destination)
            };
            let exact = between().find(|it| it.properties_key() == key);
            let found = exact.or_else(|| between().find(|it| is_decoded_key(&it.properties_key(), key)));
            found.map(|it| Binding::clone(it)).ok_or_else(|| Exception::not_found("binding", key))
        };
        self.0.read(search).await
    }

    /// Removes the binding with these ends and this `properties_key`.
    pub async fn unbind(self, ends: &Json, key: &str) -> Result<()> {
        self.0.change(Request::Unbind(self.find(ends, key).await?)).await.map(drop)
    }
}

/// Whether `given` is a binding's `properties_key` without its encoding.
#[must_use]
pub fn is_decoded_key(properties_key: &str, given: &str) -> bool {
    [properties_key, &properties_key.replace('+', " ")]
        .into_iter()
        .any(|it| percent_decode(it).as_deref() == Some(given))
}
