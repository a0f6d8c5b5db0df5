//! RabbitMQ's addresses.

use geminga_common::names::percent_decode;

pub(super) const MANAGEMENT: &str = "/management";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Address {
    Queue(String),
    /// The name of a queue without a prefix. A link creates that queue if it is missing.
    Bare(String),
    Exchange {
        name: String,
        key: String,
    },
}

/// Decodes a name or a key, and checks that 0-9-1 can carry it.
pub(super) fn decode_name(encoded: &str) -> Option<String> {
    percent_decode(encoded).filter(|name| is_short(name))
}

pub(super) fn is_short(name: &str) -> bool {
    name.len() <= u8::MAX.into() && !name.contains('\0')
}

impl Address {
    pub(super) fn parse(address: &str) -> Option<Self> {
        if let Some(name) = address.strip_prefix("/queues/") {
            return decode_name(name).filter(|name| !name.is_empty()).map(Self::Queue);
        }
        if let Some(rest) = address.strip_prefix("/exchanges/") {
            let (name, key) = rest.split_once('/').unwrap_or((rest, ""));
            if matches!(name, "" | "amq.default") || key.contains('/') {
                return None;
            }
            return Some(Self::Exchange { name: decode_name(name)?, key: decode_name(key)? });
        }
        (!address.is_empty() && !address.starts_with('/') && is_short(address))
            .then(|| Self::Bare(address.to_owned()))
    }

    pub(super) fn queue(&self) -> Option<&str> {
        if let Self::Queue(name) | Self::Bare(name) = self { Some(name) } else { None }
    }

    /// The exchange and the routing key.
    pub(super) fn route(&self) -> (&str, &str) {
        match self {
            Self::Queue(name) | Self::Bare(name) => ("", name),
            Self::Exchange { name, key } => (name, key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_give_an_exchange_and_a_key() {
        for (address, route) in [
            ("/queues/a%2Fb", Some(("", "a/b"))),
            ("a%2Fb", Some(("", "a%2Fb"))),
            ("/exchanges/e", Some(("e", ""))),
            ("/exchanges/e/k%20", Some(("e", "k "))),
            ("/exchanges/e/k/more", None),
            ("/exchanges//k", None),
            ("/queues/", None),
            ("/queues/%", None),
            ("/topic/k", None),
            (&"a".repeat(256), None),
        ] {
            assert_eq!(Address::parse(address).as_ref().map(Address::route), route, "{address}");
        }
    }
}
