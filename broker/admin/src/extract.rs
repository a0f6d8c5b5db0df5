//! Extractors: the resource that a handler works on, parsed from the path and checked.
//!
//! Extraction runs after authorization, so it may read metadata and reveal whether a resource exists.

use super::request::{Request, number};
use super::response::{RestError, RestResult};
use crate::state::Rest;
use geminga_broker_catalog::Policies;
use geminga_common::ids::TransactionId;
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use std::sync::Arc;

/// A value that is parsed from the request and passed to a handler as its third argument.
pub(super) trait Extract: Sized + Send + Sync + 'static {
    fn extract(rest: &Rest, req: &Request) -> impl Future<Output = RestResult<Self>> + Send;
}

impl Extract for () {
    async fn extract(_: &Rest, _: &Request) -> RestResult<Self> {
        Ok(())
    }
}

impl Extract for TenantName {
    async fn extract(_: &Rest, req: &Request) -> RestResult<Self> {
        req.tenant()
    }
}

impl Extract for NamespaceName {
    async fn extract(_: &Rest, req: &Request) -> RestResult<Self> {
        req.namespace()
    }
}

impl Extract for TopicName {
    async fn extract(_: &Rest, req: &Request) -> RestResult<Self> {
        req.topic()
    }
}

impl Extract for TransactionId {
    async fn extract(_: &Rest, req: &Request) -> RestResult<Self> {
        Ok(Self { coordinator: number(req.param("most"))?, number: number(req.param("least"))? })
    }
}

/// A namespace that exists, with its policies. It may be in the process of being deleted.
pub(super) struct KnownNamespace {
    pub(super) name: NamespaceName,
    pub(super) policies: Arc<Policies>,
}

impl Extract for KnownNamespace {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let name = req.namespace()?;
        Ok(Self { policies: policies_of(rest, &name)?, name })
    }
}

/// The policies of a namespace, or 404.
pub(super) fn policies_of(rest: &Rest, name: &NamespaceName) -> RestResult<Arc<Policies>> {
    rest.namespaces.policies(name).ok_or_else(|| RestError::not_found("Namespace does not exist"))
}

/// A topic whose namespace exists and is not being deleted. The topic itself need not exist.
pub(super) struct LiveTopic(pub(super) TopicName);

impl Extract for LiveTopic {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let topic = req.topic()?;
        rest.namespaces.live_policies(topic.namespace())?;
        Ok(Self(topic))
    }
}

/// A stored topic, a partitioned topic, or one of its partitions.
pub(super) struct KnownTopic(pub(super) TopicName);

impl Extract for KnownTopic {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        let LiveTopic(topic) = LiveTopic::extract(rest, req).await?;
        rest.namespaces.check_exists(&topic).await?;
        Ok(Self(topic))
    }
}

/// An existing topic that can have policies: any topic except a single partition.
pub(super) struct PolicyTopic(pub(super) TopicName);

impl Extract for PolicyTopic {
    async fn extract(rest: &Rest, req: &Request) -> RestResult<Self> {
        if req.topic()?.partition_index().is_some() {
            return Err(RestError::precondition("Not allowed to set/get topic policy for a partition"));
        }
        Ok(Self(KnownTopic::extract(rest, req).await?.0))
    }
}
