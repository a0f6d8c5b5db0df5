//! The control requests that brokers send to each other.

use super::error::BundleError;
use super::split_points::SplitAt;
use crate::Peer;
use crate::reachability::PING_TIMEOUT;
use geminga_broker_rpc::{Call, CallError, Kind, Rpc};
use geminga_common::error::Code;
use geminga_common::names::Bundle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A request to another broker. The response is a `Result` of the type named here and a [`BundleError`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Returns the broker's [`Status`].
    Ping,
    /// Returns the broker's `BrokerLoad`. The leader passes the totals of its previous round.
    Load(ClusterLoad),
    /// Acquires a bundle, and returns the `Member` that owns it afterwards.
    Take {
        /// The bundle.
        #[serde(with = "bundle_name")]
        bundle: Bundle,
        /// The acquisition id in the owner key that may be replaced, in a hand-over.
        from: Option<u64>,
        /// Start the bundle's cooldown.
        cooldown: bool,
    },
    /// Hands a bundle over to the named broker, or to the least loaded other one. Returns `()`.
    Move {
        /// The bundle.
        #[serde(with = "bundle_name")]
        bundle: Bundle,
        /// The new owner's id.
        to: Option<String>,
    },
    /// Splits a bundle, and returns the boundaries inside it.
    Split {
        /// The bundle.
        #[serde(with = "bundle_name")]
        bundle: Bundle,
        /// Where to split.
        at: SplitAt,
    },
}

/// The answer to [`Request::Ping`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The id of the broker's process.
    pub process: u64,
    /// The id of the broker's lease, unless that is in doubt or lost.
    pub lease: Option<u64>,
    /// The broker is handing its bundles over to stop.
    pub leaving: bool,
}

/// The totals of a broker's load report.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct LoadSummary {
    /// The id of the broker's process.
    pub process: u64,
    /// The sum of its bundles' scores.
    pub score: f64,
    /// The number of its bundles.
    pub bundles: usize,
    /// Its CPU use.
    pub cpu_percent: f64,
    /// Its size, or 0 if that is unknown.
    #[serde(default)]
    pub millicores: u32,
}

/// The totals of all brokers, by id.
pub type ClusterLoad = BTreeMap<String, LoadSummary>;

impl Request {
    fn timeout(&self) -> Duration {
        Duration::from_secs(match self {
            Self::Ping => return PING_TIMEOUT,
            Self::Load(_) | Self::Take { from: None, .. } => 2,
            Self::Take { .. } => 5,
            Self::Move { .. } | Self::Split { .. } => 60,
        })
    }

    /// Sends the request. The outer error is a failure of the link, the inner one the peer's answer.
    pub async fn try_send<T: DeserializeOwned>(
        &self,
        link: &Rpc,
        to: &Peer,
    ) -> Result<Result<T, BundleError>, CallError> {
        link.ask(&to.link, self, self.timeout()).await
    }

    /// Sends the request, and reports a failure of the link as a [`BundleError`].
    pub async fn send<T: DeserializeOwned>(&self, link: &Rpc, to: &Peer) -> Result<T, BundleError> {
        self.try_send(link, to).await.unwrap_or_else(|error| {
            let code = Code::BROKER_UNREACHABLE;
            let broker = &to.member.id;
            Err(BundleError::Unavailable(format!("{code}: cannot reach broker {broker}: {error}")))
        })
    }
}

impl Call for Request {
    const KIND: Kind = Kind::Control;

    fn is_for_any_broker(&self) -> bool {
        *self == Self::Ping
    }
}

/// Serializes a bundle as its name.
pub(super) mod bundle_name {
    use geminga_common::names::Bundle;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bundle: &Bundle, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(bundle)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Bundle, D::Error> {
        Bundle::parse(&String::deserialize(input)?).map_err(serde::de::Error::custom)
    }
}
