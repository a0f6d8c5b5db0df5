//! The input and the output of a route.

use crate::context::Context;
use crate::error::HttpError;
use crate::names::Name;
use geminga_broker_gateway::Session;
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

fn parameter_in<'a>(query: &'a str, name: &str) -> Option<Cow<'a, str>> {
    form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name).map(|(_, value)| value)
}

fn name_in(
    query: &str,
    parameter: &str,
    missing: &'static str,
    invalid: &'static str,
) -> Result<Name, HttpError> {
    let text = parameter_in(query, parameter).ok_or_else(|| HttpError::bad_request(missing))?;
    Name::parse(text.as_bytes()).ok_or_else(|| HttpError::bad_request(invalid))
}

pub(super) fn topic_in(query: &str) -> Result<Name, HttpError> {
    name_in(query, "topic", "MISSING_ARG_TOPIC", "INVALID_TOPIC")
}

impl<'a> Call<'a> {
    pub(super) fn parameter(self, name: &str) -> Option<Cow<'a, str>> {
        parameter_in(self.query, name)
    }

    pub(super) fn topic(self) -> Result<Name, HttpError> {
        topic_in(self.query)
    }

    pub(super) fn topic_and_channel(self) -> Result<(Name, Name), HttpError> {
        let topic = name_in(self.query, "topic", "MISSING_ARG_TOPIC", "INVALID_ARG_TOPIC")?;
        Ok((topic, name_in(self.query, "channel", "MISSING_ARG_CHANNEL", "INVALID_ARG_CHANNEL")?))
    }

    /// The topics of the namespace that have NSQ names.
    pub(super) async fn all_topics(self) -> Result<Vec<Name>, HttpError> {
        let topics = self.session.base_topics(self.cx.namespace).await?;
        Ok(topics.iter().filter_map(Name::of_topic).collect())
    }
}
