//! The consistent hash exchange. Rendezvous hashing chooses one destination, so a change of the bindings moves only the
//! keys that it must.

use super::rows::{Binding, Destination};
use crate::error::Exception;
use crate::wire::{Properties, Property, Table};
use geminga_broker_dispatch::hashing::murmur3_31;
use std::borrow::Cow;

const HEADER: &str = "hash-header";
const PROPERTY: &str = "hash-property";

/// The weight in a binding key.
pub(super) fn weight(key: &str) -> Option<u32> {
    key.parse().ok().filter(|weight| *weight > 0)
}

fn property(name: &str) -> Option<Property> {
    match name {
        "message_id" => Some(Property::MessageId),
        "correlation_id" => Some(Property::CorrelationId),
        "timestamp" => Some(Property::Timestamp),
        _ => None,
    }
}

pub(crate) fn check_hash_arguments(arguments: Table<'_>) -> Result<(), Exception> {
    let is_valid = match (arguments.get(HEADER), arguments.get(PROPERTY)) {
        (None, None) => true,
        (Some(header), None) => header.text().is_some(),
        (None, Some(name)) => name.text().and_then(property).is_some(),
        (Some(_), Some(_)) => false,
    };
    let rule = "give either hash-header, or hash-property with message_id, correlation_id or timestamp";
    is_valid.then_some(()).ok_or_else(|| Exception::precondition(rule))
}

/// The bytes of a message that an exchange with these arguments hashes.
pub(super) fn hashed<'a>(arguments: Table<'_>, key: &'a str, properties: &Properties<'a>) -> Cow<'a, [u8]> {
    match (arguments.text(HEADER), arguments.text(PROPERTY).and_then(property)) {
        (Some(name), _) => properties.headers().get(name).and_then(|it| it.untyped()).unwrap_or_default(),
        (_, Some(property)) => properties.get(property).unwrap_or_default().into(),
        _ => key.as_bytes().into(),
    }
}

/// All releases must choose alike, or an upgrade would move keys.
pub(super) fn choose<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    hashed: &[u8],
) -> Option<&'a Destination> {
    let key = murmur3_31(hashed);
    let score = |binding: &Binding| {
        let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
        let pair = u64::from(key) << 32 | u64::from(murmur3_31(name.as_bytes()));
        let share = (f64::from(murmur3_31(&pair.to_be_bytes())) + 0.5) / f64::from(1_u32 << 31);
        f64::from(weight(&binding.key).unwrap_or(1)) / -share.ln()
    };
    bindings.map(|it| (score(it), &it.destination)).max_by(|a, b| a.0.total_cmp(&b.0)).map(|it| it.1)
}
