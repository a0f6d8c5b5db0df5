//! Why a protobuf message could not be decoded.

/// Why decoding failed. [`DecodeError::code`] is stable for logs and metrics.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end inside a field.
    #[error("protobuf message is truncated in the middle of a field")]
    Truncated,
    /// A varint is longer than 64 bits.
    #[error("protobuf varint is longer than 64 bits")]
    BadVarint,
    /// A protobuf field's key (its tag) has field number 0, has an undefined wire type, or is too large.
    #[error("protobuf field has an invalid field number or wire type")]
    BadKey,
    /// A protobuf group (a deprecated form of nesting) has unmatched start and end tags, or is nested too
    /// deeply.
    #[error("protobuf group is unbalanced or nested too deeply")]
    BadGroup,
    /// A known field has the wrong wire type.
    #[error("protobuf field {0} has the wrong wire type")]
    WrongWireType(u32),
    /// A text field is not UTF-8.
    #[error("protobuf field {0} is not UTF-8")]
    NotUtf8(u32),
    /// A required field is absent.
    #[error("required field {0} is missing")]
    Missing(&'static str),
    /// A size field is negative or exceeds the remaining bytes.
    #[error("{0} is negative or exceeds the remaining bytes")]
    BadSize(&'static str),
    /// The command's type does not match the decoder that was called.
    #[error("Pulsar command has type {found}, expected {expected}")]
    WrongCommand {
        /// The Pulsar command type that the called decoder handles.
        expected: i32,
        /// The Pulsar command type found in the input.
        found: i32,
    },
    /// The decoder that prost generated rejected the input.
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
}

impl DecodeError {
    /// A short stable name of the error.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::BadVarint => "bad-varint",
            Self::BadKey => "bad-key",
            Self::BadGroup => "bad-group",
            Self::WrongWireType(_) => "wrong-wire-type",
            Self::NotUtf8(_) => "not-utf8",
            Self::Missing(_) => "missing-field",
            Self::BadSize(_) => "bad-size",
            Self::WrongCommand { .. } => "wrong-command",
            Self::Protobuf(_) => "bad-protobuf",
        }
    }
}
