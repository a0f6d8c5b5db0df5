//! The settings that a client negotiates with `IDENTIFY`. The ranges are the defaults of nsqd.

use super::command::READY_MAX;
use super::compression::Compression;
use crate::error::{Code, ProtocolError};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The release of NSQ whose behaviour is offered. Clients parse it as a semantic version.
pub(crate) const VERSION: &str = "1.3.0";
/// The longest time in flight, even with `TOUCH`.
pub(crate) const MESSAGE_TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);
const DEFLATE_LEVEL_MAX: u32 = 6;
const USER_AGENT_MAX: usize = 100;
/// The value with which a client turns a setting off.
const OFF: i64 = -1;

#[derive(serde::Deserialize)]
struct Request {
    feature_negotiation: Option<bool>,
    heartbeat_interval: Option<i64>,
    output_buffer_size: Option<i64>,
    output_buffer_timeout: Option<i64>,
    msg_timeout: Option<i64>,
    sample_rate: Option<i64>,
    tls_v1: Option<bool>,
    snappy: Option<bool>,
    deflate: Option<bool>,
    deflate_level: Option<i64>,
    user_agent: Option<String>,
    client_id: Option<String>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Settings {
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) message_timeout: Duration,
    /// The percentage of messages to deliver; `None` for all.
    pub(crate) sample_rate: Option<u64>,
    pub(crate) tls: bool,
    pub(crate) compression: Option<Compression>,
    pub(crate) user_agent: String,
    pub(crate) client_id: String,
    negotiates: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat: Some(Duration::from_secs(30)),
            message_timeout: Duration::from_secs(60),
            sample_rate: None,
            tls: false,
            compression: None,
            user_agent: "nsq".to_owned(),
            client_id: String::new(),
            negotiates: false,
        }
    }
}

/// `None` if the client wants the default. Clients compare the error's text.
fn within(name: &str, value: Option<i64>, range: RangeInclusive<i64>) -> Result<Option<u64>, ProtocolError> {
    match value {
        None | Some(0) => Ok(None),
        Some(value) if range.contains(&value) => Ok(Some(value.unsigned_abs())),
        Some(value) => Err(Code::BAD_BODY.with(format!("IDENTIFY {name} ({value}) is invalid"))),
    }
}

impl Settings {
    pub(crate) fn parse(body: &[u8], offers_tls: bool) -> Result<Self, ProtocolError> {
        let request: Request = serde_json::from_slice(body).map_err(|error| {
            Code::BAD_BODY.with(format!("IDENTIFY has invalid JSON at column {}", error.column()))
        })?;
        let default = Self::default();
        let negotiates = request.feature_negotiation == Some(true);
        let wants = |feature| negotiates && feature == Some(true);
        let heartbeat = match request.heartbeat_interval {
            Some(OFF) => None,
            ms => within("heartbeat interval", ms, 1000..=60_000)?
                .map(Duration::from_millis)
                .or(default.heartbeat),
        };
        // These two limit how long output may be held back. It never is, which satisfies any value.
        within("output buffer timeout", request.output_buffer_timeout.filter(|ms| *ms != OFF), 25..=30_000)?;
        within("output buffer size", request.output_buffer_size.filter(|size| *size != OFF), 64..=65_536)?;
        let timeout =
            within("msg timeout", request.msg_timeout, 1000..=MESSAGE_TIMEOUT_MAX.as_millis() as i64)?;
        let level = request.deflate_level.filter(|level| (1..DEFLATE_LEVEL_MAX.into()).contains(level));
        let compression = match (wants(request.snappy), wants(request.deflate)) {
            (true, true) => return Err(Code::IDENTIFY_FAILED.with("choose either snappy or deflate")),
            (true, false) => Some(Compression::Snappy),
            (false, true) => {
                Some(Compression::Deflate(level.map_or(DEFLATE_LEVEL_MAX, |level| level as u32)))
            }
            (false, false) => None,
        };
        Ok(Self {
            heartbeat,
            message_timeout: timeout.map_or(default.message_timeout, Duration::from_millis),
            sample_rate: within("sample rate", request.sample_rate, 1..=99)?,
            tls: offers_tls && wants(request.tls_v1),
            compression,
            user_agent: request
                .user_agent
                .unwrap_or(default.user_agent)
                .chars()
                .take(USER_AGENT_MAX)
                .collect(),
            client_id: request.client_id.unwrap_or_default().chars().take(USER_AGENT_MAX).collect(),
            negotiates,
        })
    }

    pub(crate) fn response(&self, auth_required: bool) -> String {
        if !self.negotiates {
            return "OK".to_owned();
        }
        let level = if let Some(Compression::Deflate(level)) = self.compression { Some(level) } else { None };
        let features = serde_json::json!({
            "version": VERSION,
            "auth_required": auth_required,
            "tls_v1": self.tls,
            "snappy": self.compression == Some(Compression::Snappy),
            "deflate": level.is_some(),
            "deflate_level": level.unwrap_or(DEFLATE_LEVEL_MAX),
            "max_deflate_level": DEFLATE_LEVEL_MAX,
            "max_rdy_count": READY_MAX,
            "msg_timeout": self.message_timeout.as_millis(),
            "max_msg_timeout": MESSAGE_TIMEOUT_MAX.as_millis(),
            "sample_rate": self.sample_rate.unwrap_or(0),
            // This pair means that output is not buffered.
            "output_buffer_size": 1,
            "output_buffer_timeout": 0,
        });
        features.to_string()
    }
}
