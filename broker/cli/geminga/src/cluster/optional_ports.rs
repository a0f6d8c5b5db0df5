//! A broker's ports for the protocols that are off by default, as flags of `up` and as fields of `cluster.json`.

use crate::listeners::{KEYS, KeyKind};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use geminga_broker::Protocol;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// One port for each protocol. If the first broker has one, the others get one when they start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct OptionalPorts([Option<u16>; Protocol::ALL.len()]);

impl OptionalPorts {
    pub(super) fn slot(&mut self, protocol: Protocol) -> &mut Option<u16> {
        &mut self.0[protocol as usize]
    }

    pub(super) fn get(self, protocol: Protocol) -> Option<u16> {
        self.0[protocol as usize]
    }

    pub(super) fn iter(self) -> impl Iterator<Item = (Protocol, u16)> {
        Protocol::ALL.into_iter().filter_map(move |protocol| Some((protocol, self.get(protocol)?)))
    }
}

fn help(protocol: Protocol) -> String {
    let serves = protocol.spec().serves;
    let [first, ..] = Protocol::ALL;
    if protocol != first {
        return format!("Serve {serves} on this port, like `{}`. Default: off", first.port_flag(false));
    }
    format!(
        "Serve {serves} on this port, with TLS if the cluster is secure; 0 picks a free port. It is \
         remembered, and can be set or changed while the brokers are stopped. Default: off"
    )
}

impl Args for OptionalPorts {
    fn augment_args(command: Command) -> Command {
        let ports = KEYS.iter().filter(|key| key.kind == KeyKind::Port);
        command.args(ports.map(|key| key.flag().help(help(key.protocol))))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionalPorts {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut ports = Self::default();
        ports.update_from_arg_matches(matches).map(|()| ports)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for protocol in Protocol::ALL {
            *self.slot(protocol) = matches.get_one(protocol.port_key(false)).copied();
        }
        Ok(())
    }
}

impl Serialize for OptionalPorts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(protocol, port)| (protocol.port_key(false), port)))
    }
}

impl<'de> Deserialize<'de> for OptionalPorts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for OptionalPorts {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        while let Some(key) = fields.next_key::<String>()? {
            match Protocol::ALL.into_iter().find(|protocol| protocol.port_key(false) == key) {
                Some(protocol) => *self.slot(protocol) = fields.next_value()?,
                None => _ = fields.next_value::<IgnoredAny>()?,
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_stored_under_their_keys_and_other_fields_are_ignored() {
        let stored = r#"{"nsq_http_port":2,"kafka_port":1,"mqtt_port":null,"other":[]}"#;
        let ports: OptionalPorts = serde_json::from_str(stored).unwrap();
        assert_eq!(ports.iter().collect::<Vec<_>>(), [(Protocol::Kafka, 1), (Protocol::NsqHttp, 2)]);
        assert_eq!(serde_json::to_string(&ports).unwrap(), r#"{"kafka_port":1,"nsq_http_port":2}"#);
    }
}
