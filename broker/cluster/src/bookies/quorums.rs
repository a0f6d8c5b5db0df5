//! The quorums that a cluster uses, and whether its bookies suffice for them.

use super::{BookieError, Result};
use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::record::{DiskSpace, NodeState};
use geminga_bookie_client::registry::settings::Preference;
use geminga_bookie_client::registry::{BookieEntry, View};
use geminga_broker_catalog::{Persistence, Policies, TopicRecord, decode};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Pages};
use serde::de::DeserializeOwned;

/// Which bookies count towards a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    /// All that are in service, even if they are down or full for the moment.
    Registered,
    /// Only those that can take copies now.
    Writable,
}

/// An ensemble size that the bookies must be able to provide.
pub(super) struct Need {
    /// The `tenant/namespace` whose bookie groups apply.
    pub(super) namespace: Option<String>,
    ensemble: u32,
    /// The setting or data that has this size, for error messages.
    source: String,
}

impl Need {
    pub(super) fn of_default(namespace: Option<String>, quorum: QuorumSpec) -> Self {
        Self { namespace, ensemble: quorum.ensemble(), source: "the brokers' default quorum".to_owned() }
    }

    pub(super) fn of_policy(namespace: String, ensemble: u32) -> Self {
        Self { source: format!("a persistence policy in {namespace}"), namespace: Some(namespace), ensemble }
    }

    pub(super) fn of_stored_ledgers((namespace, ensemble): (Option<String>, u32)) -> Self {
        let source = format!("a stored ledger of {}", namespace.as_deref().unwrap_or("a cursor log"));
        Self { namespace, ensemble, source }
    }

    /// The number of bookies that could be in the ensemble.
    pub(super) fn count(&self, view: &View, availability: Availability) -> usize {
        let counts = |(id, known): &(&BookieId, &BookieEntry)| {
            let Some(record) = &known.record else { return false };
            let outside = |namespace: &String| view.settings.preference(namespace, id) == Preference::Outside;
            let writable = known.live.is_some() && record.room <= DiskSpace::NoNewLedgers;
            record.state == NodeState::ReadWrite
                && (writable || availability == Availability::Registered)
                && !self.namespace.as_ref().is_some_and(outside)
        };
        view.bookies.iter().filter(counts).count()
    }

    /// Describes the shortfall, if there is one.
    pub(super) fn unmet(&self, view: &View, availability: Availability) -> Option<String> {
        let Self { ensemble, source, .. } = self;
        let count = self.count(view, availability);
        let confined = self.namespace.as_ref().filter(|name| view.settings.affinities.contains_key(*name));
        let groups = confined.map(|name| format!(" in the bookie groups of {name}")).unwrap_or_default();
        let state = if availability == Availability::Writable { "writable" } else { "in service" };
        (count < *ensemble as usize)
            .then(|| format!("{source} needs {ensemble} bookies{groups}, but only {count} would be {state}"))
    }
}

/// The ensemble sizes of new ledgers: the default, and those of all persistence policies.
pub(super) async fn in_use(
    store: &dyn MetadataStore,
    keys: &Keys,
    view: &View,
    default: QuorumSpec,
) -> Result<Vec<Need>> {
    let mut needs = policies(store, &keys.all_namespaces_prefix(), |it: Policies| it.persistence).await?;
    for namespace in view.settings.affinities.keys() {
        if needs.iter().all(|need| need.namespace.as_ref() != Some(namespace)) {
            needs.push(Need::of_default(Some(namespace.clone()), default));
        }
    }
    let of_topic = |record: TopicRecord| record.policies.persistence;
    needs.extend(policies(store, &keys.all_topic_settings_prefix(), of_topic).await?);
    needs.insert(0, Need::of_default(None, default));
    Ok(needs)
}

/// The persistence policies in the records under `prefix`, whose keys continue with `tenant/namespace`.
async fn policies<T: DeserializeOwned>(
    store: &dyn MetadataStore,
    prefix: &str,
    policy: fn(T) -> Option<Persistence>,
) -> Result<Vec<Need>> {
    let mut pages = Pages::new(store, prefix);
    let mut needs = Vec::new();
    while let Some(page) = pages.next().await? {
        for stored in page {
            let record = decode(&stored.value).map_err(|_| BookieError::Unreadable(stored.key.clone()))?;
            let Some(quorum) = policy(record).as_ref().and_then(Persistence::quorum) else { continue };
            let namespace: Vec<&str> = stored.key[prefix.len()..].split('/').take(2).collect();
            needs.push(Need::of_policy(namespace.join("/"), quorum.ensemble()));
        }
    }
    Ok(needs)
}
