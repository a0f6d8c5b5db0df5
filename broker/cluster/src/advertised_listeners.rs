//! Named advertised listeners: further URLs of a broker, for clients in other networks.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The URLs of one named listener.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenerUrls {
    /// `pulsar://host:port`.
    pub pulsar: Option<String>,
    /// `pulsar+ssl://host:port`.
    pub pulsar_tls: Option<String>,
    /// `http://host:port`.
    pub http: Option<String>,
    /// `https://host:port`.
    pub https: Option<String>,
}

impl ListenerUrls {
    /// The URL for the Pulsar protocol without TLS or, if there is none, with TLS.
    #[must_use]
    pub fn service_url(&self) -> Option<String> {
        self.pulsar.clone().or_else(|| self.pulsar_tls.clone())
    }
}

/// A lookup names a listener that the topic's owner does not have. C++ clients recognize the first words.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the broker do not have {name} listener. Correct the client's listener name, or add it to \
     advertised_listeners of broker {broker}"
)]
pub struct UnknownListener {
    /// The listener's name.
    pub name: String,
    /// The broker's id.
    pub broker: String,
}

/// A broker's named listeners. Each has a URL for the Pulsar protocol, with or without TLS.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AdvertisedListeners(BTreeMap<String, ListenerUrls>);

impl AdvertisedListeners {
    /// Parses entries in Pulsar's format, `name:scheme://host:port`. A name may have one URL per scheme.
    ///
    /// # Errors
    /// An entry is malformed or repeated, or a name has no URL for the Pulsar protocol.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let mut listeners = BTreeMap::<String, ListenerUrls>::new();
        for entry in entries.iter().map(|entry| entry.trim()) {
            let invalid = |reason: &str| format!("`{entry}` {reason}");
            let (name, scheme, ..) = split_listener(entry)
                .ok_or_else(|| invalid("does not have the form name:scheme://host:port"))?;
            let urls = listeners.entry(name.to_owned()).or_default();
            let slot = match scheme {
                "pulsar" => &mut urls.pulsar,
                "pulsar+ssl" => &mut urls.pulsar_tls,
                "http" => &mut urls.http,
                "https" => &mut urls.https,
                _ => return Err(invalid("must use the scheme pulsar, pulsar+ssl, http or https")),
            };
            if slot.replace(entry[name.len() + 1..].to_owned()).is_some() {
                return Err(invalid("repeats a name and scheme"));
            }
        }
        match listeners.iter().find(|(_, urls)| urls.pulsar.is_none() && urls.pulsar_tls.is_none()) {
            Some((name, _)) => Err(format!("`{name}` needs a pulsar:// or pulsar+ssl:// URL")),
            None => Ok(Self(listeners)),
        }
    }

    /// The listener with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&ListenerUrls> {
        self.0.get(name)
    }

    /// Whether the broker has no named listener.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Splits `name:scheme://host:port`. The host has no brackets.
#[must_use]
pub fn split_listener(entry: &str) -> Option<(&str, &str, &str, u16)> {
    let is_word = |text: &str, extra: &str| {
        !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || extra.contains(c))
    };
    let (name, url) = entry.split_once(':')?;
    let (scheme, authority) = url.split_once("://")?;
    let (host, port) = authority.rsplit_once(':')?;
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host = ipv6.map_or_else(|| is_word(host, "-_."), |host| is_word(host, ":."));
    let number = port.parse().ok().filter(|number| *number > 0 && is_word(port, ""))?;
    (is_word(name, "-_.") && is_host).then_some((name, scheme, ipv6.unwrap_or(host), number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn parse(text: &str) -> Result<AdvertisedListeners, String> {
        AdvertisedListeners::parse(&text.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_name_collects_one_url_per_scheme() {
        let listeners = parse("out:pulsar+ssl://[::1]:1, out:https://a.b:2,in:pulsar://c:3").unwrap();
        let pulsar_tls = Some("pulsar+ssl://[::1]:1".into());
        let https = Some("https://a.b:2".into());
        assert_eq!(listeners.get("out"), Some(&ListenerUrls { pulsar_tls, https, ..Default::default() }));
        for (text, reason) in [
            ("pulsar://a:1", "does not have the form"),
            ("x:pulsar://a", "does not have the form"),
            ("x:pulsar://a:0", "does not have the form"),
            ("x:pulsar://a:1/path", "does not have the form"),
            ("x:kafka://a:1", "must use the scheme"),
            ("x:pulsar://a:1,x:pulsar://b:1", "repeats"),
            ("x:http://a:1", "needs a pulsar://"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_valid_entry_round_trips_and_a_stray_character_is_refused(
            name in "[a-z_-]{1,9}", host in "[a-z0-9.]{1,9}", port in 1u16.., stray in "[@?#é]", at: usize,
        ) {
            let url = format!("pulsar://{host}:{port}");
            let mut entry = format!("{name}:{url}");
            let listeners = parse(&entry).unwrap();
            prop_assert_eq!(listeners.get(&name).unwrap().pulsar.as_ref(), Some(&url));
            entry.insert_str(at % (entry.len() + 1), &stray);
            prop_assert!(parse(&entry).is_err());
        }
    }
}
