//! What a broker is made of: everything that touches the world comes from outside.

use crate::namespace::ownership::Member;
use geminga_bookie_client::ledgers::Ledgers;
use geminga_common::clock::Clock;
use geminga_common::ids::BookieId;
use geminga_common::lane::Lane;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::session::Session;
use geminga_common::tasks::TaskGroup;
use geminga_offload::Tier;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

/// What a broker is made of; everything that touches the world comes from outside.
pub struct Deps {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Cluster metadata.
    pub metadata: Arc<dyn MetadataStore>,
    /// Where that is, for REST to show.
    pub metadata_url: String,
    /// The process's lease there. The broker ends it when it has drained.
    pub session: Session,
    /// The ledger protocol, over a [`GatedStore`].
    pub ledgers: Arc<dyn Ledgers>,
    /// Where its tasks run.
    pub tasks: TaskGroup,
    /// Where what consumers far behind get is written to their sockets.
    pub catch_up: Lane,
    /// Names of the bookies, for REST.
    pub bookies: Vec<String>,
    /// Unique for each start of a broker in the cluster: its process id, and part of generated producer names.
    pub boot: u64,
    /// Where clients reach it.
    pub addresses: Addresses,
    /// Whether other brokers may share the metadata, so that their orphans are to be looked for.
    pub in_cluster: bool,
    /// What repairing ledgers takes; `None` where there is one bookie and nothing to copy from.
    pub repair: Option<crate::repair::Means>,
    /// The object store, where one is configured.
    pub tier: Option<Arc<Tier>>,
    /// Whether no bookie takes messages for want of room, as far as is known.
    pub full: Full,
    /// Which bookie takes the smallest entries; none where all have this broker's setting.
    pub narrowest: Narrowest,
}

/// Answers whether there is no room for messages.
pub type Full = Arc<dyn Fn() -> bool + Send + Sync>;

/// Answers a bookie and the largest entry that it takes, in bytes.
pub type Narrowest = Arc<dyn Fn() -> Option<(BookieId, u64)> + Send + Sync>;

#[cfg(any(test, feature = "test-util"))]
impl Deps {
    /// What a broker that is alone in its cluster is made of, with a lease that outlives any test.
    ///
    /// # Panics
    /// The store refuses the lease.
    pub async fn alone(
        metadata: Arc<dyn MetadataStore>,
        ledgers: Arc<dyn Ledgers>,
        tasks: &TaskGroup,
        address: &str,
    ) -> Self {
        let clock = geminga_common::clock::SystemClock::shared();
        let ttl = std::time::Duration::from_secs(24 * 3600);
        let settings = geminga_common::metadata::session::Settings { ttl, keys: Vec::new() };
        let session = Session::start(metadata.clone(), clock.clone(), settings, tasks).await;
        Self {
            clock,
            metadata,
            metadata_url: "memory:".to_owned(),
            session: session.expect("the store grants a lease"),
            ledgers,
            tasks: tasks.clone(),
            catch_up: Lane::here(),
            bookies: Vec::new(),
            boot: 1,
            addresses: Addresses {
                pulsar: format!("pulsar://{address}"),
                http: format!("http://{address}"),
                loopback: true,
            },
            in_cluster: false,
            repair: None,
            tier: None,
            full: Arc::new(|| false),
            narrowest: Arc::new(|| None),
        }
    }
}

/// Where a broker is reached.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// `pulsar://host:port`.
    pub pulsar: String,
    /// `http://host:port`.
    pub http: String,
    /// Whether both are on the loopback.
    pub loopback: bool,
}

impl Addresses {
    /// Of a broker that listens there; `advertised` is the host that clients know it by, if it is not empty.
    #[must_use]
    pub fn new(pulsar: SocketAddr, http: SocketAddr, advertised: &str) -> Self {
        let shown = |address: SocketAddr| match (advertised, advertised.parse::<Ipv6Addr>()) {
            ("", _) => address.to_string(),
            // In a URL its colons would run into that of the port.
            (_, Ok(host)) => format!("[{host}]:{}", address.port()),
            (host, Err(_)) => format!("{host}:{}", address.port()),
        };
        Self {
            pulsar: format!("pulsar://{}", shown(pulsar)),
            http: format!("http://{}", shown(http)),
            loopback: pulsar.ip().is_loopback(),
        }
    }

    /// The broker as others know it: its name in the cluster is the address of its Pulsar port.
    #[must_use]
    pub fn member(&self) -> Member {
        let id = self.pulsar.trim_start_matches("pulsar://").to_owned();
        Member { id, pulsar_url: self.pulsar.clone(), http_url: self.http.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_host_stands_in_brackets_and_no_other_does() {
        let (pulsar, http) = ("[::1]:6650".parse().unwrap(), "[::1]:8080".parse().unwrap());
        for (advertised, host) in [
            ("", "[::1]"),
            ("2001:db8::7", "[2001:db8::7]"),
            ("[2001:db8::7]", "[2001:db8::7]"),
            ("10.0.0.7", "10.0.0.7"),
            ("broker-7.example", "broker-7.example"),
        ] {
            let told = Addresses::new(pulsar, http, advertised);
            assert_eq!(told.pulsar, format!("pulsar://{host}:6650"));
            assert_eq!(told.http, format!("http://{host}:8080"));
            assert_eq!(told.member().id, format!("{host}:6650"));
        }
    }
}
