//! Objects that are written and read with one request. Their reference holds their size and checksum.

use crate::blob::BlobStore;
use crate::format::FormatError;
use crate::verify::ObjectError;
use crate::writer::ObjectLayout;
use bytes::Bytes;
use geminga_common::checksum::crc32c;

/// The size and checksum for the reference to an object.
#[must_use]
pub fn shape_of(bytes: &[u8]) -> ObjectLayout {
    ObjectLayout { size: bytes.len() as u64, footer_offset: 0, footer_crc: crc32c(bytes) }
}

/// Uploads an object and reads it back, between two checks of the store's identity.
///
/// # Errors
/// A request failed, or the object differs.
pub async fn put(
    blobs: &dyn BlobStore,
    key: &str,
    bytes: Bytes,
    until_ms: u64,
) -> Result<ObjectLayout, ObjectError> {
    let shape = shape_of(&bytes);
    blobs.check_identity().await?;
    let sent = blobs.put(key, vec![bytes], until_ms).await;
    // Read it even if the request failed: only its response may have been lost.
    if let Err(error) = get(blobs, key, shape).await {
        sent?;
        return Err(error);
    }
    blobs.check_identity().await?;
    Ok(shape)
}

/// Reads an object and verifies its checksum.
///
/// # Errors
/// The object cannot be read, or is corrupt.
pub async fn get(blobs: &dyn BlobStore, key: &str, shape: ObjectLayout) -> Result<Bytes, ObjectError> {
    let bytes = blobs.range(key, 0..shape.size).await?;
    if crc32c(&bytes) != shape.footer_crc {
        return Err(ObjectError::Format { key: key.to_owned(), error: FormatError::Checksum("the object") });
    }
    Ok(bytes)
}
