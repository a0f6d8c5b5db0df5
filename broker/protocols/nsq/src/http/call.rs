//! The input and the output of a route.

use crate::context::Context;
use crate::error::HttpError;
use crate::names::Name;
use geminga_broker_core::Session;
use std::borrow::Cow;

pub(super) enum Reply {
    Text(Cow<'static, str>),
    Json(serde_json::Value),
}

impl Reply {
    pub(super) const OK: Self = Self::Text(Cow::Borrowed("OK"));
    pub(super) const EMPTY: Self = Self::Text(Cow::Borrowed(""));
}

/// An authenticated request.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) cx: Context<'a>,
    pub(super) session: &'a Session,
    pub(super) query: &'a str,
}

impl<'a> Call<'a> {
    pub(super) fn parameter(self, name: &str) -> Option<Cow<'a, str>> {
        form_urlencoded::parse(self.query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value)
    }

    fn name(self, parameter: &str, missing: &'static str, invalid: &'static str) -> Result<Name, HttpError> {
        let text = self.parameter(parameter).ok_or_else(|| HttpError::bad_request(missing))?;
        Name::parse(text.as_bytes()).ok_or_else(|| HttpError::bad_request(invalid))
    }

    pub(super) fn topic(self) -> Result<Name, HttpError> {
        self.name("topic", "MISSING_ARG_TOPIC", "INVALID_TOPIC")
    }

    pub(super) fn topic_and_channel(self) -> Result<(Name, Name), HttpError> {
        let topic = self.name("topic", "MISSING_ARG_TOPIC", "INVALID_ARG_TOPIC")?;
        Ok((topic, self.name("channel", "MISSING_ARG_CHANNEL", "INVALID_ARG_CHANNEL")?))
    }

    /// The topics of the namespace that have NSQ names.
    pub(super) async fn all_topics(self) -> Result<Vec<Name>, HttpError> {
        let topics = self.cx.shared.leases.topics(self.session, self.cx.namespace).await?;
        Ok(topics.iter().filter_map(Name::of_topic).collect())
    }
}
