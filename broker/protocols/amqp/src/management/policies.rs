//! Lists and changes policies. A policy can redirect and drop the messages of any queue, so only administrators set one.

use super::{Management, Result, call, parse, short};
use crate::declarations::limited;
use crate::error::Exception;
use crate::topology::{Policy, Request};
use crate::wire::Arguments;
use geminga_broker_auth::Permission;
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

    /// Completes when the queues apply the change. Returns whether the policy existed before.
    async fn change_policy(self, name: &str, request: Request) -> Result<bool> {
        self.0.session.check(Permission::TenantAdmin, &self.0.tenant())?;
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
        };
        Ok(!self.change_policy(name, Request::SetPolicy(policy)).await?)
    }

    /// Fails if the policy does not exist.
    pub async fn delete_policy(self, name: &str) -> Result<()> {
        let existed = self.change_policy(name, Request::DeletePolicy(name.to_owned())).await?;
        Ok(existed.then_some(()).ok_or_else(|| Exception::not_found("policy", name))?)
    }
}
