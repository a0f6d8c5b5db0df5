//! A client of the Schema Registry at a mirror's source. It reads one context, and obeys rate limits.

use super::link::Link;
use anyhow::{Context as _, Result, bail, ensure};
use geminga_api::mirrors::MirrorRegistry;
use geminga_broker_schema::subjects::{Compatibility, Format, Reference};
use geminga_common::names::percent_encode;
use geminga_common::retry::Backoff;
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Client, Response, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 16 << 20;
/// Confluent Cloud allows 75 reads a second, which the mirror shares with applications.
const READ_INTERVAL: Duration = Duration::from_millis(25);
/// For a request that the registry has throttled, unless it names a longer time.
const THROTTLED: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
const THROTTLED_ATTEMPTS: usize = 10;
/// A list of this many subjects may be only the first page.
const PAGE_MIN: usize = 1000;
/// A page of schemas includes their texts.
const SCHEMAS_PER_PAGE: usize = 250;
const SUBJECTS_MAX: usize = 500_000;
const DEFAULT_CONTEXT: &str = ".";

/// The earliest time of the next paced read. No paced read starts while it is locked.
pub(super) type Pace = Mutex<Option<Instant>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RemoteVersion {
    pub(super) id: u32,
    pub(super) guid: Option<String>,
    pub(super) schema: String,
    pub(super) schema_type: Option<Format>,
    pub(super) references: Option<Vec<Reference>>,
    pub(super) rule_set: Option<HashMap<String, serde_json::Value>>,
    #[serde(skip)]
    pub(super) is_deleted: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemoteConfig {
    compatibility_level: Option<Compatibility>,
}

#[derive(Deserialize)]
struct RemoteUse {
    subject: String,
}

#[derive(Deserialize)]
struct ListedVersion {
    subject: String,
    version: u32,
    id: u32,
}

/// Identifies the newest version of a subject.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Latest {
    pub(super) number: u32,
    pub(super) id: u32,
}

/// The subjects of the source, including soft deleted ones.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) subjects: BTreeSet<String>,
    /// The other contexts that have subjects. Each has its own ids, so they cannot share a namespace.
    pub(super) other_contexts: BTreeSet<String>,
}

pub(super) struct Registry<'a> {
    client: Client,
    settings: &'a MirrorRegistry,
    context: &'a str,
    pace: Option<&'a Pace>,
}

impl<'a> Registry<'a> {
    /// `None` if the mirror copies no schemas.
    pub(super) fn of(link: &'a Link, pace: Option<&'a Pace>) -> Result<Option<Self>> {
        let Some(settings) = &link.stored.settings.schema_registry else { return Ok(None) };
        let url = Url::parse(&settings.url).ok().filter(|it| {
            matches!(it.scheme(), "http" | "https") && it.username().is_empty() && it.password().is_none()
        });
        let url = url.context("the registry's URL must start with http:// or https://, and have no login")?;
        let mut builder =
            Client::builder().timeout(REQUEST_TIMEOUT).redirect(reqwest::redirect::Policy::none()).no_proxy();
        let ca = link.stored.settings.tls.as_ref().and_then(|it| it.ca.as_deref());
        if ca.is_some() || url.scheme() == "http" {
            builder =
                builder.tls_certs_only(Certificate::from_pem_bundle(ca.unwrap_or_default().as_bytes())?);
        }
        let named = settings.url.trim_end_matches('/').rsplit_once("/contexts/");
        let context = named.map(|(_, name)| name).filter(|it| it.starts_with('.')).unwrap_or(DEFAULT_CONTEXT);
        Ok(Some(Self { client: builder.build()?, settings, context, pace }))
    }

    /// A subject's name without its context, or else the other context that it belongs to.
    pub(super) fn unqualified<'n>(&self, subject: &'n str) -> Result<&'n str, &'n str> {
        let qualified = subject.strip_prefix(':').filter(|it| it.starts_with('.'));
        match qualified.and_then(|it| it.split_once(':')) {
            Some((context, name)) if context == self.context => Ok(name),
            Some((context, _)) => Err(context),
            None => Ok(subject),
        }
    }

    async fn send(&self, path: &str) -> Result<Response> {
        if let Some(pace) = self.pace {
            let mut next = pace.lock().await;
            sleep_until(next.unwrap_or_else(Instant::now)).await;
            *next = Some(Instant::now() + READ_INTERVAL);
        }
        let MirrorRegistry { url, username, password } = self.settings;
        let mut request = self.client.get(format!("{}/{path}", url.trim_end_matches('/')));
        if let Some(username) = username {
            request = request.basic_auth(username, password.as_ref());
        }
        Ok(request.send().await?)
    }

    async fn send_until_admitted(&self, path: &str) -> Result<Response> {
        let mut retries = THROTTLED.start();
        for _ in 1..THROTTLED_ATTEMPTS {
            let response = self.send(path).await?;
            if response.status() != StatusCode::TOO_MANY_REQUESTS {
                return Ok(response);
            }
            let seconds = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
            sleep(Duration::from_secs(seconds.unwrap_or(0)).clamp(retries.next_delay(), THROTTLED.max)).await;
        }
        self.send(path).await
    }

    /// `None` if there is no such resource.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let mut response = self.send_until_admitted(path).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => bail!("the source's registry answers {status} for {path}"),
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            ensure!(
                body.len() <= BODY_BYTES_MAX,
                "the registry's answer for {path} exceeds {BODY_BYTES_MAX} bytes"
            );
        }
        serde_json::from_slice(&body)
            .map(Some)
            .ok()
            .with_context(|| format!("the registry's answer for {path} is malformed"))
    }

    pub(super) async fn list(&self) -> Result<Listing> {
        let mut names = BTreeSet::new();
        loop {
            let offset = names.len();
            let page = self.get::<Vec<String>>(&format!("subjects?deleted=true&offset={offset}")).await?;
            names.extend(page.context("the registry's URL has no list of subjects")?);
            ensure!(names.len() <= SUBJECTS_MAX, "the registry has more than {SUBJECTS_MAX} subjects");
            // Some registries ignore the offset.
            if names.len() - offset < PAGE_MIN {
                break;
            }
        }
        let mut listing = Listing::default();
        for name in &names {
            match self.unqualified(name) {
                Ok(subject) => listing.subjects.insert(subject.to_owned()),
                Err(context) => listing.other_contexts.insert(context.to_owned()),
            };
        }
        Ok(listing)
    }

    /// The newest version of each subject, including soft deleted ones.
    pub(super) async fn latest_versions(&self) -> Result<HashMap<String, Latest>> {
        let mut all = HashMap::new();
        let mut offset = 0;
        loop {
            let path =
                format!("schemas?latestOnly=true&deleted=true&offset={offset}&limit={SCHEMAS_PER_PAGE}");
            let page: Vec<ListedVersion> =
                self.get(&path).await?.context("the registry has no list of schemas")?;
            offset += page.len();
            ensure!(offset <= SUBJECTS_MAX, "the registry has more than {SUBJECTS_MAX} subjects");
            let known = all.len();
            all.extend(page.into_iter().map(|it| (it.subject, Latest { number: it.version, id: it.id })));
            // Some registries ignore the offset, or shorten the page.
            if all.len() == known {
                break;
            }
        }
        Ok(all
            .iter()
            .filter_map(|(name, latest)| Some((self.unqualified(name).ok()?.to_owned(), *latest)))
            .collect())
    }

    /// The version numbers of a subject, including soft deleted ones.
    pub(super) async fn numbers(&self, subject: &str) -> Result<BTreeSet<u32>> {
        let path = format!("subjects/{}/versions?deleted=true", percent_encode(subject));
        Ok(self.get(&path).await?.unwrap_or_default())
    }

    pub(super) async fn version(&self, subject: &str, number: u32) -> Result<Option<RemoteVersion>> {
        let path = format!("subjects/{}/versions/{number}", percent_encode(subject));
        if let Some(version) = self.get(&path).await? {
            return Ok(Some(version));
        }
        let hidden = self.get::<RemoteVersion>(&format!("{path}?deleted=true")).await?;
        Ok(hidden.map(|version| RemoteVersion { is_deleted: true, ..version }))
    }

    /// The subjects that have the schema with this id.
    pub(super) async fn subjects_of(&self, id: u32) -> Result<Vec<String>> {
        let uses: Vec<RemoteUse> =
            self.get(&format!("schemas/ids/{id}/versions?deleted=true")).await?.unwrap_or_default();
        Ok(uses.iter().filter_map(|it| self.unqualified(&it.subject).ok()).map(str::to_owned).collect())
    }

    /// The compatibility level that a subject or the whole context sets.
    pub(super) async fn level(&self, subject: Option<&str>) -> Result<Option<Compatibility>> {
        let path = subject.map_or("config".to_owned(), |it| format!("config/{}", percent_encode(it)));
        Ok(self.get::<RemoteConfig>(&path).await?.and_then(|it| it.compatibility_level))
    }
}
