//! Entry points for the fuzz targets.

use crate::batch::header::{BatchHeader, HEADER_LEN};
use crate::batch::validate::{Rules, validate};
use crate::format::KafkaFormat;
use crate::request::Request;
use bytes::Bytes;
use geminga_broker_rules::format::EntryFormat as _;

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

/// Checks and converts record batches, as a produce request and a reader of another protocol do. The bytes get
/// a correct length and checksum first.
///
/// # Panics
/// If an accepted batch cannot be read.
pub fn batch(bytes: &[u8]) {
    let Ok(header) = BatchHeader::parse(bytes) else { return };
    if let Ok(batch) = validate(&header.seal(&bytes[HEADER_LEN..]), Rules::default(), 1 << 20) {
        let mut count = 0;
        assert_eq!(KafkaFormat.decode(&batch.payload, batch.messages, &mut |_| count += 1), Ok(()));
        assert_eq!(count, batch.messages);
    }
}
