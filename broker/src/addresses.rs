//! The URLs that a broker advertises.

use geminga_broker_core::Addresses;
use std::net::{Ipv6Addr, SocketAddr};

/// The URLs of a broker that listens on these addresses. A non-empty `advertised` replaces their host.
#[must_use]
pub fn advertised_addresses(pulsar: SocketAddr, http: SocketAddr, advertised: &str) -> Addresses {
    let authority = |address: SocketAddr| match (advertised, advertised.parse::<Ipv6Addr>()) {
        ("", _) => address.to_string(),
        (_, Ok(host)) => format!("[{host}]:{}", address.port()),
        (host, Err(_)) => format!("{host}:{}", address.port()),
    };
    Addresses {
        pulsar: format!("pulsar://{}", authority(pulsar)),
        http: format!("http://{}", authority(http)),
        loopback: pulsar.ip().is_loopback(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv6_host_is_put_in_brackets() {
        let (pulsar, http) = ("[::1]:6650".parse().unwrap(), "[::1]:8080".parse().unwrap());
        for (advertised, host) in [
            ("", "[::1]"),
            ("2001:db8::7", "[2001:db8::7]"),
            ("[2001:db8::7]", "[2001:db8::7]"),
            ("10.0.0.7", "10.0.0.7"),
            ("broker-7.example", "broker-7.example"),
        ] {
            let addresses = advertised_addresses(pulsar, http, advertised);
            assert_eq!(addresses.pulsar, format!("pulsar://{host}:6650"));
            assert_eq!(addresses.http, format!("http://{host}:8080"));
            assert_eq!(addresses.member().id, format!("{host}:6650"));
        }
    }
}
