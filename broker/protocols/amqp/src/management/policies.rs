//! Lists and changes policies. A policy can redirect and drop the messages of any queue, so only administrators set one.

use super::{Management, Result, call, parse, short};
use crate::declarations::limited;
use crate::error::Exception;
use crate::topology::{Policy, Request, Topology};
use crate::wire::Arguments;
use geminga_broker_auth::Permission;
use geminga_broker_catalog::NamePattern;
use geminga_common::metadata::cluster_level::Level;
use serde::Deserialize;
use serde_json::{Value as Json, json};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Given {
    pattern: String,
    definition: Json,
    apply_to: Option<String>,
    priority: Option<i64>,
}

/// The policies of a virtual host.
#[derive(Clone, Copy)]
pub struct Policies<'a>(pub &'a Management);

impl Policies<'_> {
    /// All policies.
    pub async fn list(self) -> Result<Vec<Json>> {
        let describe = |it: &Policy| {
            json!({
                "vhost": self.0.name, "name": it.name, "pattern": it.pattern, "apply-to": it.apply_to,
                "definition": it.definition.table().to_json(), "priority": it.priority,
            })
        };
        self.0.read(|topology| Ok(topology.policies.iter().map(describe).collect())).await
    }

    /// The streams that keep a longer age than their policy gives, each with that policy.
    pub async fn spared_streams(self) -> Result<Vec<(String, String)>> {
        let find = |topology: &Topology| {
            let spared = topology.queues.values().filter_map(|entry| {
                let policy = topology.policies.get(&entry.applied.as_ref()?.policy)?;
                policy.spares(&entry.declared).then(|| (entry.declared.name.clone(), policy.name.clone()))
            });
            Ok(spared.collect())
        };
        self.0.read(find).await
    }

    /// Completes when the queues apply the change. Returns whether the policy existed before.
    async fn change_policy(self, name: &str, request: Request) -> Result<bool> {
        let existed = self.0.read(|topology| Ok(topology.policies.get(name).is_some())).await?;
        call(&self.0.core, self.0.vhost.topology.request(request)).await?;
        Box::pin(self.0.vhost.reconfigure(|_| true)).await;
        Ok(existed)
    }

    /// Returns whether the policy is new.
    pub async fn set_policy(self, name: &str, body: &Json) -> Result<bool> {
        let Given { pattern, definition, apply_to, priority } = parse(body)?;
        let policy = Policy {
            name: short(name)?,
            pattern,
            apply_to: apply_to.unwrap_or_else(|| "all".to_owned()),
            definition: limited(Arguments::from_json(&definition))?,
            priority: priority.unwrap_or(0),
            classes: self.0.core.catalog().acls().classes().await.map_err(|_| Exception::unavailable())?,
            overrides_streams: self.0.core.require_level(Level::MIGRATION, "the policy").await.is_ok(),
        };
        self.0.session.check(Permission::TenantAdmin, &self.0.tenant())?;
        let compile = move || NamePattern::new(&policy.pattern, policy.classes).map(|_| policy);
        let compiled = self.0.core.tenant_pool().run_for_routing(self.0.namespace().tenant(), compile).await;
        let policy = compiled
            .map_err(|_| Exception::unavailable())?
            .map_err(|it| Exception::precondition(it.to_string()))?;
        Ok(!self.change_policy(name, Request::SetPolicy(policy)).await?)
    }

    /// Fails if the policy does not exist.
    pub async fn delete_policy(self, name: &str) -> Result<()> {
        self.0.session.check(Permission::TenantAdmin, &self.0.tenant())?;
        let existed = self.change_policy(name, Request::DeletePolicy(name.to_owned())).await?;
        Ok(existed.then_some(()).ok_or_else(|| Exception::not_found("policy", name))?)
    }
}
