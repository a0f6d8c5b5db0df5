//! The client of an external REST catalog. A topic's table is in the namespace `TENANT.NAMESPACE` there.

use crate::error::{Result, TableError};
use bytes::Bytes;
use geminga_broker_rules::TablesConfig;
use geminga_common::error::with_causes;
use geminga_common::names::{TopicName, percent_encode};
use geminga_common::watched_files::File;
use parking_lot::Mutex;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// How much of an error's body is reported.
const EXCERPT_BYTES: usize = 300;

/// What the catalog's `config` and its token endpoint have answered.
#[derive(Clone)]
struct Session {
    client: Client,
    /// The URL of the namespaces.
    url: String,
    oauth_token: Option<String>,
}

pub(crate) struct ExternalCatalog {
    config: TablesConfig,
    /// It is dropped after a failure, because the token may have expired.
    session: Mutex<Option<Session>>,
}

#[derive(Deserialize)]
struct LoadedTable<'a> {
    #[serde(borrow)]
    metadata: &'a RawValue,
}

fn error(reason: impl Into<String>) -> TableError {
    TableError::Catalog(reason.into())
}

fn malformed(reason: serde_json::Error) -> TableError {
    error(format!("sent an invalid answer: {reason}"))
}

/// Fails unless the status is a success, or is `expected`.
async fn send(request: RequestBuilder, expected: &[StatusCode]) -> Result<(StatusCode, Bytes)> {
    let unreachable =
        |cause: reqwest::Error| error(format!("did not answer: {}", with_causes(cause.without_url())));
    let response = request.send().await.map_err(unreachable)?;
    let status = response.status();
    let body = response.bytes().await.map_err(unreachable)?;
    if status.is_success() || expected.contains(&status) {
        return Ok((status, body));
    }
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let text = json["error"]["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
    Err(error(format!("answered {status}: {:?}", &text[..text.floor_char_boundary(EXCERPT_BYTES)])))
}

fn tables_path(topic: &TopicName) -> String {
    let levels = [topic.tenant().as_str(), topic.namespace().local()];
    format!("/{}/tables", levels.map(percent_encode).join("%1F"))
}

fn table_path(topic: &TopicName) -> String {
    format!("{}/{}", tables_path(topic), percent_encode(topic.local()))
}

impl ExternalCatalog {
    pub(crate) fn new(config: &TablesConfig) -> Self {
        Self { config: config.clone(), session: Mutex::default() }
    }

    fn credential(&self) -> Result<Option<String>> {
        let path = &self.config.catalog_credential_file;
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let file = File::read(path).map_err(|cause| error(format!("needs its credential: {cause}")))?;
        Ok(Some(String::from_utf8_lossy(&file.utf8()).trim().to_owned()))
    }

    async fn fetch_oauth_token(&self, client: &Client) -> Result<String> {
        let credential = self.credential()?.unwrap_or_default();
        let (id, secret) = credential
            .split_once(':')
            .ok_or_else(|| error("needs CLIENT_ID:SECRET in tables.catalog_credential_file"))?;
        let scope = self.config.catalog_oauth_scope.as_str();
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", id),
            ("client_secret", secret),
            ("scope", scope),
        ];
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = client
            .post(&self.config.catalog_oauth_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let answer: Value =
            serde_json::from_slice(&send(request.body(form), &[]).await?.1).map_err(malformed)?;
        answer["access_token"].as_str().map(str::to_owned).ok_or_else(|| error("sent no access token"))
    }

    fn request(&self, session: &Session, method: Method, path: &str) -> Result<RequestBuilder> {
        let request = session.client.request(method, format!("{}{path}", session.url));
        let token = match &session.oauth_token {
            Some(token) => Some(token.clone()),
            None => self.credential()?,
        };
        Ok(token.into_iter().fold(request, RequestBuilder::bearer_auth))
    }

    async fn connect(&self) -> Result<Session> {
        let TablesConfig { catalog_url, catalog_warehouse, catalog_oauth_url, .. } = &self.config;
        if catalog_url.is_empty() {
            return Err(error("has this table, but tables.catalog_url is not set"));
        }
        // A request fails if the catalog has just closed its idle connection, and a commit must not be repeated.
        let mut builder = Client::builder()
            .pool_max_idle_per_host(0)
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(SILENCE_MAX);
        if ![catalog_url, catalog_oauth_url].iter().any(|url| url.starts_with("https:")) {
            // A machine without CA certificates must not fail here.
            builder = builder.tls_certs_only([]);
        }
        let client =
            builder.build().map_err(|cause| error(format!("has no client: {}", with_causes(cause))))?;
        let oauth_token =
            if catalog_oauth_url.is_empty() { None } else { Some(self.fetch_oauth_token(&client).await?) };
        let mut session =
            Session { client, url: format!("{}/v1", catalog_url.trim_end_matches('/')), oauth_token };
        let query = if catalog_warehouse.is_empty() {
            String::new()
        } else {
            format!("?warehouse={}", percent_encode(catalog_warehouse))
        };
        let (_, body) = send(self.request(&session, Method::GET, &format!("/config{query}"))?, &[]).await?;
        let settings: Value = serde_json::from_slice(&body).map_err(malformed)?;
        if let Some(prefix) =
            settings["overrides"]["prefix"].as_str().or(settings["defaults"]["prefix"].as_str())
        {
            session.url += &format!("/{prefix}");
        }
        session.url += "/namespaces";
        Ok(session)
    }

    /// `path` follows that of the namespaces. Returns the body, or `None` for the status `refusal`.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        refusal: StatusCode,
    ) -> Result<Option<Bytes>> {
        loop {
            let known = self.session.lock().clone();
            // A token that has expired is replaced once.
            let expected = [refusal, if known.is_some() { StatusCode::UNAUTHORIZED } else { refusal }];
            let session = match known {
                Some(session) => session,
                None => self.connect().await?,
            };
            let request =
                self.request(&session, method.clone(), path)?.header(CONTENT_TYPE, "application/json");
            let answer = send(request.body(body.clone()), &expected).await;
            let is_usable = answer.as_ref().is_ok_and(|(status, _)| *status != StatusCode::UNAUTHORIZED);
            *self.session.lock() = is_usable.then_some(session);
            let (status, body) = answer?;
            if is_usable {
                return Ok((status != refusal).then_some(body));
            }
        }
    }

    /// The table's metadata, if the catalog has a table of this name.
    pub(crate) async fn load(&self, topic: &TopicName) -> Result<Option<Bytes>> {
        let Some(body) =
            self.call(Method::GET, &table_path(topic), Bytes::new(), StatusCode::NOT_FOUND).await?
        else {
            return Ok(None);
        };
        let table: LoadedTable<'_> = serde_json::from_slice(&body).map_err(malformed)?;
        Ok(Some(body.slice_ref(table.metadata.get().as_bytes())))
    }

    /// Creates the table and its namespace. Returns false if the table exists.
    pub(crate) async fn create(&self, topic: &TopicName, request: &[u8]) -> Result<bool> {
        let levels = [topic.tenant().as_str(), topic.namespace().local()];
        for namespace in [&levels[..1], &levels] {
            let body = json!({ "namespace": namespace, "properties": {} }).to_string();
            self.call(Method::POST, "", body.into(), StatusCode::CONFLICT).await?;
        }
        let mut request: Value = serde_json::from_slice(request).map_err(crate::error::failed)?;
        request["name"] = topic.local().into();
        let created = self
            .call(Method::POST, &tables_path(topic), request.to_string().into(), StatusCode::CONFLICT)
            .await?;
        Ok(created.is_some())
    }

    /// Returns false if a requirement of the commit has failed.
    pub(crate) async fn commit(&self, topic: &TopicName, request: Bytes) -> Result<bool> {
        Ok(self.call(Method::POST, &table_path(topic), request, StatusCode::CONFLICT).await?.is_some())
    }

    /// Drops the table of this name, if it is the one at `location`.
    pub(crate) async fn drop(&self, topic: &TopicName, location: &str) -> Result<()> {
        let Some(metadata) = self.load(topic).await? else { return Ok(()) };
        if location_of(&metadata)? == location {
            self.call(Method::DELETE, &table_path(topic), Bytes::new(), StatusCode::NOT_FOUND).await?;
        }
        Ok(())
    }
}

/// The location in a table's metadata, without a final slash.
pub(crate) fn location_of(metadata: &[u8]) -> Result<String> {
    #[derive(Deserialize)]
    struct Metadata {
        location: String,
    }
    Ok(serde_json::from_slice::<Metadata>(metadata)
        .map_err(malformed)?
        .location
        .trim_end_matches('/')
        .to_owned())
}
