//! `geminga token show`: decodes a token without verifying it.

use super::unusable;
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use geminga_common::text;
use geminga_common::watched_files::File;
use serde_json::Value;
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The most bytes that are read from standard input.
const INPUT_MAX: u64 = 1 << 20;
/// The last second of the year 9999, after which RFC 3339 has no notation.
const TIME_MAX: u64 = 253_402_300_799;

/// Describes the token in `file`, or on standard input. `now` is in seconds since the Unix epoch.
pub(super) fn show(file: Option<&Path>, now: u64) -> Result<String> {
    let mut token = Vec::new();
    match file {
        // Do not repeat an argument that is a token instead of a path.
        Some(path) if !path.exists() && path.to_string_lossy().starts_with("eyJ") => {
            return Err(unusable(
                "the argument must be a file. Pass the token in a file or on standard input",
            ));
        }
        Some(path) => token = File::read(path).map_err(unusable)?.bytes,
        None => drop(std::io::stdin().take(INPUT_MAX).read_to_end(&mut token)?),
    }
    describe(&text::to_utf8(&token).map_err(unusable)?, now).ok_or_else(|| {
        unusable("the input is not a JSON Web Token, which has three base64url parts separated by dots")
    })
}

fn describe(token: &[u8], now: u64) -> Option<String> {
    let parts: Vec<&[u8]> = token.trim_ascii().split(|byte| *byte == b'.').collect();
    let [header, claims, _signature] = parts[..] else { return None };
    let decode = |part: &[u8]| {
        serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok().filter(Value::is_object)
    };
    let header = decode(header)?;
    let claims = decode(claims)?;
    let mut lines = vec![format!("header: {header}"), format!("claims: {claims}")];
    for (claim, label) in [("iat", "issued"), ("nbf", "not before"), ("exp", "expires")] {
        match claims.get(claim) {
            Some(time) => lines.push(format!("{label}: {}", readable(time, now))),
            None if claim == "exp" => lines.push(format!("{label}: never")),
            None => {}
        }
    }
    lines.push("The signature was not verified.".to_owned());
    Some(lines.join("\n"))
}

fn readable(time: &Value, now: u64) -> String {
    let Some(seconds) = time.as_f64().filter(|seconds| (0.0..=TIME_MAX as f64).contains(seconds)) else {
        return format!("{time} (not a valid time)");
    };
    let seconds = seconds as u64;
    let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds));
    let distance = match seconds.abs_diff(now) {
        apart @ 0..120 => format!("{apart} s"),
        apart @ 120..7200 => format!("{} minutes", (apart + 30) / 60),
        apart @ 7200..172_800 => format!("{} hours", (apart + 1800) / 3600),
        apart => format!("{} days", (apart + 43_200) / 86_400),
    };
    if seconds > now { format!("{date} (in {distance})") } else { format!("{date} ({distance} ago)") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(claims: &str) -> Option<String> {
        let [header, claims] = [r#"{"alg":"none"}"#, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
        describe(format!("{header}.{claims}.\n").as_bytes(), 1000)
    }

    #[test]
    fn times_are_readable_and_invalid_ones_are_named() {
        let text = shown(r#"{"iat":940,"exp":2593000}"#).unwrap();
        assert!(text.contains("issued: 1970-01-01T00:15:40Z (60 s ago)"), "{text}");
        assert!(text.contains("expires: 1970-01-31T00:16:40Z (in 30 days)"), "{text}");
        assert!(shown("{}").unwrap().contains("expires: never"));
        for time in ["-1", "1e300", r#""soon""#] {
            assert!(shown(&format!(r#"{{"exp":{time}}}"#)).unwrap().contains("not a valid time"), "{time}");
        }
        assert_eq!(shown("[]"), None);
        assert_eq!(describe(b"a.b", 0), None);
    }
}
