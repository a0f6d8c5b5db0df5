//! Error codes (`GM-nnnn`). Codes appear in logs, responses and the manual, so a number never changes its
//! meaning and is never reused.
//!
//! The catalogue records a Pulsar `ServerError`, an HTTP status and a gRPC status for each code. Only the
//! bookie's gRPC service reads its status from here. The Pulsar and REST front ends map their own error
//! types, in `broker/protocols/pulsar/src/wire_error.rs` and in `broker/admin`.
//!
//! The first digit is the group: 1 names and requests, 2 topics and clients, 3 limits, 4 storage, 5 metadata
//! and cluster, 6 start-up and configuration, 7 access, 9 internal errors.

use std::fmt;

mod catalogue;

pub use catalogue::CATALOGUE;

/// An error code, printed as `GM-nnnn`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(u16);

/// A code's entry in the catalogue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CatalogueEntry {
    /// The `GM-nnnn` code that this entry describes.
    pub code: Code,
    /// The name of the Rust constant for the code.
    pub name: &'static str,
    /// A short summary of the error.
    pub text: &'static str,
    /// What the user should do, in Markdown.
    pub advice: &'static str,
    /// The closest Pulsar `ServerError`, 0 to 25.
    pub server_error: i32,
    /// The closest HTTP status, 400 to 599.
    pub http_status: u16,
    /// gRPC status number, 1 to 16.
    pub grpc_status: i32,
    /// Whether the same request may succeed if it is retried.
    pub retryable: bool,
}

/// An error that has a code.
pub trait Coded: std::error::Error {
    /// The `GM-nnnn` code of this error.
    fn code(&self) -> Code;

    /// Whether the same request may succeed if it is retried.
    fn is_retryable(&self) -> bool {
        self.code().catalogue_entry().retryable
    }
}

/// An error's message, followed by those of its causes. That of an HTTP client alone only names the URL.
pub fn with_causes(error: impl std::error::Error) -> String {
    let first: &dyn std::error::Error = &error;
    let chain = std::iter::successors(Some(first), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl Code {
    /// The code's number: the `nnnn` of `GM-nnnn`.
    #[must_use]
    pub fn number(self) -> u16 {
        self.0
    }

    /// The error code with this number, or `None` if the catalogue has no such code.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        CATALOGUE.binary_search_by_key(&number, |m| m.code.0).ok().map(|at| CATALOGUE[at].code)
    }

    /// Returns the code's catalogue entry.
    #[must_use]
    pub fn catalogue_entry(self) -> &'static CatalogueEntry {
        let at = CATALOGUE.binary_search_by_key(&self, |m| m.code);
        &CATALOGUE[at.expect("every code is in the sorted catalogue")]
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GM-{:04}", self.0)
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} {}", self.catalogue_entry().name)
    }
}

impl Coded for crate::names::NameError {
    fn code(&self) -> Code {
        use crate::names::NameError as E;
        match self {
            E::TopicShape(_)
            | E::UnknownDomain(_)
            | E::V1Name(_)
            | E::EmptyTopic
            | E::TrailingSlash(_)
            | E::SlashInTopic(_)
            | E::Nul(..)
            | E::TopicTooLong(_) => Code::INVALID_TOPIC_NAME,
            E::EmptyTenant
            | E::EmptyNamespace
            | E::ForbiddenCharacter(..)
            | E::PathStep(_)
            | E::EntityTooLong(_)
            | E::NamespaceShape(_)
            | E::EmptySubscription
            | E::SubscriptionTooLong(_) => Code::INVALID_NAME,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_ascending_and_unique() {
        assert!(CATALOGUE.windows(2).all(|pair| pair[0].code < pair[1].code));
    }

    #[test]
    fn every_mapping_is_in_range() {
        for m in CATALOGUE {
            assert!((1000..=9999).contains(&m.code.number()), "{m:?}");
            assert!((0..=25).contains(&m.server_error), "{m:?}");
            assert!((400..=599).contains(&m.http_status), "{m:?}");
            assert!((1..=16).contains(&m.grpc_status), "{m:?}");
            assert!(!m.text.is_empty() && !m.text.ends_with('.'), "{m:?}");
            assert_eq!(Code::of_number(m.code.number()), Some(m.code));
            assert_eq!(m.code.catalogue_entry(), m);
            // A retryable error must not map to an HTTP status that clients never retry.
            assert!(!(m.retryable && matches!(m.http_status, 401 | 403 | 405 | 412)), "{m:?}");
            assert!(m.advice.ends_with('.'), "{m:?}");
        }
        assert_eq!(Code::of_number(1), None);
    }

    #[test]
    fn every_pulsar_error_has_a_code() {
        for error in 0..=25 {
            assert!(CATALOGUE.iter().any(|m| m.server_error == error), "no code for ServerError {error}");
        }
    }

    #[test]
    fn codes_print_with_their_prefix() {
        assert_eq!(Code::TOPIC_NOT_FOUND.to_string(), "GM-2001");
        assert_eq!(format!("{:?}", Code::TOPIC_NOT_FOUND), "GM-2001 TOPIC_NOT_FOUND");
    }
}
