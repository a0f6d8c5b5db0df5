//! Calls the Kubernetes API with the service account of this pod.

use crate::failure::coded;
use anyhow::{Context as _, Result};
use geminga_common::error::Code;
use geminga_common::tls::Connector;
use geminga_common::watched_files::File;
use reqwest::{Client, Method, RequestBuilder, StatusCode, header, redirect};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Api {
    client: Client,
    server: String,
    namespace: String,
}

fn account_file(name: &str) -> Result<String> {
    let file = File::read(&Path::new(ACCOUNT).join(name)).context(Code::CONFIG_UNREADABLE)?;
    Ok(String::from_utf8_lossy(&file.bytes).trim().to_owned())
}

impl Api {
    pub(crate) fn of_this_pod() -> Result<Self> {
        let [Ok(host), Ok(port)] = ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(std::env::var)
        else {
            return Err(coded(Code::CONFIG_INVALID, "this command runs only in a Kubernetes pod"));
        };
        let tls = Connector::load(&Path::new(ACCOUNT).join("ca.crt"), None, &[])
            .context(Code::CONFIG_UNREADABLE)?;
        let client = Client::builder().no_proxy().redirect(redirect::Policy::none()).timeout(TIMEOUT);
        Ok(Self {
            client: client.tls_backend_preconfigured(tls.config()).build()?,
            server: format!("https://{host}:{port}"),
            namespace: account_file("namespace")?,
        })
    }

    /// The URL of a StatefulSet.
    pub(crate) fn stateful_set(&self, name: &str) -> String {
        format!("{}/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.server, self.namespace)
    }

    /// The URL of a pod.
    pub(crate) fn pod(&self, name: &str) -> String {
        format!("{}/api/v1/namespaces/{}/pods/{name}", self.server, self.namespace)
    }

    /// The URL of a node.
    pub(crate) fn node(&self, name: &str) -> String {
        format!("{}/api/v1/nodes/{name}", self.server)
    }

    /// Returns null if the object does not exist.
    pub(crate) async fn get(&self, url: &str) -> Result<Value> {
        send(self.client.get(url)).await
    }

    /// Does nothing if the object does not exist.
    pub(crate) async fn change(&self, method: Method, url: &str, body: &Value) -> Result<()> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = self.client.request(method, url).header(header::CONTENT_TYPE, kind);
        send(request.body(body.to_string())).await.map(drop)
    }
}

async fn send(request: RequestBuilder) -> Result<Value> {
    // The kubelet replaces the token before it expires.
    let response =
        request.bearer_auth(account_file("token")?).send().await.context(Code::SERVICE_NOT_READY)?;
    let status = response.status();
    let body = serde_json::from_slice::<Value>(&response.bytes().await.context(Code::SERVICE_NOT_READY)?);
    match status {
        StatusCode::NOT_FOUND => Ok(Value::Null),
        _ if status.is_success() => Ok(body?),
        _ => {
            let message = &body.unwrap_or_default()["message"];
            Err(coded(Code::PRECONDITION_FAILED, format_args!("Kubernetes answered {status}: {message}")))
        }
    }
}
