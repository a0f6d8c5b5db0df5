//! One request to the console: its fields, its user, and REST calls on that user's behalf.

use super::render::Outcome;
use crate::forward::{self, Call};
use crate::maps::CollectMap as _;
use crate::paths;
use crate::request::Request;
use crate::response::{RestError, RestResult};
use crate::routing::dispatch::{self, Dispatcher};
use axum::http::{Method, StatusCode};
use geminga_broker_auth::{NamespaceOperation, Permission, Principal, Resource};
use geminga_broker_cluster::ownership::Member;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::session::Admin;
use geminga_broker_rules::iso_time::parse_iso;
use geminga_common::http::ConnectionInfo;
use geminga_common::names::{NamespaceName, TenantName, TopicName};
use serde_json::{Value, json};
use std::sync::Arc;

/// The rows of a paged table.
pub(super) const PAGE_ROWS: usize = 50;
/// The most destinations or reasons that the result of an action lists.
const RESULT_COUNTS_MAX: usize = 10;

pub(super) struct Visit<'a> {
    pub(super) dispatcher: &'a Dispatcher,
    pub(super) connection: Arc<ConnectionInfo>,
    pub(super) session: Session,
    pub(super) req: Request,
}

impl Visit<'_> {
    /// A field of the form or the query. An empty field counts as missing.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.req.query_text(name).filter(|text| !text.is_empty())
    }

    pub(super) fn required(&self, name: &str) -> RestResult<&str> {
        self.field(name).ok_or_else(|| RestError::bad_request(format!("The field \"{name}\" is empty.")))
    }

    pub(super) fn namespace(&self) -> RestResult<NamespaceName> {
        Ok(NamespaceName::parse(self.required("namespace")?)?)
    }

    /// The path of the request's namespace in the REST API, followed by `suffix`.
    pub(super) fn in_namespace(&self, suffix: &str) -> RestResult<String> {
        Ok(paths::namespace(&self.namespace()?) + suffix)
    }

    /// A field that holds a whole number.
    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> RestResult<Option<T>> {
        let invalid =
            |_| RestError::invalid(format_args!("the field \"{name}\" is not a valid whole number"));
        self.field(name).map(|text| text.parse().map_err(invalid)).transpose()
    }

    /// Shows a page with one of the notices in `base.html`. It keeps the namespace, and the fields in `kept`.
    pub(super) fn done(&self, page: &str, kept: &[&str], notice: &str) -> Outcome {
        let fields = kept.iter().chain(&["namespace"]).map(|name| (*name, self.field(name)));
        Outcome::redirect(format!("/console/{page}{}", paths::query(fields.chain([("done", Some(notice))]))))
    }

    /// Shows a page with the counts of an action, so that reloading it does not repeat the action.
    pub(super) fn show_result(&self, page: &str, kept: &[&str], mut result: Value) -> Outcome {
        // Browsers and proxies limit the length of an address.
        for counts in result.as_object_mut().into_iter().flat_map(|fields| fields.values_mut()) {
            if let Some(counts) = counts.as_object_mut().filter(|counts| counts.len() > RESULT_COUNTS_MAX) {
                let others: Vec<_> = counts.keys().skip(RESULT_COUNTS_MAX).cloned().collect();
                let sum: u64 = others.iter().filter_map(|name| counts.remove(name)?.as_u64()).sum();
                counts.insert(format!("{} others", others.len()), sum.into());
            }
        }
        let result = result.to_string();
        let fields = kept.iter().map(|name| (*name, self.field(name)));
        Outcome::redirect(format!(
            "/console/{page}{}",
            paths::query(fields.chain([("result", Some(&*result))]))
        ))
    }

    /// The counts that [`Self::show_result`] has put into the address.
    pub(super) fn result(&self) -> Option<Value> {
        serde_json::from_str(self.field("result")?).ok().filter(Value::is_object)
    }

    /// The tenants that the user administers.
    pub(super) fn own_tenants(&self) -> RestResult<Vec<TenantName>> {
        let mut names = self.metadata()?.namespaces().tenants();
        names.retain(|name| self.administers(name));
        Ok(names)
    }

    pub(super) fn administers(&self, tenant: &TenantName) -> bool {
        self.session.allows(Permission::TenantAdmin, &Resource::Tenant(tenant.clone()))
    }

    pub(super) fn may_list(&self, namespace: &NamespaceName) -> bool {
        self.session.allows(
            Permission::Namespace(NamespaceOperation::GetTopics),
            &Resource::Namespace(namespace.clone()),
        )
    }

    pub(super) fn tenant(&self) -> RestResult<TenantName> {
        Ok(TenantName::parse(self.required("tenant")?)?)
    }

    pub(super) fn topic(&self) -> RestResult<TopicName> {
        Ok(TopicName::parse(self.required("topic")?)?)
    }

    /// The number of rows before this page of a table.
    pub(super) fn offset(&self) -> usize {
        self.field("offset").and_then(|text| text.parse::<u32>().ok()).unwrap_or(0) as usize
    }

    /// A `datetime-local` field, read as UTC, in milliseconds since 1970.
    pub(super) fn time(&self, name: &str) -> RestResult<Option<u64>> {
        let parse = |text: &str| parse_iso(&format!("{text}Z")).or_else(|| parse_iso(&format!("{text}:00Z")));
        let invalid = || RestError::bad_request("Write the time like 2024-05-01T12:00:00, in UTC.");
        self.field(name).map(|text| parse(text).ok_or_else(invalid)).transpose()
    }

    pub(super) fn is_operator(&self) -> bool {
        self.session.allows(Permission::SuperUser, &Resource::Cluster)
    }

    /// The cached metadata. Show only what [`Session::allows`] the user to see.
    pub(super) fn metadata(&self) -> RestResult<Admin> {
        let admin = self.session.admin(Permission::Authenticated, &Resource::Cluster);
        admin.map_err(|refusal| RestError::new(StatusCode::FORBIDDEN, refusal.to_string()))
    }

    /// The values that every template gets.
    pub(super) async fn frame(&self) -> Value {
        let role = match self.session.principal() {
            Principal::Unauthenticated => None,
            Principal::Role(role) | Principal::Proxied { original: role, .. } => Some(&**role),
        };
        let form: serde_json::Map<_, _> =
            self.req.query.iter().map(|(name, value)| (name.clone(), json!(value))).collect_map();
        let has_groups = match self.metadata() {
            Ok(admin) => admin.groups().are_offered().await,
            Err(_) => false,
        };
        let catalog = self.dispatcher.core.catalog();
        let is_admin = self.is_operator() || catalog.tenants().iter().any(|tenant| self.administers(tenant));
        let addresses = self.dispatcher.core.addresses();
        json!({
            "groups": has_groups,
            "mirrors": self.metadata().is_ok_and(|admin| admin.mirrors().is_some()),
            "mqtt": !addresses.mqtt.is_empty(),
            "amqp": !addresses.amqp.is_empty(),
            "functions": !self.dispatcher.core.config().function_workers.is_empty(),
            "role": role,
            "administrator": is_admin,
            "lists": is_admin || catalog.all_namespaces().iter().any(|namespace| self.may_list(namespace)),
            "operator": self.is_operator(),
            "cluster": self.metadata().ok().map(|admin| admin.namespaces().defaults().cluster.clone()),
            "form": form,
            "offset": self.offset(),
            "page_rows": PAGE_ROWS,
        })
    }

    pub(super) async fn get(&self, target: &str) -> RestResult<Value> {
        self.call(Method::GET, target, None).await
    }

    /// Like [`Self::get`], for a body that the code examines and does not only pass to a template.
    pub(super) async fn read<T: serde::de::DeserializeOwned>(&self, target: &str) -> RestResult<T> {
        crate::request::typed(self.get(target).await?)
    }

    pub(super) async fn call(&self, method: Method, target: &str, body: Option<Value>) -> RestResult<Value> {
        self.call_on(None, &Call::new(method, target.to_owned(), body.as_ref())).await
    }

    /// Makes a REST call on `broker`, or else on whichever broker serves it. An empty answer is null.
    pub(super) async fn call_on(&self, broker: Option<&Member>, call: &Call) -> RestResult<Value> {
        let response = dispatch::call(self.dispatcher, &self.session, &self.connection, broker, call).await?;
        if !response.status().is_success() {
            return Err(RestError::new(response.status(), forward::reason(&response)));
        }
        let body = if response.body().is_empty() { b"null" } else { &response.body()[..] };
        serde_json::from_slice(body)
            .map_err(|error| RestError::new(StatusCode::BAD_GATEWAY, error.to_string()))
    }
}

/// The data of one section of a page, or its error, so that the other sections are still shown.
pub(super) fn section(result: RestResult<Value>) -> Value {
    result.unwrap_or_else(|error| json!({ "error": error.reason }))
}
