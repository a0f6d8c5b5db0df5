//! The stored format of tenant, namespace, policy and schema records: `{"v":1,"r":{...}}`. The version `v` is
//! checked before the record is parsed, and an unknown version is rejected.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u16 = 1;

#[derive(Serialize)]
struct Out<'a, T> {
    v: u16,
    r: &'a T,
}

#[derive(Deserialize)]
struct In<T> {
    r: T,
}

#[derive(Deserialize)]
struct Head {
    v: u16,
}

/// Why a stored record could not be read.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The record is not valid JSON of the expected shape.
    #[error("cannot decode metadata record: {0}")]
    Form(#[from] serde_json::Error),
    /// The record has an unknown version, probably from a newer release.
    #[error("metadata record has version {0}, but this release supports only {VERSION}; upgrade the broker")]
    Version(u16),
}

/// Encodes a record.
///
/// # Panics
/// If serialization fails. That cannot happen for this module's records, whose maps all have string keys.
#[must_use]
pub fn encode<T: Serialize>(record: &T) -> Bytes {
    serde_json::to_vec(&Out { v: VERSION, r: record }).expect("records have text keys only").into()
}

/// Decodes a record.
///
/// # Errors
/// The bytes are not a valid record, or the version is unknown.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let head: Head = serde_json::from_slice(bytes)?;
    if head.v != VERSION {
        return Err(DecodeError::Version(head.v));
    }
    let body: In<T> = serde_json::from_slice(bytes)?;
    Ok(body.r)
}
