//! The names of clusters, and of replicators' subscriptions and producers.

use geminga_common::names::SubscriptionName;

/// The start of the names that are reserved for replicators, as in Pulsar.
pub const PREFIX: &str = "pulsar.repl.";
const ARROW: &str = "-->";
/// Precedes the stored name of another cluster that is called like this one's `cluster`. No name has a slash.
const REMOTE: &str = "remote/";

/// Whether a subscription or producer name belongs to a replicator.
#[must_use]
pub fn is_replicator(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The subscription of the replicator to the cluster `target`.
pub fn subscription_name(target: &str) -> Option<SubscriptionName> {
    SubscriptionName::parse(&format!("{PREFIX}{target}")).ok()
}

/// The cluster that a replicator's subscription is for.
#[must_use]
pub fn target_cluster(subscription: &SubscriptionName) -> Option<&str> {
    subscription.as_str().strip_prefix(PREFIX)
}

/// The name under which a replicator publishes.
#[must_use]
pub fn producer_name(source: &str, target: &str) -> String {
    format!("{PREFIX}{source}{ARROW}{target}")
}

/// The cluster that a replicator's producer comes from.
#[must_use]
pub fn source_cluster(producer: &str) -> Option<&str> {
    producer.strip_prefix(PREFIX)?.split(ARROW).next()
}

/// Translates between the cluster names that users and other clusters see, and those in stored policies.
///
/// Stored policies always call this cluster by its `cluster` setting, so that they keep their meaning when
/// `replication_name` is set later.
#[derive(Clone, Copy, Debug)]
pub struct ClusterNames<'a> {
    pub(crate) stored: &'a str,
    /// This cluster's `replication_name`.
    pub own: &'a str,
}

impl ClusterNames<'_> {
    /// The stored form of a public name.
    #[must_use]
    pub fn to_stored(&self, public: &str) -> String {
        match public {
            own if own == self.own => self.stored.to_owned(),
            taken if taken == self.stored => format!("{REMOTE}{taken}"),
            other => other.to_owned(),
        }
    }

    /// The public form of a stored name.
    #[must_use]
    pub fn to_public(&self, stored: &str) -> String {
        if stored == self.stored { self.own } else { stored.strip_prefix(REMOTE).unwrap_or(stored) }
            .to_owned()
    }

    /// Refuses a replicator that has this cluster's name, or that expects another cluster at this address.
    pub fn check_producer(&self, producer: &str) -> Result<(), String> {
        let own = self.own;
        Err(match producer.split_once(ARROW) {
            _ if source_cluster(producer) == Some(own) => {
                format!("both clusters are called {own}. Check the URL, or give one another replication_name")
            }
            Some((_, target)) if target != own => {
                format!(
                    "the cluster at this address is called {own}, not {target}. Register it under that name"
                )
            }
            _ => return Ok(()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: ClusterNames = ClusterNames { stored: "standalone", own: "east" };

    #[test]
    fn another_cluster_may_have_the_stored_name_of_this_one() {
        let public = ["east", "standalone", "west"];
        let stored = public.map(|name| NAMES.to_stored(name));
        assert_eq!(stored, ["standalone", "remote/standalone", "west"]);
        assert_eq!(stored.map(|name| NAMES.to_public(&name)), public);
    }

    #[test]
    fn a_replicator_must_come_from_another_cluster_and_mean_this_one() {
        let routes = [("standalone", "east"), ("east", "west"), ("west", "north")];
        let accepted = routes.map(|(from, to)| NAMES.check_producer(&producer_name(from, to)).is_ok());
        assert_eq!(accepted, [true, false, false]);
    }
}
