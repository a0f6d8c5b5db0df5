//! Tells requests from this server's own pages from those that another site makes a browser send.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use geminga_broker_gateway::Core;
use std::net::IpAddr;

/// The header in which a browser states where a request comes from. A page cannot set it.
const FETCH_SITE: &str = "sec-fetch-site";

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Whether a browser has shown that the request comes from a page of this server.
pub fn is_own_page(headers: &HeaderMap, core: &Core) -> bool {
    let must_be_local = core.access_changes().is_none() && core.addresses().loopback;
    // Behind a proxy that rewrites `Host`, only the browser's own verdict helps.
    (text(headers, FETCH_SITE) == "same-origin" && !must_be_local)
        || is_own_origin(
            text(headers, header::ORIGIN.as_str()),
            text(headers, header::HOST.as_str()),
            must_be_local,
        )
}

/// Whether another site has made a browser send the request. The browser may have added a password or a
/// certificate by itself, but never a token.
pub fn is_forged(headers: &HeaderMap) -> bool {
    let scheme = text(headers, header::AUTHORIZATION.as_str()).split(' ').next().unwrap_or_default();
    matches!(text(headers, FETCH_SITE), "cross-site" | "same-site") && !scheme.eq_ignore_ascii_case("bearer")
}

/// Whether a page of `origin` comes from this server, which the client knows as `host`. With `must_be_local`,
/// the host must also be one that no outside DNS server controls, or a page could rebind its own name to the
/// loopback address.
pub(crate) fn is_own_origin(origin: &str, host: &str, must_be_local: bool) -> bool {
    let is_local = |host: Authority| {
        let name = host.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
    };
    origin.split_once("://").is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
        && (!must_be_local || host.parse().is_ok_and(is_local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_origin_under_a_local_name_may_use_a_loopback_server() {
        for (origin, host, on_loopback, elsewhere) in [
            ("http://localhost:8080", "localhost:8080", true, true),
            ("https://[::1]:8443", "[::1]:8443", true, true),
            ("http://127.0.0.1:8080", "127.0.0.1:8080", true, true),
            ("http://rebound.example:8080", "rebound.example:8080", false, true),
            ("http://localhost:3000", "localhost:8080", false, false),
            ("https://other.example", "localhost:8080", false, false),
            ("null", "localhost:8080", false, false),
        ] {
            let allowed = [true, false].map(|must_be_local| is_own_origin(origin, host, must_be_local));
            assert_eq!(allowed, [on_loopback, elsewhere], "{origin} {host}");
        }
    }
}
