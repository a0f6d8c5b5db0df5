//! Test support: a core with authentication on, two tenants, and every kind of role.
#![allow(clippy::unwrap_used, missing_docs)] // test support

use crate::node::Node;
use crate::testing::{SUPER_USER, TestCluster};
use futures::future::BoxFuture;
use geminga_broker_auth::{AuthError, Authenticator, Credentials, Identity, Roles, Security};
use geminga_broker_catalog::{AuthAction, Tenant};
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::names::NamespaceName;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The least privileged kind of caller that may use an operation on `own/ns/t` with the subscription `s`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    Public,
    AnyRole,
    /// `produce` or `consume` on any topic of the namespace.
    AnyClient,
    /// `produce` or `consume` on the namespace.
    NamespaceClient,
    /// `consume` on the namespace, and access to the subscription.
    NamespaceSubscriber,
    /// `produce` or `consume` on the topic.
    Client,
    Producer,
    Consumer,
    /// `consume` on the topic, and access to the subscription.
    Subscriber,
    TenantAdmin,
    SuperUser,
}

/// A role, and the proxy that it connects through.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub role: &'static str,
    pub proxy: Option<&'static str>,
    /// The levels that the caller has in the tenant `own`, besides `Public` and `AnyRole`.
    levels: &'static [Level],
}

const ADMIN: &[Level] = {
    use Level::*;
    &[NamespaceClient, NamespaceSubscriber, Client, Producer, Consumer, Subscriber, TenantAdmin]
};

/// Every kind of caller. [`secure_node`] sets up their grants.
pub const CALLERS: &[Caller] = {
    use Level::*;
    const fn caller(role: &'static str, proxy: Option<&'static str>, levels: &'static [Level]) -> Caller {
        Caller { role, proxy, levels }
    }
    &[
        caller("nobody", None, &[]),
        caller("monitor", None, &[]),
        caller("ROOT", None, &[]),
        caller("producer", None, &[NamespaceClient, Client, Producer]),
        caller("consumer", None, &[NamespaceClient, NamespaceSubscriber, Client, Consumer, Subscriber]),
        caller("unlisted-consumer", None, &[NamespaceClient, Client, Consumer]),
        caller("topic-producer", None, &[Client, Producer]),
        caller("topic-consumer", None, &[Client, Consumer, Subscriber]),
        caller("other-topic-client", None, &[AnyClient]),
        caller("admin", None, ADMIN),
        caller("admin", Some("root-proxy"), ADMIN),
        caller("nobody", Some("root-proxy"), &[]),
        // The role `proxy` may only produce, even if it names a super user as its client.
        caller(SUPER_USER, Some("proxy"), &[NamespaceClient, Client, Producer]),
        caller(SUPER_USER, None, &[SuperUser]),
    ]
};

impl Caller {
    /// Whether the caller may use an operation of this level on the tenant `own` or `other`.
    #[must_use]
    pub fn may(&self, level: Level, tenant: &str) -> bool {
        matches!(level, Level::Public | Level::AnyRole)
            || self.levels.contains(&Level::SuperUser)
            || (tenant == "own"
                && (self.levels.contains(&level) || (level == Level::AnyClient && !self.levels.is_empty())))
    }
}

/// Treats a token's text as the role, so that tests of authorization need no keys.
struct TokenIsRole;

impl Authenticator for TokenIsRole {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(std::future::ready(match credentials {
            Credentials::Token(role) => {
                Ok(Identity { role: String::from_utf8_lossy(role).into(), expires_ms: None })
            }
            _ => Err(AuthError::Refused("no token")),
        }))
    }

    fn version(&self) -> u64 {
        0
    }
}

fn set(roles: &[&str]) -> BTreeSet<String> {
    roles.iter().map(|role| (*role).to_owned()).collect()
}

/// Starts a core on which a token's text is the client's role. It has the namespaces `other/ns`, without
/// grants, and `own/ns`, with those of [`CALLERS`].
pub async fn secure_node(cluster: &TestCluster, plugins: Plugins) -> Arc<Node> {
    use AuthAction::{Consume, Produce};
    let roles = Roles {
        super_users: set(&[SUPER_USER, "root-proxy"]),
        proxies: set(&["proxy", "root-proxy"]),
        metrics: set(&["monitor"]),
        function_tenants: BTreeSet::new(),
    };
    let security = Some(Security { authenticator: Arc::new(TokenIsRole), roles });
    let node =
        Node::start(Config::default(), Deps { security, ..cluster.deps().await }, plugins).await.unwrap();
    let namespaces = node.core().catalog();
    let grants = |list: &[(&str, &[AuthAction])]| {
        list.iter().map(|(role, actions)| ((*role).to_owned(), actions.iter().copied().collect())).collect()
    };
    let mut own = namespaces.initial_policies();
    own.auth_policies.namespace_auth = grants(&[
        ("producer", &[Produce]),
        ("proxy", &[Produce]),
        ("consumer", &[Consume]),
        ("unlisted-consumer", &[Consume]),
    ]);
    own.auth_policies.destination_auth.extend([
        (
            "persistent://own/ns/t".to_owned(),
            grants(&[("topic-producer", &[Produce]), ("topic-consumer", &[Consume])]),
        ),
        ("persistent://own/ns/t2".to_owned(), grants(&[("other-topic-client", &[Produce, Consume])])),
    ]);
    own.auth_policies.subscription_auth_roles.insert("s".to_owned(), set(&["consumer", "topic-consumer"]));
    for (name, admins, policies) in
        [("own/ns", set(&["admin"]), own), ("other/ns", set(&[]), namespaces.initial_policies())]
    {
        let name = NamespaceName::parse(name).unwrap();
        let tenant = Tenant {
            admin_roles: admins,
            allowed_clusters: policies.replication_clusters.iter().cloned().collect(),
            ..Tenant::default()
        };
        namespaces.create_tenant(name.tenant(), &tenant).await.unwrap();
        namespaces.create_namespace(&name, &policies).await.unwrap();
    }
    node
}
