//! Copies the Pulsar schemas of a topic when its batches name them, and translates their version numbers.

use super::connection::{Connection, check};
use super::link::Link;
use super::topics::describe;
use crate::catalog::TopicInfo;
use crate::pulsar_schemas;
use anyhow::{Context as _, Result, ensure};
use geminga_broker_catalog::SchemaCompatibility;
use geminga_broker_schema::SchemaVersion;
use geminga_common::metadata::cluster_level::Level;
use std::collections::HashMap;

/// The version here of each version of the source that has been copied.
#[derive(Default)]
pub(super) struct Versions {
    local: HashMap<SchemaVersion, SchemaVersion>,
    /// All lower versions of the source are copied.
    next: u64,
}

impl Versions {
    /// `None` if the source has no such schema. Earlier versions are copied first, so that the order is the same here.
    pub(super) async fn translate(
        &mut self,
        link: &Link,
        source: &mut Connection,
        topic: &TopicInfo,
        wanted: SchemaVersion,
    ) -> Result<Option<SchemaVersion>> {
        while self.next <= wanted.0 {
            let mut request = describe([topic.name.clone()]);
            let key = pulsar_schemas::key(SchemaVersion(self.next));
            request.resources[0].configuration_keys = Some(vec![key.into()]);
            let described = source.call(&request, 4..=4).await?.results.pop().context("no answer")?;
            check(described.error_code).context("cannot read its Pulsar schemas")?;
            let Some(text) = described.configs.first().and_then(|it| it.value.as_deref()) else { break };
            let stored = pulsar_schemas::decode(text)?;
            ensure!(stored.version.0 >= self.next, "the source has answered with an earlier schema");
            link.shared.core.require_level(Level::SAFE_DEFAULTS, "copying Pulsar schemas").await?;
            let (_, admin) = link.creator().await?;
            // The source has checked the compatibility.
            let strategy = SchemaCompatibility::AlwaysCompatible;
            let local = admin.schemas().get_or_create(&topic.topic, &stored.schema, strategy, true).await?;
            self.local.insert(stored.version, local);
            self.next = stored.version.0.saturating_add(1);
        }
        Ok(self.local.get(&wanted).copied())
    }
}
