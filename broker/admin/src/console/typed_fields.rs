//! Removes the blanks around the names, numbers and ids that people type or paste into a form.
//!
//! Passwords, keys and values stay as they are. So does a hidden field or a link that names an existing queue, session or
//! subscription: such a name may really have blanks, and without them it would name another.

use std::collections::BTreeMap;

/// These are never valid with blanks around them, in whichever form.
const ALWAYS: [&str; 14] = [
    "tenant",
    "namespace",
    "partition",
    "partitions",
    "at",
    "by",
    "limit",
    "offset",
    "version",
    "time",
    "since",
    "search",
    "type",
    "only",
];

/// Trims the fields that are typed on the page `page`, or in the form of that name.
pub(super) fn trim(page: &str, is_post: bool, fields: &mut BTreeMap<String, String>) {
    let is = |name: &str, value: &str| fields.get(name).is_some_and(|field| field == value);
    let typed: &[&str] = match (is_post, page) {
        (true, "topics" | "namespace" | "queues" | "exchanges") | (false, "explain") => &["name"],
        (true, "schema") if !fields.contains_key("exists") => &["name"],
        (true, "queue" | "dead-letters") => &["to", "toSubscription"],
        (true, "bindings") if is("page", "queue") => &["source"],
        (true, "bindings") => &["destination"],
        (true, "login") => &["user"],
        (true, "users") if !is("run", "delete") && !is("run", "password") => &["user"],
        (true, "seek") | (false, "messages") => &["id"],
        (true, "grants") => &["role", "topic"],
        (true, "acls") => &["role", "name"],
        (false, "topic") if fields.contains_key("typed") => &["topic"],
        _ => &[],
    };
    for name in ALWAYS.iter().chain(typed) {
        if let Some(value) = fields.get_mut(*name) {
            *value = value.trim().to_owned();
        }
    }
}
