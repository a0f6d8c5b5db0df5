//! The flags for ports that `standalone` and `broker` share.

use super::keys::{KEYS, Key, KeyKind};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use toml::Value;

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct PortArgs {
    /// Port of the Pulsar protocol; 0 picks a free port. Default 6650.
    #[arg(long)]
    pub(crate) pulsar_port: Option<u16>,
    /// Port of the REST API and metrics; 0 picks a free port. Default 8080.
    #[arg(long)]
    pub(crate) http_port: Option<u16>,
    /// Port of the Pulsar protocol over TLS; 0 picks a free port. Needs `tls.cert_file`. Default 6651.
    #[arg(long)]
    pulsar_tls_port: Option<u16>,
    /// Port of the REST API and metrics over TLS; 0 picks a free port. Needs `tls.cert_file`. Default 8443.
    #[arg(long)]
    https_port: Option<u16>,
    /// Open only the TLS ports.
    #[arg(long)]
    no_plain_ports: bool,
    #[command(flatten)]
    protocols: ProtocolArgs,
}

impl PortArgs {
    /// The configuration keys that the flags set.
    pub(crate) fn keys(&self) -> Vec<(&'static str, Option<Value>)> {
        let mut keys = vec![
            ("pulsar_port", port_value(self.pulsar_port)),
            ("http_port", port_value(self.http_port)),
            ("pulsar_tls_port", port_value(self.pulsar_tls_port)),
            ("https_port", port_value(self.https_port)),
            ("plain_ports", self.no_plain_ports.then_some(Value::Boolean(false))),
        ];
        keys.extend_from_slice(&self.protocols.0);
        keys
    }
}

fn port_value(port: Option<u16>) -> Option<Value> {
    port.map(|port| Value::Integer(port.into()))
}

/// The value of the flag for each of [`KEYS`].
#[derive(Clone, Debug, Default)]
struct ProtocolArgs(Vec<(&'static str, Option<Value>)>);

impl Args for ProtocolArgs {
    fn augment_args(command: Command) -> Command {
        command.args(KEYS.iter().map(Key::flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ProtocolArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let value = |key: &Key| match key.kind {
            KeyKind::Port | KeyKind::TlsPort => port_value(matches.get_one(&key.name).copied()),
            KeyKind::Namespace => matches.get_one(&key.name).cloned().map(Value::String),
        };
        Ok(Self(KEYS.iter().map(|key| (&*key.name, value(key))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}
