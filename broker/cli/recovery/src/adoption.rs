//! Makes the metadata name an object store that has an identity already.

use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Record, Txn, TxnOutcome};
use geminga_offload::StoreName;
use geminga_offload::identity::{IdentityObject, IdentityRecord};

/// A store that the metadata has no record of yet.
#[derive(Debug)]
pub(crate) struct Adoption {
    pub(crate) name: StoreName,
    pub(crate) place: String,
    /// The metadata's unconfirmed record under this name.
    pub(crate) stored: Option<Record>,
    pub(crate) identity: IdentityObject,
}

impl Adoption {
    /// Stores the bucket's identity in the metadata. Returns false if another process has stored a different one.
    pub(crate) async fn apply(self, meta: &dyn MetadataStore, keys: &Keys) -> Result<bool, MetaError> {
        let Self { name, place, stored, identity } = self;
        let key = name.identity_key(keys);
        let named = IdentityRecord { id: identity.id, confirmed: true, place, made_ms: identity.made_ms };
        let unchanged = match stored {
            None => Compare::Absent(key.clone()),
            Some(stored) => Compare::ValueIs(key.clone(), stored.value),
        };
        let txn = Txn { compares: vec![unchanged], ops: vec![Op::put(key.clone(), named.encode())] };
        if meta.txn(txn).await? != TxnOutcome::CompareFailed {
            return Ok(true);
        }
        let now = meta.get(&key).await?.and_then(|record| IdentityRecord::decode(&record.value).ok());
        Ok(now.is_some_and(|now| now.confirmed && now.id == identity.id))
    }
}
