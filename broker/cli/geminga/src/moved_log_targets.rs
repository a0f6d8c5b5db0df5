//! Keeps the log filters of earlier releases working for code that has moved to another crate.

/// A log target of an earlier release, and the target under which its lines appear now.
const MOVED: &[(&str, &str)] = &[
    ("geminga_broker_core::auth", "geminga_broker_auth"),
    ("geminga_broker_core::bookies", "geminga_broker_cluster::bookies"),
    ("geminga_broker_core::namespace::ownership", "geminga_broker_cluster::ownership"),
    ("geminga_broker_core::namespace", "geminga_broker_catalog"),
    ("geminga_broker_core::placement", "geminga_broker_cluster::placement"),
    ("geminga_broker_core::record_cache", "geminga_broker_catalog::record_cache"),
    ("geminga_broker_core::backup", "geminga_broker_node::backup"),
    ("geminga_broker_core::balancing", "geminga_broker_node::balancing"),
    ("geminga_broker_core::health", "geminga_broker_node::health"),
    ("geminga_broker_core::maintenance", "geminga_broker_node::maintenance"),
    ("geminga_broker_core::quota_exchange", "geminga_broker_node::quota_exchange"),
    ("geminga_broker_core::usage", "geminga_broker_node::usage"),
    ("geminga_broker_core::bundles", "geminga_broker_topic::loading::bundles"),
    ("geminga_broker_core::cursor_logs", "geminga_broker_topic::loading::cursor_logs"),
    ("geminga_broker_core::topics", "geminga_broker_topic::loading::topics"),
    ("geminga_broker_core::quota", "geminga_broker_topic::quota"),
    ("geminga_broker_core::topic", "geminga_broker_topic"),
    ("geminga_broker_core", "geminga_broker_gateway"),
    ("geminga_broker_lease", "geminga_broker_gateway"),
    ("geminga_broker_queue", "geminga_broker_amqp::queue"),
    ("geminga_broker_http::gateway", "geminga_broker_websocket::gateway"),
    ("geminga_broker_http::websocket", "geminga_broker_websocket"),
    ("geminga_broker_http", "geminga_broker_admin"),
    ("geminga_broker_link", "geminga_broker_rpc"),
];

/// Renames moved targets, and repeats each directive for the modules that have moved out of its target. The
/// repetitions come first, so that a directive which names such a module overrides them.
pub(crate) fn follow(directives: &str) -> String {
    let mut repeated = Vec::new();
    let mut renamed = Vec::new();
    for directive in directives.split(',') {
        let (target, level) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        let parent = format!("{}::", target.trim());
        let inside = MOVED.iter().filter(|(old, _)| old.starts_with(&parent));
        repeated.extend(inside.map(|(_, new)| format!("{new}{level}")));
        let moved = MOVED.iter().find(|(old, _)| parent.starts_with(old));
        renamed
            .push(moved.map_or_else(|| directive.to_owned(), |(old, new)| directive.replacen(old, new, 1)));
    }
    [repeated, renamed].concat().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_follows_the_code_that_it_selected() {
        assert_eq!(follow("warn,geminga_broker=debug"), "warn,geminga_broker=debug");
        assert_eq!(follow("geminga_broker_link::pool"), "geminga_broker_rpc::pool");
        assert_eq!(
            follow("warn,geminga_broker_core::namespace=info"),
            "geminga_broker_cluster::ownership=info,warn,geminga_broker_catalog=info"
        );
        assert!(follow("geminga_broker_core=info").contains("geminga_broker_cluster::ownership=info"));
    }
}
