//! The subjects `TOPIC-key` and `TOPIC-value` need the permissions of their topic. All others, such as those of shared
//! types, are open to the clients of any topic in the namespace.

use super::errors::{INVALID_SUBJECT, INVALID_VERSION, coded};
use crate::extract::Extract;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use crate::state::Rest;
use axum::http::StatusCode;
use geminga_broker_auth::{NamespaceOperation, Permission, Resource, TopicOperation};
use geminga_broker_schema::subjects::{Selector, Subjects};
use geminga_common::names::{Domain, NamespaceName, TopicName, percent_decode};

const SUBJECT_BYTES_MAX: usize = 512;

/// The registry of an existing namespace.
pub(super) struct Registry {
    pub(super) subjects: Subjects,
    pub(super) namespace: NamespaceName,
}

impl Extract for Registry {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let namespace = req.namespace()?;
        rest.namespaces.live_policies(&namespace)?;
        Ok(Self { subjects: rest.schemas.subjects(&rest.namespaces, &namespace), namespace })
    }
}

impl Registry {
    fn permission(&self, subject: &str, writes: bool) -> (Permission, Resource) {
        let local = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
        match local.and_then(|it| TopicName::new(Domain::Persistent, self.namespace.clone(), it).ok()) {
            Some(topic) => {
                let operation = if writes { TopicOperation::Produce } else { TopicOperation::GetMetadata };
                (Permission::Topic(operation), Resource::Topic(topic))
            }
            None => {
                let operation =
                    if writes { NamespaceOperation::ProduceAny } else { NamespaceOperation::DescribeAny };
                (Permission::Namespace(operation), Resource::Namespace(self.namespace.clone()))
            }
        }
    }

    /// Joins a subject with the Pulsar schemas of its topic, if that has the policy.
    pub(super) async fn join(&self, rest: &Rest, subject: &str) -> RestResult<()> {
        let topic = subject
            .strip_suffix("-value")
            .map(|it| TopicName::new(Domain::Persistent, self.namespace.clone(), it));
        let Some(Ok(topic)) = topic else { return Ok(()) };
        Ok(rest.schema_history(&topic).join(None).await?)
    }

    /// For filtering lists. A refusal is not logged.
    pub(super) fn may_read(&self, rest: &Rest, subject: &str) -> bool {
        let (permission, resource) = self.permission(subject, false);
        rest.session.allows(permission, &resource)
    }

    pub(super) fn check(&self, rest: &Rest, subject: &str, writes: bool) -> RestResult<()> {
        let (permission, resource) = self.permission(subject, writes);
        rest.session
            .check(permission, &resource)
            .map_err(|refusal| RestError::new(StatusCode::FORBIDDEN, refusal.to_string()))
    }

    /// The subject in the path, which the client must be allowed to read.
    pub(super) fn readable(&self, rest: &Rest, req: &Request) -> RestResult<String> {
        let subject = subject(req)?;
        self.check(rest, &subject, false).map(|()| subject)
    }
}

/// The subject in the path.
pub(super) fn subject(req: &Request) -> RestResult<String> {
    let name = percent_decode(req.param("subject")).unwrap_or_default();
    let name = name.strip_prefix(":.:").unwrap_or(&name);
    if !(1..=SUBJECT_BYTES_MAX).contains(&name.len())
        || name.contains(char::is_control)
        || name.starts_with(":.")
    {
        let rule =
            "a subject has 1 to 512 bytes, without control characters. Use a namespace instead of a context";
        return Err(coded(INVALID_SUBJECT, rule));
    }
    Ok(name.to_owned())
}

/// The version in the path, if the route has one.
pub(super) fn selector(req: &Request) -> RestResult<Option<Selector>> {
    if !req.has_param("version") {
        return Ok(None);
    }
    let text = req.param("version");
    let number = if text.eq_ignore_ascii_case("latest") { Some(-1) } else { text.parse().ok() };
    let invalid = || coded(INVALID_VERSION, "the version must be a number from 1 to 2147483647, or latest");
    number.and_then(Selector::of_number).map(Some).ok_or_else(invalid)
}
