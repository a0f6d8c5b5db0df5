//! Ties each of a cluster's store names to one object store.
//!
//! The store's identity is a random id that is kept both in an object in the bucket and in the metadata.
//! Comparing the two detects a wrong bucket or prefix before anything is read, written or deleted. The URL
//! does not matter: content that was moved together with the identity object is the same store.
//!
//! Claiming a store takes three steps: record a pending id in metadata, write it to the bucket with a
//! create-only request, and confirm it in metadata. [`decide`] derives the next step from both sides, so an
//! interrupted claim is resumed:
//!
//! | Metadata \ bucket | no identity | same id | other id | unreadable |
//! |---|---|---|---|---|
//! | no record | record a pending id | – | refuse | refuse |
//! | pending, this location | write the id | confirm | refuse | refuse |
//! | pending, other location | record a new pending id | confirm | refuse | refuse |
//! | confirmed | refuse | use the store | refuse | refuse |
//!
//! Invariants:
//! - Ledger objects are read, written and deleted only in the confirmed store ([`guard`]).
//! - A confirmed id never changes, and an identity object is never overwritten.
//! - If several brokers claim at once, even with different URLs, exactly one store is confirmed.

pub mod guard;
mod stored;
#[cfg(test)]
mod tests;

use crate::blob::{BlobError, BlobStore};
pub use crate::identity_error::{IdentityDecodeError, StoreMismatch};
use crate::key;
use std::fmt;
pub use stored::{IdentityObject, IdentityRecord};

/// The permanent random id of a cluster's object store.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct StoreId(pub u128);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "store {self}")
    }
}

/// The result of reading the identity object, which says which cluster a bucket belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InBucket {
    /// The bucket has no identity object, so no cluster has marked it as its own.
    Nothing,
    /// The bucket has this valid identity object, which names the cluster that it belongs to.
    Is(IdentityObject),
    /// An identity object that cannot be decoded.
    Unreadable(IdentityDecodeError),
}

/// The next step in claiming a store, that is, in recording the same store id in the bucket and in metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// The bucket and the metadata hold the same confirmed store id, so the bucket may be used.
    Good,
    /// Generate a store id and record it in metadata as pending (not yet confirmed) for this location.
    Intend,
    /// Write this store id to the bucket, which has no identity object yet.
    Write(StoreId),
    /// The bucket holds the pending store id, so mark that id as confirmed in metadata.
    Confirm,
    /// The bucket must not be used, because it is not known to belong to this cluster.
    Refuse(StoreMismatch),
}

/// Returns the next step in tying the bucket at `here` to this cluster, given the store ids in metadata and
/// in the bucket.
#[must_use]
pub fn decide(cluster: &str, here: &str, recorded: Option<&IdentityRecord>, bucket: &InBucket) -> Step {
    let here_is = here.to_owned();
    let key = key::identity(cluster);
    let refuse = |refusal| Step::Refuse(refusal);
    match (recorded, bucket) {
        (_, InBucket::Unreadable(why)) => {
            refuse(StoreMismatch::Unreadable { here: here_is, key, why: why.clone() })
        }
        (Some(recorded), InBucket::Is(tag)) if tag.id == recorded.id => {
            if recorded.confirmed {
                Step::Good
            } else {
                Step::Confirm
            }
        }
        (Some(recorded), InBucket::Is(tag)) if recorded.confirmed => {
            let there = recorded.place.clone();
            refuse(StoreMismatch::Foreign { here: here_is, there, owner: tag.to_string() })
        }
        (_, InBucket::Is(tag)) => refuse(StoreMismatch::Taken { here: here_is, owner: tag.to_string() }),
        (Some(recorded), InBucket::Nothing) if recorded.confirmed => {
            refuse(StoreMismatch::Empty { here: here_is, there: recorded.place.clone(), key })
        }
        // Reuse an unconfirmed id only for the bucket it was made for: a delayed write may still put it
        // there.
        (Some(recorded), InBucket::Nothing) if recorded.place == here => Step::Write(recorded.id),
        (_, InBucket::Nothing) => Step::Intend,
    }
}

/// Reads the bucket's identity object, which says which cluster the bucket belongs to.
///
/// # Errors
/// The store is unreachable or refuses the request.
pub async fn read_identity(blobs: &dyn BlobStore, cluster: &str) -> Result<InBucket, BlobError> {
    let key = key::identity(cluster);
    match blobs.get_small(&key).await {
        Ok(bytes) => Ok(IdentityObject::decode(&bytes).map_or_else(InBucket::Unreadable, InBucket::Is)),
        Err(BlobError::NotFound(_)) => Ok(InBucket::Nothing),
        Err(error) => Err(error),
    }
}
