//! The formats of the log. Both keep each event on one line.
//!
//! Names, client versions and error texts come from users. Escaping at the formatter covers every call site,
//! so that no such text can forge a log line or send control sequences to a terminal.

use geminga_admin::needs_escape;
use serde::{Deserialize, Serialize};
use std::fmt::{self, Write};
use std::sync::OnceLock;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// The format of log lines.
#[derive(
    Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    #[default]
    Text,
    Json,
}

impl From<LogFormat> for toml::Value {
    fn from(format: LogFormat) -> Self {
        Self::from(match format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}

/// The format of this process's log, once the log is started.
pub(crate) static IN_USE: OnceLock<LogFormat> = OnceLock::new();

/// Formats the error that ends the process. The log filter does not apply to it.
#[allow(clippy::disallowed_methods)] // a log timestamp
pub(crate) fn fatal(error: &str) -> String {
    if IN_USE.get() != Some(&LogFormat::Json) {
        return format!("geminga: {error}");
    }
    let timestamp = humantime::format_rfc3339_micros(std::time::SystemTime::now()).to_string();
    let fields = serde_json::json!({ "message": error });
    serde_json::json!({ "timestamp": timestamp, "level": "ERROR", "fields": fields, "target": "geminga" })
        .to_string()
}

/// The default field format, with control characters escaped.
#[derive(Default)]
pub(crate) struct EscapedFields(DefaultFields);

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        self.0.format_fields(Writer::new(&mut Escaping(writer)), fields)
    }
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|c| {
            if needs_escape(c) { write!(self.0, "{}", c.escape_default()) } else { self.0.write_char(c) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_control_characters_are_escaped_and_other_text_is_kept() {
        let mut out = Escaping(String::new());
        out.write_str("a\nb\r\t\u{1b}[2J\u{85}\u{2028}\u{202e} \"é/日本\"").unwrap();
        assert_eq!(out.0, r#"a\nb\r\t\u{1b}[2J\u{85}\u{2028}\u{202e} "é/日本""#);
    }
}
