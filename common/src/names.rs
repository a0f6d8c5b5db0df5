//! Validated names of tenants, namespaces, topics and subscriptions.
//!
//! Every name follows Pulsar 4.2's rules, prints as clients write it, and parses back to an equal name. A
//! name is a single `Arc` that holds its full text, so cloning, logging and map lookups do not allocate.
//!
//! Pulsar does not limit the length of topic and subscription names. Geminga does, because names appear in
//! every record and path: see [`LOCAL_BYTES_MAX`] and [`SUBSCRIPTION_BYTES_MAX`].

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

mod bundle;
#[cfg(test)]
mod tests;

pub use bundle::{Bundle, BundleError, BundleRange, Bundles, topic_hash};

/// Maximum length of a topic's local name in bytes, excluding a partition suffix.
pub const LOCAL_BYTES_MAX: usize = 2048;
/// Maximum length of a subscription name in bytes.
pub const SUBSCRIPTION_BYTES_MAX: usize = 1024;
/// Maximum length of a tenant name or a namespace's local name in bytes.
pub const ENTITY_BYTES_MAX: usize = 255;

const PARTITION_SUFFIX: &str = "-partition-";

/// Why a name is invalid. The messages are shown to users.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NameError {
    /// No tenant was given.
    #[error("the tenant name is empty")]
    EmptyTenant,
    /// No namespace was given.
    #[error("the namespace name is empty")]
    EmptyNamespace,
    /// A tenant or namespace name contains a character that Pulsar does not allow.
    #[error(
        "'{0}' contains the character {1:?}; tenant and namespace names may contain letters, digits \
         and _ - = : . only"
    )]
    ForbiddenCharacter(String, char),
    /// A tenant or namespace name is too long.
    #[error("a tenant or namespace name of {0} bytes is longer than the {ENTITY_BYTES_MAX} bytes allowed")]
    EntityTooLong(usize),
    /// A namespace name does not have the form `tenant/namespace`.
    #[error("'{0}' is not a namespace name; it should look like tenant/namespace")]
    NamespaceShape(String),
    /// A topic name is neither `[domain://]tenant/namespace/topic` nor a bare name such as `orders`.
    #[error("'{0}' is not a topic name; it should look like [persistent://]tenant/namespace/topic or topic")]
    TopicShape(String),
    /// The domain is neither `persistent` nor `non-persistent`.
    #[error("unknown topic domain '{0}'; expected persistent or non-persistent")]
    UnknownDomain(String),
    /// A topic name has the form `tenant/cluster/namespace/topic`, which Pulsar dropped in 4.2. A `/` inside
    /// the topic's own name looks the same.
    #[error(
        "'{0}' has more than three parts; names of the form tenant/cluster/namespace/topic are no longer supported"
    )]
    V1Name(String),
    /// No topic was given.
    #[error("the topic name is empty")]
    EmptyTopic,
    /// A tenant or namespace name is `.` or `..`.
    #[error("'{0}' is a relative path segment and cannot be used as a name")]
    PathStep(String),
    /// A topic name contains NUL, which cannot appear in a URL. Other control characters are allowed, as in
    /// Pulsar.
    #[error("the topic name {0:?} contains a NUL character")]
    Nul(String),
    /// The topic name ends with a slash.
    #[error("the topic name '{0}' ends with '/'")]
    TrailingSlash(String),
    /// A topic name contains a slash.
    #[error("the topic name '{0}' contains a '/'")]
    SlashInTopic(String),
    /// The topic's local name is too long.
    #[error("a topic name of {0} bytes is longer than the {LOCAL_BYTES_MAX} bytes allowed")]
    TopicTooLong(usize),
    /// No subscription was given.
    #[error("the subscription name is empty")]
    EmptySubscription,
    /// The subscription name is too long.
    #[error("a subscription name of {0} bytes is longer than the {SUBSCRIPTION_BYTES_MAX} bytes allowed")]
    SubscriptionTooLong(usize),
}

/// Deserialises a cluster name, for `#[serde(deserialize_with)]`. It follows the rules for tenant names
/// because it is a segment of metadata keys and object keys.
///
/// # Errors
/// If the name is invalid. The message lists the allowed characters.
pub fn deserialize_cluster<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = <String as serde::Deserialize>::deserialize(from)?;
    let allowed = format!("1 to {ENTITY_BYTES_MAX} letters, digits or _ - = : .");
    match check_entity(&text, NameError::EmptyNamespace) {
        Ok(()) => Ok(text),
        Err(_) => {
            Err(serde::de::Error::custom(format!("'{text}' is not a valid cluster name: use {allowed}")))
        }
    }
}

/// Checks a tenant, namespace or cluster name against Pulsar's rule, `[-=:.\w]+`. Returns the error `empty`
/// for an empty name.
fn check_entity(text: &str, empty: NameError) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(empty);
    }
    if text.len() > ENTITY_BYTES_MAX {
        return Err(NameError::EntityTooLong(text.len()));
    }
    // Reject `.` and `..`: clients and proxies resolve them as relative path segments in a REST URL.
    if matches!(text, "." | "..") {
        return Err(NameError::PathStep(text.to_owned()));
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '=' | ':' | '.');
    match text.chars().find(|&c| !allowed(c)) {
        Some(c) => Err(NameError::ForbiddenCharacter(text.to_owned(), c)),
        None => Ok(()),
    }
}

macro_rules! text_impls {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self.as_str(), f)
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                Arc::ptr_eq(&self.0, &other.0) || self.as_str() == other.as_str()
            }
        }

        impl Eq for $name {}

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                self.as_str().cmp(other.as_str())
            }
        }

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                self.as_str().hash(state);
            }
        }

        /// Allows maps keyed by the name to be searched with a `&str`.
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                self.as_str()
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::parse(text)
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                Self::parse(&text).map_err(serde::de::Error::custom)
            }
        }
    };
}

/// A tenant's name.
#[derive(Clone)]
pub struct TenantName(Arc<str>);

text_impls!(TenantName);

impl TenantName {
    /// Parses a tenant name.
    ///
    /// # Errors
    /// If the name is empty, too long, `.` or `..`, or has a character that Pulsar does not allow.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        check_entity(text, NameError::EmptyTenant)?;
        Ok(Self(text.into()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

struct NamespaceInner {
    tenant: TenantName,
    full: String,
}

/// A namespace's name, `tenant/local`.
#[derive(Clone)]
pub struct NamespaceName(Arc<NamespaceInner>);

text_impls!(NamespaceName);

impl NamespaceName {
    /// Parses `tenant/local`.
    ///
    /// # Errors
    /// If the format is wrong or a part is invalid.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        match text.split_once('/') {
            Some((tenant, local)) if !local.contains('/') => Self::new(TenantName::parse(tenant)?, local),
            _ => Err(NameError::NamespaceShape(text.to_owned())),
        }
    }

    /// Splits the user name of a login: `tenant/namespace/user`, `tenant/namespace` without a user, or only a user.
    ///
    /// # Errors
    /// If the namespace is invalid.
    pub fn split_login(name: &str) -> Result<(Option<Self>, Option<&str>), NameError> {
        Ok(match name.match_indices('/').nth(1) {
            Some((at, _)) => (Some(Self::parse(&name[..at])?), Some(&name[at + 1..])),
            None if name.contains('/') => (Some(Self::parse(name)?), None),
            None => (None, Some(name)),
        })
    }

    /// Creates the namespace name `tenant/local`.
    ///
    /// # Errors
    /// If `local` is empty, too long, `.` or `..`, or has a character that Pulsar does not allow.
    pub fn new(tenant: TenantName, local: &str) -> Result<Self, NameError> {
        check_entity(local, NameError::EmptyNamespace)?;
        let full = format!("{tenant}/{local}");
        Ok(Self(Arc::new(NamespaceInner { tenant, full })))
    }

    /// The namespace `public/default`, which a topic name without a namespace refers to.
    #[must_use]
    pub fn public_default() -> Self {
        Self::parse("public/default").expect("the literal is a namespace name")
    }

    /// The tenant that the namespace belongs to.
    #[must_use]
    pub fn tenant(&self) -> &TenantName {
        &self.0.tenant
    }

    /// The namespace's name without the tenant: `default` for `public/default`.
    #[must_use]
    pub fn local(&self) -> &str {
        &self.0.full[self.0.tenant.as_str().len() + 1..]
    }

    /// The full name as text: `tenant/namespace`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.full
    }
}

/// Whether a topic's messages are stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Domain {
    /// Messages are stored on bookies before they are acknowledged.
    Persistent,
    /// Messages are delivered to the connected consumers without being stored.
    NonPersistent,
}

impl Domain {
    /// Parses `persistent` or `non-persistent`.
    ///
    /// # Errors
    /// On anything else.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        match text {
            "persistent" => Ok(Domain::Persistent),
            "non-persistent" => Ok(Domain::NonPersistent),
            other => Err(NameError::UnknownDomain(other.to_owned())),
        }
    }

    /// The domain as it appears in topic names.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Domain::Persistent => "persistent",
            Domain::NonPersistent => "non-persistent",
        }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

struct TopicInner {
    domain: Domain,
    namespace: NamespaceName,
    full: String,
    local_at: usize,
    partition: Option<u32>,
}

/// A topic's name, `domain://tenant/namespace/local`; a partition of a partitioned topic is a topic of its
/// own.
#[derive(Clone)]
pub struct TopicName(Arc<TopicInner>);

text_impls!(TopicName);

impl TopicName {
    /// Parses `[domain://]tenant/namespace/local`, or a bare `local`, which means
    /// `persistent://public/default/local`.
    ///
    /// # Errors
    /// If the format is wrong, a part is invalid, or the local name is too long.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (domain, path) = match text.split_once("://") {
            Some((domain, path)) => (Domain::parse(domain)?, path),
            None if text.is_empty() => return Err(NameError::EmptyTopic),
            None if !text.contains('/') => {
                return Self::new(Domain::Persistent, NamespaceName::public_default(), text);
            }
            None => (Domain::Persistent, text),
        };
        let mut parts = path.splitn(4, '/');
        let (Some(tenant), Some(namespace), Some(local)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(NameError::TopicShape(text.to_owned()));
        };
        match parts.next() {
            Some("") => return Err(NameError::TrailingSlash(text.to_owned())),
            Some(_) => return Err(NameError::V1Name(text.to_owned())),
            None => {}
        }
        Self::new(domain, NamespaceName::new(TenantName::parse(tenant)?, namespace)?, local)
    }

    /// Creates the topic name `domain://tenant/namespace/local`. `local` is not percent-encoded.
    ///
    /// # Errors
    /// If `local` is empty, too long, or contains `/` or NUL.
    pub fn new(domain: Domain, namespace: NamespaceName, local: &str) -> Result<Self, NameError> {
        if local.is_empty() {
            return Err(NameError::EmptyTopic);
        }
        if local.ends_with('/') {
            return Err(NameError::TrailingSlash(local.to_owned()));
        }
        if local.contains('/') {
            return Err(NameError::SlashInTopic(local.to_owned()));
        }
        if local.contains('\0') {
            return Err(NameError::Nul(local.to_owned()));
        }
        let split = split_partition(local);
        let base_bytes = split.map_or(local.len(), |(base, _)| base.len());
        if base_bytes > LOCAL_BYTES_MAX {
            return Err(NameError::TopicTooLong(base_bytes));
        }
        let full = format!("{domain}://{namespace}/{local}");
        let local_at = full.len() - local.len();
        let partition = split.map(|(_, n)| n);
        Ok(Self(Arc::new(TopicInner { domain, namespace, full, local_at, partition })))
    }

    /// The topic's domain: persistent or non-persistent.
    #[must_use]
    pub fn domain(&self) -> Domain {
        self.0.domain
    }

    /// Whether the topic is in the `persistent` domain, so that its messages are stored.
    #[must_use]
    pub fn is_persistent(&self) -> bool {
        self.0.domain == Domain::Persistent
    }

    /// The namespace that the topic belongs to.
    #[must_use]
    pub fn namespace(&self) -> &NamespaceName {
        &self.0.namespace
    }

    /// The tenant that the topic belongs to.
    #[must_use]
    pub fn tenant(&self) -> &TenantName {
        self.0.namespace.tenant()
    }

    /// The topic's name without domain, tenant and namespace, such as `orders-partition-0`. It is not
    /// percent-encoded.
    #[must_use]
    pub fn local(&self) -> &str {
        &self.0.full[self.0.local_at..]
    }

    /// The full name as text: `domain://tenant/namespace/topic`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.full
    }

    /// The last segment of the topic's name, percent-encoded for REST paths and metadata keys: letters,
    /// digits and `- _ .` stay, and every other byte becomes `%XX`.
    #[must_use]
    pub fn local_encoded(&self) -> String {
        percent_encode(self.local())
    }

    /// The index N of a name that ends with `-partition-N`. As in Pulsar, a number with leading zeros or
    /// above 2^31 - 1 is not an index, and the name is then an ordinary topic name.
    #[must_use]
    pub fn partition_index(&self) -> Option<u32> {
        self.0.partition
    }

    /// The name of partition `index`. If this name is itself a partition, its suffix is replaced.
    ///
    /// # Panics
    /// When `index` is above 2^31 − 1, which no partition count reaches.
    #[must_use]
    pub fn partition(&self, index: u32) -> Self {
        assert!(i32::try_from(index).is_ok(), "a partition index must fit in 31 bits");
        let local = format!("{}{PARTITION_SUFFIX}{index}", self.base_local());
        Self::new(self.domain(), self.namespace().clone(), &local).expect("a suffix keeps a valid name valid")
    }

    /// The name without its partition suffix, if it has one.
    #[must_use]
    pub fn base(&self) -> Self {
        if self.partition_index().is_none() {
            return self.clone();
        }
        Self::new(self.domain(), self.namespace().clone(), self.base_local())
            .expect("a valid name without its suffix is valid")
    }

    /// The last segment of the topic's name without a partition suffix: `orders` for `orders-partition-0`.
    #[must_use]
    pub fn base_local(&self) -> &str {
        split_partition(self.local()).map_or(self.local(), |(base, _)| base)
    }
}

/// Splits `orders-partition-7` into `orders` and 7. Returns `None` if the name has no valid partition suffix.
fn split_partition(local: &str) -> Option<(&str, u32)> {
    let (base, digits) = local.rsplit_once(PARTITION_SUFFIX)?;
    let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    let canonical = plain && (digits == "0" || !digits.starts_with('0'));
    if base.is_empty() || !canonical {
        return None;
    }
    let index: u32 = digits.parse().ok()?;
    i32::try_from(index).is_ok().then_some((base, index))
}

/// A subscription name. As in Pulsar, any characters are allowed.
#[derive(Clone)]
pub struct SubscriptionName(Arc<str>);

text_impls!(SubscriptionName);

impl SubscriptionName {
    /// Parses a subscription name.
    ///
    /// # Errors
    /// When empty or too long.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::EmptySubscription);
        }
        if text.len() > SUBSCRIPTION_BYTES_MAX {
            return Err(NameError::SubscriptionTooLong(text.len()));
        }
        Ok(Self(text.into()))
    }

    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Percent-encodes every byte except ASCII letters, digits and `- _ .`. The result never contains `/`, `~` or
/// white space.
#[must_use]
pub fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ENCODED).collect()
}

/// Whether each wildcard takes a whole level, and `#` only the last.
#[must_use]
pub fn is_topic_filter(filter: &str) -> bool {
    let is_valid = |(from_end, level): (usize, &str)| {
        level == "+" || (level, from_end) == ("#", 0) || !level.contains(['+', '#'])
    };
    filter.rsplit('/').enumerate().all(is_valid)
}

/// Reverses [`percent_encode`]. Unencoded characters, including `+`, are kept. Returns `None` for a malformed
/// escape or invalid UTF-8.
#[must_use]
pub fn percent_decode(text: &str) -> Option<String> {
    // The library would keep a malformed escape as text.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}
