//! The random secret that the brokers of a cluster share, stored as `cfg/link-secret` in the metadata store.

use aws_lc_rs::hmac;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Compare, MetaError, MetadataStore, Op, Txn};

/// The key with which brokers prove to each other that they can read the cluster's metadata.
#[derive(Clone)]
pub struct Secret(hmac::Key);

impl Secret {
    /// Reads the cluster's secret. The first broker creates it.
    ///
    /// # Errors
    /// The metadata store cannot be read or written.
    pub async fn load(store: &dyn MetadataStore, keys: &Keys) -> Result<Self, MetaError> {
        let key = keys.cfg("link-secret");
        loop {
            if let Some(record) = store.get(&key).await? {
                return Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &record.value)));
            }
            let ops = vec![Op::put(key.clone(), random().to_vec())];
            store.txn(Txn { compares: vec![Compare::Absent(key.clone())], ops }).await?;
        }
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        hmac::sign(&self.0, message).as_ref().to_vec()
    }

    /// Compares in constant time.
    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        hmac::verify(&self.0, message, signature).is_ok()
    }
}

/// Bytes from the operating system's secure generator.
pub(crate) fn random() -> [u8; 32] {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    bytes
}
