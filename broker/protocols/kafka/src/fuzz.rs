//! Entry points for the fuzz targets.

use crate::wire::Request;
use bytes::Bytes;

/// Parses a frame, without its size, as a connection does.
///
/// # Panics
/// If the length check and the codec disagree about where the request ends.
pub fn request(frame: &[u8]) {
    if let Ok(Request { api, version, mut body, .. }) = Request::parse(Bytes::copy_from_slice(frame))
        && (api.decodes)(&mut body, version)
    {
        assert!(body.is_empty(), "the layout of {:?} v{version} differs from the codec", api.key);
    }
}

/// Checks and converts record batches, as a produce request and a reader of another protocol do.
pub fn batch(bytes: &[u8]) {
    crate::batch::fuzz(bytes);
}
