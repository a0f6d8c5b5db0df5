//! The reason codes of MQTT 5, and the mapping of errors onto them.

use crate::log::LogError;
use geminga_broker_auth::AuthError;
use geminga_broker_rules::TopicError;

/// The outcome of a request, or why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Success = 0,
    GrantedQos1 = 1,
    GrantedQos2 = 2,
    NoSubscriptionExisted = 0x11,
    /// The peer has closed the connection, so this code is never sent.
    Closed = 0x80,
    Malformed = 0x81,
    ProtocolError = 0x82,
    /// "Implementation specific error".
    Refused = 0x83,
    UnsupportedVersion = 0x84,
    InvalidClientId = 0x85,
    BadCredentials = 0x86,
    NotAuthorized = 0x87,
    Unavailable = 0x88,
    Busy = 0x89,
    ShuttingDown = 0x8B,
    BadAuthenticationMethod = 0x8C,
    KeepAliveTimeout = 0x8D,
    TakenOver = 0x8E,
    InvalidFilter = 0x8F,
    InvalidTopicName = 0x90,
    PacketIdNotFound = 0x92,
    ReceiveMaximumExceeded = 0x93,
    InvalidTopicAlias = 0x94,
    PacketTooLarge = 0x95,
    QuotaExceeded = 0x97,
    AdministrativeAction = 0x98,
    InvalidPayloadFormat = 0x99,
}

impl Reason {
    /// Fails with this reason unless the condition holds.
    pub(crate) fn unless(self, condition: bool) -> Result<(), Self> {
        if condition { Ok(()) } else { Err(self) }
    }

    pub(crate) fn granted(qos: u32) -> Self {
        match qos {
            0 => Self::Success,
            1 => Self::GrantedQos1,
            _ => Self::GrantedQos2,
        }
    }

    /// The CONNACK return code of MQTT 3. That version forbids an answer to a packet that breaks its syntax.
    pub(crate) fn return_code(self) -> Option<u8> {
        match self {
            Self::Closed | Self::Malformed | Self::ProtocolError => None,
            Self::UnsupportedVersion => Some(1),
            Self::InvalidClientId => Some(2),
            Self::BadCredentials => Some(4),
            // "Not authorized" tells the client that the same packet will be refused again.
            Self::NotAuthorized | Self::InvalidTopicName | Self::PacketTooLarge => Some(5),
            _ => Some(3),
        }
    }

    /// Whether PUBACK and PUBREC can carry this error.
    pub(crate) fn refuses_one_message(self) -> bool {
        matches!(
            self,
            Self::Refused
                | Self::NotAuthorized
                | Self::QuotaExceeded
                | Self::InvalidPayloadFormat
                | Self::InvalidTopicName
        )
    }

    /// Its name in a disconnect event, as in EMQX.
    pub(crate) fn in_event(self) -> &'static str {
        match self {
            Self::Success => "normal",
            Self::Closed => "tcp_closed",
            Self::TakenOver => "takenover",
            Self::AdministrativeAction => "kicked",
            Self::KeepAliveTimeout => "keepalive_timeout",
            Self::NotAuthorized => "not_authorized",
            Self::ShuttingDown => "server_shutting_down",
            _ if self.is_invalid_packet() => "protocol_error",
            _ => "internal_error",
        }
    }

    pub(crate) fn is_invalid_packet(self) -> bool {
        use Reason::{InvalidTopicAlias, InvalidTopicName, Malformed, PacketTooLarge, ProtocolError};
        matches!(self, Malformed | ProtocolError | InvalidTopicName | InvalidTopicAlias | PacketTooLarge)
    }
}

impl From<LogError> for Reason {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Deleted | LogError::Unavailable => Self::Unavailable,
            LogError::TooLarge => Self::PacketTooLarge,
            LogError::QuotaExceeded(_) => Self::QuotaExceeded,
            LogError::Refused(_) => Self::Refused,
        }
    }
}

impl From<TopicError> for Reason {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::Forbidden(_) | TopicError::NamespaceNotFound(_) => Self::NotAuthorized,
            TopicError::QuotaExceeded(_) | TopicError::TenantLimit(_) | TopicError::Limit(_) => {
                Self::QuotaExceeded
            }
            _ => Self::Unavailable,
        }
    }
}

impl From<AuthError> for Reason {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Refused(_) => Self::BadCredentials,
            AuthError::Unavailable(_) => Self::Unavailable,
        }
    }
}

impl From<std::io::Error> for Reason {
    fn from(_: std::io::Error) -> Self {
        Self::Closed
    }
}
