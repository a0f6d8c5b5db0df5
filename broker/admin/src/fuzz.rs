//! Entry points for the fuzz targets: the REST parsers that take untrusted bytes.

use super::api::StoredEntry;
use super::{message, request};
use bytes::Bytes;
use geminga_common::ids::{EntryId, LedgerId, Position};
use geminga_common::names::Domain;

/// Renders a stored entry as the REST calls that peek at or examine a message do, including decompression.
/// Returns whether that succeeded.
#[must_use]
pub fn show(entry: Bytes) -> bool {
    let position = Position::new(LedgerId(1), EntryId(0));
    message::show(&StoredEntry { position, bytes: entry }).is_ok()
}

/// Parses the text as each kind of path parameter.
pub fn path_names(text: &str) {
    // Parsing may fail. If it succeeds, the printed name must parse to the same name.
    if let Ok(tenant) = request::tenant_of(text) {
        assert_eq!(request::tenant_of(tenant.as_str()).ok(), Some(tenant));
    }
    let (tenant, local) = text.split_once('/').unwrap_or(("public", text));
    if let Ok(namespace) = request::namespace_of(tenant, local)
        && let Ok(topic) = request::topic_of(Domain::Persistent, namespace.clone(), text)
    {
        let again = request::topic_of(Domain::Persistent, namespace, &topic.local_encoded());
        assert_eq!(again.ok(), Some(topic));
    }
    let _either = request::subscription_of(text);
    let _number = request::number::<u32>(text);
}
