//! Classifies the errors of etcd calls by what the caller may do next.
//!
//! A status code alone does not tell whether a transaction was applied: a leader that steps down and a broken
//! connection both return `Unavailable`. Only requests that etcd rejects before applying them, and
//! connections that were never made, count as "not applied". etcd reuses status codes, so two cases are
//! recognised by their message, as etcd's own client does.

use super::super::{LeaseId, MetaError};
use etcd_client::Error;

/// This and the following constants are gRPC status codes. etcd-client exposes tonic's status but does not
/// re-export tonic.
const INVALID_ARGUMENT: i32 = 3;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const FAILED_PRECONDITION: i32 = 9;
pub(super) const OUT_OF_RANGE: i32 = 11;
const UNIMPLEMENTED: i32 = 12;
const UNAUTHENTICATED: i32 = 16;

/// etcd's error messages for an auth token that has expired or predates a change to users or roles. Some
/// calls of etcd 3.4 return etcd's internal wording, with status `Unknown`.
const STALE_TOKEN: [&str; 3] =
    ["invalid auth token", "revision of auth store is old", "revision in header is old"];

/// The message for the operator when etcd has reached its quota.
pub(super) const NO_SPACE: &str = "etcd has reached its storage quota (NOSPACE) and accepts no writes. Compact and \
    defragment it, then run `etcdctl alarm disarm`; see docs/operations/etcd.md";

/// Why a call failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The request never left this process.
    NotSent(String),
    /// etcd rejected the request without applying it, and would reject it again.
    Refused(String),
    /// etcd rejected the token without applying the request. A new login may help.
    StaleToken(String),
    /// The user lacks a permission. Nothing was applied.
    Denied(String),
    /// etcd has reached its quota. It also checks the quota after applying a write, so the write may have
    /// been applied.
    NoSpace,
    /// The lease does not exist.
    LeaseGone,
    /// The response is too large, or the requested revision is compacted.
    OutOfRange,
    /// etcd sent no response, or one that does not say whether the request was applied.
    Indeterminate(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NotSent(why) | Self::Refused(why) | Self::StaleToken(why) => why,
            Self::Denied(why) | Self::Indeterminate(why) => why,
            Self::NoSpace => NO_SPACE,
            Self::LeaseGone => "the etcd lease has expired or never existed",
            Self::OutOfRange => "etcd's response is too large",
        })
    }
}

impl Failure {
    /// Converts this failure to `MetaError::Unavailable`, for calls such as reads that change nothing in
    /// etcd.
    pub(super) fn of_read(self) -> MetaError {
        MetaError::Unavailable(self.to_string())
    }

    /// Converts the failure of a call about `lease` to a `MetaError`. A missing response becomes `Unknown`,
    /// because the lease may still be alive.
    pub(super) fn of_lease(self, lease: LeaseId) -> MetaError {
        match self {
            Failure::LeaseGone => MetaError::LeaseGone(lease),
            Failure::Indeterminate(why) => MetaError::Unknown(why),
            other => other.of_read(),
        }
    }

    /// Whether etcd was reached and rejected the user or the request.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::StaleToken(_) | Self::Denied(_))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::GRpcStatus(status) => status,
            // etcd-client returns this when etcd reports a time to live of 0, which means that the lease has
            // expired.
            Error::LeaseKeepAliveError(_) => return Self::LeaseGone,
            Error::InvalidArgs(why) => return Self::Refused(why),
            other => return Self::Indeterminate(other.to_string()),
        };
        let text = status.message().to_owned();
        match status.code() as i32 {
            NOT_FOUND => Self::LeaseGone,
            // Some versions refuse a maintenance call without a status code.
            _ if text == "auth: permission denied" => Self::Denied(text),
            OUT_OF_RANGE => Self::OutOfRange,
            PERMISSION_DENIED => Self::Denied(text),
            UNAUTHENTICATED => Self::StaleToken(text),
            _ if STALE_TOKEN.iter().any(|stale| text.ends_with(stale)) => Self::StaleToken(text),
            _ if text.ends_with("database space exceeded") => Self::NoSpace,
            INVALID_ARGUMENT | RESOURCE_EXHAUSTED | FAILED_PRECONDITION | UNIMPLEMENTED => {
                Self::Refused(text)
            }
            _ if never_connected(&status) => Self::NotSent(text),
            _ => Self::Indeterminate(text),
        }
    }
}

/// Whether the error says that no connection to etcd was made, so the request was not sent. Errors on an
/// established connection have other I/O error kinds.
fn never_connected(status: &(dyn std::error::Error + 'static)) -> bool {
    use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable};
    let mut source = status.source();
    while let Some(error) = source {
        if let Some(error) = error.downcast_ref::<std::io::Error>()
            && matches!(
                error.kind(),
                ConnectionRefused | HostUnreachable | NetworkUnreachable | AddrNotAvailable
            )
        {
            return true;
        }
        source = error.source();
    }
    false
}
