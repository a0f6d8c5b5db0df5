//! Finds free TCP ports for processes that restart on the same port, such as those of `geminga cluster`.
//!
//! Binding to port 0 returns a port from the ephemeral range, which any outgoing connection could take while
//! the process is down. This module picks ports below that range instead.
#![allow(clippy::disallowed_methods)] // needs real sockets and kernel settings

use crate::rng::Rng;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The lowest port considered. System services use lower ones.
const FIRST: u16 = 10_000;
/// The fewest ports that must lie between `FIRST` and the ephemeral range for a port to be picked from there.
const RANGE_MIN: u16 = 1_000;
/// How many random ports to try before letting the kernel choose one by binding to port 0.
const TRIES: usize = 200;
/// How many ports a process keeps reserved. Each reservation is an open file.
const RESERVED_MAX: usize = 128;

/// The start of the ephemeral port range.
fn ephemeral_start() -> u16 {
    // Linux's default start of the ephemeral range, used if `ip_local_port_range` cannot be read.
    const DEFAULT: u16 = 32_768;
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    range.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(DEFAULT)
}

/// Keeps other callers of [`free`], in any process, from picking `port` until this process exits or has picked
/// [`RESERVED_MAX`] more. Otherwise two clusters that start together could pick the same port before either has
/// bound it.
fn reserve(port: u16) -> bool {
    static RESERVED: Mutex<VecDeque<UnixDatagram>> = Mutex::new(VecDeque::new());
    let name = SocketAddr::from_abstract_name(format!("geminga-port-{port}"));
    let Ok(reservation) = name.and_then(|name| UnixDatagram::bind_addr(&name)) else { return false };
    let mut reserved = RESERVED.lock();
    reserved.push_front(reservation);
    reserved.truncate(RESERVED_MAX);
    true
}

fn listen(rng: &mut Rng, end: u16) -> std::io::Result<TcpListener> {
    if end >= FIRST + RANGE_MIN {
        for _ in 0..TRIES {
            let port = FIRST
                + u16::try_from(rng.below(u64::from(end - FIRST))).expect("the offset is less than a u16");
            if reserve(port)
                && let Ok(listener) = TcpListener::bind(("127.0.0.1", port))
            {
                return Ok(listener);
            }
        }
    }
    TcpListener::bind(("127.0.0.1", 0))
}

/// Returns `N` distinct loopback ports that are currently free. They are outside the ephemeral range, unless
/// fewer than 1000 ports lie between 10000 and that range.
///
/// # Errors
/// If no port is free.
pub fn free<const N: usize>() -> std::io::Result<[u16; N]> {
    let mut rng = Rng::from_system();
    let end = ephemeral_start();
    // Keep all listeners open until the end, so that no port is chosen twice.
    let listeners: Vec<TcpListener> =
        (0..N).map(|_| listen(&mut rng, end)).collect::<std::io::Result<_>>()?;
    let mut ports = [0; N];
    for (port, listener) in ports.iter_mut().zip(&listeners) {
        *port = listener.local_addr()?.port();
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_distinct_and_below_the_ephemeral_range() {
        let ports = free::<64>().unwrap();
        let different: std::collections::HashSet<u16> = ports.iter().copied().collect();
        assert_eq!(different.len(), ports.len());
        if ephemeral_start() >= FIRST + RANGE_MIN {
            assert!(
                ports.iter().all(|port| (FIRST..ephemeral_start()).contains(port)),
                "{ports:?} from {}",
                ephemeral_start()
            );
        }
    }

    #[test]
    fn a_port_that_was_picked_but_is_not_bound_yet_is_not_picked_again() {
        let pick = || listen(&mut Rng::seeded(1), 32_768).unwrap().local_addr().unwrap().port();
        assert_ne!(pick(), pick());
    }

    #[test]
    fn falls_back_to_an_ephemeral_port() {
        let listener = listen(&mut Rng::from_system(), FIRST + RANGE_MIN - 1).unwrap();
        assert!(listener.local_addr().unwrap().port() >= ephemeral_start());
    }
}
