//! The broker access and settings that are passed to every handler.

use crate::api::ApiError;
use crate::backend::Backend;
use crate::browse::RunningRedrives;
use crate::forward::Forwarder;
use crate::function_table::FunctionTable;
use crate::history;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use geminga_broker_amqp::AmqpServer;
use geminga_broker_auth::ChangedValues;
use geminga_broker_catalog::Namespaces;
use geminga_broker_gateway::Session;
use geminga_broker_node::balancing::Balancing;
use geminga_broker_rules::{MetricsLevel, TopicError};
use geminga_broker_schema::{History, SchemaRegistry};
use geminga_broker_websocket::gateway::Gateway;
use geminga_common::clock::Clock;
use geminga_common::connections::PortLimiters;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::names::TopicName;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use std::sync::{Arc, OnceLock};

/// Access to the broker for one request. It exists only after the request has been authorized.
#[derive(Clone)]
pub(crate) struct Rest {
    /// The caller's session, for handlers that filter their response by permission.
    pub(crate) session: Session,
    pub(crate) namespaces: Namespaces,
    pub(crate) balancing: Arc<Balancing>,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) backend: Backend,
    pub(crate) redrives: RunningRedrives,
    pub(crate) history: history::History,
    pub(crate) forwarder: Forwarder,
    pub(crate) clock: Arc<dyn Clock>,
    /// The URL of the metadata store, shown by `/admin/v2/brokers/internal-configuration`.
    pub(crate) metadata_url: Arc<str>,
    pub(crate) metrics_level: MetricsLevel,
    /// The connection limiters of the broker's ports, read for the connection metrics.
    pub(crate) limiters: PortLimiters,
    pub(crate) amqp: AmqpServer,
    pub(crate) function_table: Arc<FunctionTable>,
    /// The client for the function workers, which is built for the first request to them.
    pub(crate) worker_client: Arc<OnceLock<reqwest::Client>>,
    /// The old and the new value of the setting that the request has changed.
    pub(crate) changed_values: Arc<Mutex<Option<ChangedValues>>>,
}

impl Rest {
    /// Adds the values of a setting before and after the request to its line in the audit log. `None` means not set.
    pub(crate) fn audit_values<T: Serialize>(&self, old: Option<&T>, new: Option<&T>) {
        let [old, new] = [old, new].map(|value| json!(value).to_string());
        *self.changed_values.lock() = Some(ChangedValues { old, new });
    }

    pub(crate) fn schema_history(&self, topic: &TopicName) -> History {
        History::of(&self.schemas, &self.namespaces, topic)
    }

    /// A gateway through which the request's client produces and consumes.
    pub(crate) fn gateway(&self, req: &Request) -> Gateway {
        let core = self.forwarder.core.clone();
        let address = req.connection().map(|connection| connection.address.clone()).unwrap_or_default();
        Gateway::new(
            core,
            self.session.clone(),
            self.namespaces.clone(),
            self.limiters.pulsar.clone(),
            address,
        )
    }
}

/// Fails unless the cluster level allows a feature.
pub(crate) async fn require_level(rest: &Rest, level: Level, feature: &str) -> RestResult<()> {
    rest.backend.0.require_level(level, feature).await.map_err(|error| match error {
        TopicError::Precondition(text) => RestError::precondition(text),
        other => ApiError::Unavailable(other.to_string()).into(),
    })
}
