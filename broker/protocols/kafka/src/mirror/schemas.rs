//! Copies the subjects of the source's Schema Registry, with their ids, version numbers and compatibility levels.

use super::link::Link;
use anyhow::{Context as _, Result, bail, ensure};
use geminga_broker_catalog::mirrors::MirrorRegistry;
use geminga_broker_schema::subjects::{
    Compatibility, Format, Imported, Reference, Schema, Selector, Subjects, deletion, registration, settings,
};
use geminga_common::names::percent_encode;
use reqwest::{Certificate, Client, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 16 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemoteVersion {
    subject: String,
    version: u32,
    id: u32,
    schema: String,
    schema_type: Option<Format>,
    references: Option<Vec<Reference>>,
    rule_set: Option<HashMap<String, serde_json::Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RemoteConfig {
    compatibility_level: Option<Compatibility>,
}

pub(super) struct Registry<'a> {
    client: Client,
    settings: &'a MirrorRegistry,
}

impl<'a> Registry<'a> {
    /// `None` if the mirror copies no schemas.
    pub(super) fn of(link: &'a Link) -> Result<Option<Self>> {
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
        Ok(Some(Self { client: builder.build()?, settings }))
    }

    /// `None` if there is no such resource.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>> {
        let MirrorRegistry { url, username, password } = self.settings;
        let mut request = self.client.get(format!("{}/{path}", url.trim_end_matches('/')));
        if let Some(username) = username {
            request = request.basic_auth(username, password.as_ref());
        }
        let (mut response, mut body) = (request.send().await?, Vec::new());
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => bail!("the source's registry answers {status} for {path}"),
        }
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

    pub(super) async fn subjects(&self) -> Result<Vec<String>> {
        self.get("subjects?deleted=true").await?.context("the registry's URL has no list of subjects")
    }

    async fn copy_level(&self, own: &Subjects, subject: Option<&str>) -> Result<()> {
        let path = subject.map_or("config".to_owned(), |it| format!("config/{}", percent_encode(it)));
        let level = self.get::<RemoteConfig>(&path).await?.and_then(|it| it.compatibility_level);
        if level.is_some() && settings::settings(own, subject).await?.compatibility != level {
            settings::configure(own, subject, false, &|it| it.compatibility = level).await?;
        }
        Ok(())
    }

    /// Adds what is missing here. It deletes nothing that was copied before, and fails only for the subjects that matter.
    pub(super) async fn copy(&self, link: &Link, matters: &(dyn Fn(&str) -> bool + Sync)) -> Result<()> {
        let (_, admin) = link.creator().await?;
        let own = admin.schemas().subjects(admin.namespaces(), link.namespace());
        let known: HashMap<_, _> = own.list("").await?.into_iter().collect();
        let (mut missing, mut hidden) = (Vec::new(), Vec::new());
        self.copy_level(&own, None).await?;
        for subject in self.subjects().await? {
            let path = format!("subjects/{}/versions", percent_encode(&subject));
            let mut numbers: Vec<u32> = self.get(&format!("{path}?deleted=true")).await?.unwrap_or_default();
            numbers.retain(|number| {
                !known.get(&subject).is_some_and(|all| all.iter().any(|it| it.number == *number))
            });
            let visible: Vec<u32> =
                if numbers.is_empty() { Vec::new() } else { self.get(&path).await?.unwrap_or_default() };
            for number in numbers {
                missing.extend(self.get::<RemoteVersion>(&format!("{path}/{number}?deleted=true")).await?);
                hidden.extend((!visible.contains(&number)).then(|| (subject.clone(), number)));
            }
            self.copy_level(&own, Some(&subject)).await?;
        }
        let imported = import(&own, missing, matters).await;
        // Old records may still use the id of a soft deleted version.
        for (subject, number) in hidden.into_iter().rev() {
            let _stays_while_it_is_referenced =
                deletion::delete(&own, &subject, Some(Selector::Number(number)), false).await;
        }
        imported
    }
}

async fn register(own: &Subjects, it: &RemoteVersion) -> Result<()> {
    let has_rules =
        it.rule_set.iter().flatten().any(|(_, rules)| rules.as_array().is_some_and(|it| !it.is_empty()));
    ensure!(!has_rules, "it has rules, which serializers would no longer apply");
    let (format, references) =
        (it.schema_type.unwrap_or_default(), it.references.clone().unwrap_or_default());
    let schema = Schema { format, text: it.schema.clone(), references, guid: String::new() };
    let imported = Imported { id: Some(it.id), number: Some(it.version), is_copy: true };
    Ok(registration::register(own, &it.subject, schema, imported).await.map(drop)?)
}

/// Repeats the versions that fail while others succeed, because those may be their references.
async fn import(
    own: &Subjects,
    mut missing: Vec<RemoteVersion>,
    matters: &(dyn Fn(&str) -> bool + Sync),
) -> Result<()> {
    missing.sort_by_key(|it| (it.id, it.version));
    loop {
        let (count, mut outcome) = (missing.len(), Ok(()));
        for it in std::mem::take(&mut missing) {
            if let Err(error) = register(own, &it).await {
                if matters(&it.subject) {
                    outcome = outcome.and(
                        Err(error)
                            .with_context(|| format!("version {} of subject {:?}", it.version, it.subject)),
                    );
                }
                missing.push(it);
            }
        }
        if missing.is_empty() || missing.len() == count {
            return outcome;
        }
    }
}
