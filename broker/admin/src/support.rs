//! Keeps this process's settings and recent warnings for support bundles.
//!
//! Settings name secrets only by their files. A URL may still contain one, so its user info and query are removed.

use geminga_api::support::{BrokerSupport, Warnings};
use geminga_offload::config::redact_url;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::OnceLock;

const LINES_PER_SITE: usize = 5;
const LINE_BYTES_MAX: usize = 1000;

static SETTINGS: OnceLock<Value> = OnceLock::new();
/// By place in the code, so that a flood of one warning displaces no other.
static WARNINGS: Mutex<BTreeMap<&str, Warnings>> = Mutex::new(BTreeMap::new());

/// Keeps the configuration with which this process runs.
pub fn set_settings(mut settings: Value) {
    redact_strings(&mut settings);
    SETTINGS.get_or_init(|| settings);
}

/// Keeps a log line, which starts with its time.
pub fn add_warning(site: &'static str, line: &str) {
    let line = redact(line);
    let mut all = WARNINGS.lock();
    let warnings = all.entry(site).or_default();
    warnings.count += 1;
    if warnings.latest.len() == LINES_PER_SITE {
        warnings.latest.remove(0);
    }
    warnings.latest.push(line[..line.floor_char_boundary(LINE_BYTES_MAX)].to_owned());
}

pub(crate) fn of_this_process(id: String) -> BrokerSupport {
    let mut warnings: Vec<_> = WARNINGS.lock().values().cloned().collect();
    warnings.sort_by(|a, b| a.latest.last().cmp(&b.latest.last()));
    BrokerSupport { id, error: None, settings: SETTINGS.get().cloned().unwrap_or_default(), warnings }
}

fn redact_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = redact(text),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(fields) => fields.values_mut().for_each(redact_strings),
        _ => {}
    }
}

fn redact(text: &str) -> String {
    let redact_word = |word: &str| match word.contains("://") {
        // A list of etcd members has several URLs.
        true => word.split(",http").map(redact_url).collect::<Vec<_>>().join(",http"),
        false => word.to_owned(),
    };
    text.split(' ').map(redact_word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_no_other_warning_and_urls_lose_their_secrets() {
        add_warning("rare", "0 at etcd:http://me:a,b@one:1,https://me:c@two/path?sig=d failed");
        (1..=9).for_each(|time| add_warning("flood", &format!("{time}{}", "é".repeat(900))));
        let [rare, flood] = of_this_process(String::new()).warnings.try_into().unwrap();
        assert_eq!(rare.latest, ["0 at etcd:http://one:1,https://two/path failed"]);
        assert_eq!(flood.count, 9);
        assert_eq!(flood.latest.iter().map(|line| &line[..1]).collect::<String>(), "56789");
        assert_eq!(flood.latest[0].len(), 999);
    }
}
