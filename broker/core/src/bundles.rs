//! Maps topics to bundles, and bundles to their owners.

use crate::error::TopicError;
use crate::namespace::Namespaces;
use crate::namespace::ownership::{BundleOwner, Grant, Ownership, OwnershipError};
use geminga_common::error::Code;
use geminga_common::names::{self, Bundle, TopicName};

#[derive(Clone)]
pub(crate) struct Bundles {
    pub(crate) namespaces: Namespaces,
    pub(crate) ownership: Ownership,
}

impl Bundles {
    pub(crate) fn bundle_of(&self, name: &TopicName) -> Result<Bundle, TopicError> {
        let policies = self.namespaces.policies(name.namespace());
        let policies = policies.ok_or_else(|| TopicError::NamespaceNotFound(name.clone()))?;
        let bundles = policies.bundles.bounds().and_then(|bounds| names::Bundles::from_bounds(bounds).ok());
        let corrupt = || format!("the bundle boundaries of {} are corrupt", name.namespace());
        Ok(bundles.ok_or_else(|| TopicError::Metadata(Code::RECORD_UNREADABLE, corrupt()))?.bundle_of(name))
    }

    /// Finds the owner of a topic's bundle. This broker acquires a bundle that has none.
    pub(crate) async fn owner(&self, name: &TopicName) -> Result<BundleOwner, TopicError> {
        self.ownership.resolve(&self.bundle_of(name)?).await.map_err(|error| match error {
            OwnershipError::NoSession => TopicError::NotReady,
            OwnershipError::Metadata(reason) => TopicError::Metadata(Code::METADATA_UNAVAILABLE, reason),
        })
    }

    /// Returns this broker's ownership of the topic's bundle, and acquires the bundle if it has no owner.
    /// Fails if another broker is the owner.
    pub(crate) async fn grant(&self, name: &TopicName) -> Result<Grant, TopicError> {
        match self.owner(name).await? {
            BundleOwner::Local(grant) => Ok(grant),
            BundleOwner::Remote(member) => Err(TopicError::NotOwner(Box::new(member))),
        }
    }
}
