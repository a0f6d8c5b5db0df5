//! Encodings of the store identity: the fixed-size object in the bucket (see
//! `docs/internals/object-format.md`) and the protobuf record in metadata.

use super::StoreId;
use crate::identity_error::IdentityDecodeError;
use bytes::Bytes;
use geminga_common::checksum::crc32c;
use prost::Message;
use std::fmt;

/// Size of the identity object.
const LEN: usize = 192;
const MAGIC: &[u8; 8] = b"GMSTORE1";
const VERSION: u16 = 1;
/// Longer cluster names are truncated to this many bytes.
const NAME_MAX: usize = 128;
const NAME_AT: usize = 36;
const CHECKSUM_AT: usize = LEN - 4;
/// Format version of the metadata record that holds the store id.
const RECORD_VERSION: u32 = 1;

/// The object in the bucket that says which cluster the store belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdentityObject {
    /// The random id of this object store. The owning cluster's metadata holds the same id.
    pub id: StoreId,
    /// Name of the cluster that claimed the store. Only used in messages.
    pub cluster: String,
    /// When the store was claimed, in ms since 1970.
    pub made_ms: u64,
}

impl fmt::Display for IdentityObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The name comes from the bucket and is untrusted.
        let shown: String = self.cluster.chars().filter(|c| !c.is_control()).collect();
        write!(f, "cluster {shown}, store {}", self.id)
    }
}

impl IdentityObject {
    /// Encodes the identity object.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let name = &self.cluster[..self.cluster.floor_char_boundary(NAME_MAX)];
        let mut bytes = vec![0; LEN];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..10].copy_from_slice(&VERSION.to_le_bytes());
        bytes[10..12].copy_from_slice(&(name.len() as u16).to_le_bytes());
        bytes[12..28].copy_from_slice(&self.id.0.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.made_ms.to_le_bytes());
        bytes[NAME_AT..NAME_AT + name.len()].copy_from_slice(name.as_bytes());
        let checksum = crc32c(&bytes[..CHECKSUM_AT]);
        bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        bytes.into()
    }

    /// Decodes the identity object.
    ///
    /// # Errors
    /// See [`IdentityDecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, IdentityDecodeError> {
        let bytes: &[u8; LEN] = bytes.try_into().map_err(|_| IdentityDecodeError::Damaged)?;
        let number = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        if bytes[..8] != *MAGIC {
            return Err(IdentityDecodeError::Damaged);
        }
        // A newer version may keep its checksum elsewhere.
        if number(8) != VERSION {
            return Err(IdentityDecodeError::Version(number(8)));
        }
        if bytes[CHECKSUM_AT..] != crc32c(&bytes[..CHECKSUM_AT]).to_le_bytes() {
            return Err(IdentityDecodeError::Damaged);
        }
        let name = bytes[NAME_AT..].get(..usize::from(number(10)).min(NAME_MAX)).unwrap_or_default();
        let mut id = [0; 16];
        let mut made = [0; 8];
        id.copy_from_slice(&bytes[12..28]);
        made.copy_from_slice(&bytes[28..36]);
        Ok(Self {
            id: StoreId(u128::from_le_bytes(id)),
            cluster: String::from_utf8_lossy(name).into_owned(),
            made_ms: u64::from_le_bytes(made),
        })
    }
}

/// The metadata record that says which object store belongs to this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdentityRecord {
    /// The random id of the cluster's object store. The identity object in the bucket holds the same id.
    pub id: StoreId,
    /// Whether the bucket holds the id. Nothing else is written to the bucket until then.
    pub confirmed: bool,
    /// The store's last known location, without secrets. For a pending id, the location being claimed.
    pub place: String,
    /// When the id was generated, in ms since 1970.
    pub made_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredIdentity {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(fixed64, tag = "2")]
    id_high: u64,
    #[prost(fixed64, tag = "3")]
    id_low: u64,
    #[prost(bool, tag = "4")]
    confirmed: bool,
    #[prost(string, tag = "5")]
    place: String,
    #[prost(uint64, tag = "6")]
    made_ms: u64,
}

impl IdentityRecord {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        StoredIdentity {
            version: RECORD_VERSION,
            id_high: (self.id.0 >> 64) as u64,
            id_low: self.id.0 as u64,
            confirmed: self.confirmed,
            place: self.place.clone(),
            made_ms: self.made_ms,
        }
        .encode_to_vec()
        .into()
    }

    /// Decodes the record.
    ///
    /// # Errors
    /// The record is corrupt or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Self, IdentityDecodeError> {
        let stored = StoredIdentity::decode(bytes).map_err(|_| IdentityDecodeError::Damaged)?;
        match stored.version {
            RECORD_VERSION => Ok(Self {
                id: StoreId(u128::from(stored.id_high) << 64 | u128::from(stored.id_low)),
                confirmed: stored.confirmed,
                place: stored.place,
                made_ms: stored.made_ms,
            }),
            0 => Err(IdentityDecodeError::Damaged),
            newer => Err(IdentityDecodeError::Version(newer.min(u32::from(u16::MAX)) as u16)),
        }
    }
}
