//! The stored property that says whether a subscription is replicated.

use super::Subscription;
use std::collections::BTreeMap;

/// Users never see this property.
const PROPERTY: &str = "geminga.replicated";

type Properties = BTreeMap<String, String>;

/// Removes the overriding value from a subscription's stored properties.
pub(crate) fn take_replicated_flag(properties: &mut Properties) -> Option<bool> {
    properties.remove(PROPERTY)?.parse().ok()
}

/// Adds the overriding value to properties that are about to be stored.
pub(crate) fn with_replicated_flag(mut properties: Properties, sub: &Subscription) -> Properties {
    if sub.replicated != sub.created_replicated {
        properties.insert(PROPERTY.to_owned(), sub.replicated.to_string());
    }
    properties
}
