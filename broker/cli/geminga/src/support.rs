//! Passes this process's warnings on for support bundles.

use geminga_broker::AUDIT_TARGET;
use geminga_broker::http::support;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::Context;

pub(crate) struct KeepWarnings;

impl<S: Subscriber> Layer<S> for KeepWarnings {
    #[allow(clippy::disallowed_methods)] // a log timestamp
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let site = event.metadata();
        // The audit log has the names of failed logins, which may be misplaced passwords.
        if *site.level() > Level::WARN || site.target() == AUDIT_TARGET {
            return;
        }
        let time = humantime::format_rfc3339_millis(std::time::SystemTime::now());
        let mut line = format!("{time} {} {}: ", site.level(), site.target());
        if DefaultFields::new().format_fields(Writer::new(&mut line), event).is_ok() {
            support::add_warning(site.name(), &line);
        }
    }
}
