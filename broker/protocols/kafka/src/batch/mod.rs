//! Kafka's record batches, format version 2.
//!
//! | Module | Contents |
//! |---|---|
//! | `header` | the fixed header and its checksum |
//! | `records` | the records after it |
//! | `compression` | the codecs, with bounded output |
//! | `validate` | the checks of a batch that a producer has sent |

pub(crate) mod compression;
pub(crate) mod header;
pub(crate) mod records;
#[cfg(test)]
mod tests;
pub(crate) mod validate;

/// Why a batch is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum BatchError {
    #[error("the batch's checksum does not match")]
    Checksum,
    #[error("the batch exceeds {0} bytes when decompressed")]
    TooLarge(usize),
    #[error("the batch has an unknown compression type")]
    UnknownCodec,
    #[error("the time {0} of a record is outside the limits of the topic")]
    Timestamp(u64),
    #[error("invalid batch: {0}")]
    Invalid(&'static str),
}
