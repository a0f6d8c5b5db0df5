//! Azure Blob Storage: block blobs in a container.
//!
//! Azure has no multipart uploads that can be listed or aborted; uncommitted blocks just expire after a week.
//! An upload therefore starts by creating a *marker*: an empty blob, which `size` and `list` treat as absent.
//!
//! | Step | Request | Rejected |
//! |---|---|---|
//! | begin | create the marker (`If-None-Match: *`); its ETag is the upload id | after the deadline |
//! | part | Put Block | after the deadline |
//! | complete | Put Block List over the marker (`If-Match`) | without that marker; after the deadline |
//! | uploads | list empty blobs | |
//! | abort | delete the marker (`If-Match`), so its blocks can never be committed | if the ETag differs |
//!
//! A second `begin` finds the marker and resumes that upload, so a key has at most one.

use super::credentials::CachedCredentials;
use super::presigned::{Call, Query, RequestError, Sender, client_options, retry_config};
use super::requests::{self, blob_error, failed, ignore_not_found, payload};
use super::setup::{SetUpError, below, client_settings, variables};
use super::throttle::{ThrottleStats, ThrottledConnector};
use super::{BlobError, BlobStore, ChunkStream, ListedObject, Part, StoreFuture, UploadId};
use crate::config::Config;
use bytes::Bytes;
use futures::FutureExt as _;
use geminga_common::clock::Clock;
use geminga_common::low_priority::LowPriorityPool;
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::signer::Method;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use std::ops::Range;
use std::sync::Arc;

/// The header that selects the block blob type.
const BLOCKS: (&str, &str) = ("x-ms-blob-type", "BlockBlob");

/// The object store backend that keeps objects under a prefix in an Azure container.
pub(super) struct Azure {
    store: MicrosoftAzure,
    pub(super) sender: Sender,
    connector: ThrottledConnector,
    /// The prefix of all blob names in the container. It is empty or ends with a slash.
    prefix: String,
}

/// Returns a hint for error messages if the environment has no credentials.
pub(super) fn credentials_hint(config: &Config) -> Option<String> {
    without_credentials(&from_environment(config))
}

/// Reads settings from the environment, under the names of both `object_store` and the Azure CLI.
fn from_environment(config: &Config) -> MicrosoftAzureBuilder {
    let builder = if config.env_prefix.is_empty() {
        MicrosoftAzureBuilder::from_env()
    } else {
        let settings = client_settings(config, "AZURE_").into_iter();
        settings.fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| builder.with_config(key, value))
    };
    with_cli_variables(builder, &|name| variables(config).remove(name))
}

fn with_cli_variables(
    mut builder: MicrosoftAzureBuilder,
    environment: &dyn Fn(&str) -> Option<String>,
) -> MicrosoftAzureBuilder {
    use AzureConfigKey as Key;
    for (key, name) in [(Key::AccountName, "AZURE_STORAGE_ACCOUNT"), (Key::AccessKey, "AZURE_STORAGE_KEY")] {
        let value = environment(name).filter(|value| !value.is_empty());
        if let (None, Some(value)) = (builder.get_config_value(&key), value) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

fn without_credentials(builder: &MicrosoftAzureBuilder) -> Option<String> {
    use AzureConfigKey as Key;
    let ways = [Key::AccessKey, Key::ClientSecret, Key::FederatedTokenFile, Key::Token];
    let by_cli = builder.get_config_value(&Key::UseAzureCli).is_some_and(|by_cli| by_cli == "true");
    let given = by_cli || ways.iter().any(|key| builder.get_config_value(key).is_some());
    (!given).then(|| {
        ". No credentials are given, so the machine's managed identity is requested from 169.254.169.254. \
         If it has none, set AZURE_STORAGE_ACCOUNT_KEY in the server's environment, or AZURE_TENANT_ID and \
         AZURE_CLIENT_ID with AZURE_CLIENT_SECRET or AZURE_FEDERATED_TOKEN_FILE"
            .to_owned()
    })
}

/// Returns why the Azure account and credentials from the environment cannot be used, or `None` if they can.
fn refused(builder: &MicrosoftAzureBuilder) -> Option<&'static str> {
    let has = |key: AzureConfigKey| builder.get_config_value(&key).is_some();
    if !has(AzureConfigKey::AccountName) {
        return Some("AZURE_STORAGE_ACCOUNT_NAME is not set; set it to the name of the storage account");
    }
    let shared = has(AzureConfigKey::SasKey) && without_credentials(builder).is_some();
    shared.then_some(
        "a shared access signature (AZURE_STORAGE_SAS_TOKEN) is not supported, because each write is signed \
         with its own expiry; use the account key, a service principal, a workload identity or a managed \
         identity",
    )
}

impl Azure {
    pub(super) fn open(
        config: &Config,
        container: &str,
        prefix: &str,
        clock: Arc<dyn Clock>,
        connector: ThrottledConnector,
        pool: LowPriorityPool,
    ) -> Result<Self, SetUpError> {
        let options = client_options(&config.endpoint);
        let mut builder = from_environment(config);
        if let Some(why) = refused(&builder) {
            return Err(SetUpError::Credentials(why.to_owned()));
        }
        builder = builder
            .with_http_connector(connector.clone())
            .with_container_name(container)
            .with_client_options(options.clone())
            .with_retry(retry_config())
            // An emulator is configured like any other endpoint.
            .with_use_emulator(false);
        if !config.endpoint.is_empty() {
            builder = builder.with_endpoint(config.endpoint.trim_end_matches('/').to_owned());
        }
        let refused = |error| SetUpError::Client(config.location(), error);
        let source = builder.clone().build().map_err(refused)?;
        let credentials = CachedCredentials::wrap(source.credentials(), pool);
        let store = builder.with_credentials(credentials).build().map_err(refused)?;
        let signer = Arc::new(store.clone());
        let sender = Sender::new(signer, (&connector, &options), clock, Query::Added).map_err(refused)?;
        Ok(Self { store, sender, connector, prefix: below(prefix) })
    }

    pub(super) fn path(&self, key: &str) -> Path {
        Path::from(format!("{}{key}", self.prefix))
    }

    /// Returns the ETag of the existing marker: the empty blob that stands for an upload in progress.
    async fn marker(&self, key: &str) -> Result<String, BlobError> {
        let found = self.store.head(&self.path(key)).await.map_err(|error| blob_error(key, error))?;
        match found.e_tag {
            Some(tag) if found.size == 0 => Ok(tag),
            _ => Err(failed(key, "cannot start an upload: the object already exists")),
        }
    }

    /// Deletes a blob. With `tag`, deletes it only if its ETag matches.
    async fn delete(&self, key: &str, tag: Option<&str>) -> Result<(), BlobError> {
        let mut call = Call::new(Method::DELETE, key, self.path(key), self.sender.soon_ms());
        call.headers = tag.map(|tag| ("if-match", quoted(tag))).into_iter().collect();
        match self.sender.call(call).await {
            // The empty blob that marked the upload is gone, or the finished object has replaced it.
            Err(RequestError { status: 412, .. }) if tag.is_some() => Ok(()),
            deleted => ignore_not_found(deleted.map(drop).map_err(BlobError::from)),
        }
    }
}

/// Builds an upload id from the upload's deadline and the ETag of its marker blob. Ids that come from a
/// listing have only the ETag.
fn named(until_ms: u64, tag: &str) -> UploadId {
    UploadId(format!("{until_ms}:{}", tag.trim_matches('"')))
}

fn tag(upload: &UploadId) -> &str {
    upload.0.split_once(':').map_or(&upload.0, |(_, tag)| tag)
}

fn until_ms(key: &str, upload: &UploadId) -> Result<u64, BlobError> {
    let until_ms = upload.0.split_once(':').and_then(|(until_ms, _)| until_ms.parse().ok());
    until_ms.ok_or_else(|| failed(key, "cannot continue an upload that another process started"))
}

fn quoted(tag: &str) -> String {
    format!("\"{tag}\"")
}

/// Returns the block id of a part. Azure requires base64 strings of equal length; eight digits are valid
/// base64.
fn block(number: usize) -> String {
    format!("{number:08}")
}

impl BlobStore for Azure {
    fn throttled(&self) -> ThrottleStats {
        self.connector.stats()
    }

    fn create<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>) -> StoreFuture<'a, bool> {
        requests::create(&self.store, self.path(key), key, bytes)
    }

    fn get_small<'a>(&'a self, key: &'a str) -> StoreFuture<'a, Bytes> {
        requests::get_small(&self.store, self.path(key), key)
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Vec<Bytes>, until_ms: u64) -> StoreFuture<'a, ()> {
        async move {
            let mut call = Call::new(Method::PUT, key, self.path(key), until_ms);
            call.headers = vec![(BLOCKS.0, BLOCKS.1.to_owned())];
            call.body = payload(bytes);
            self.sender.call(call).await?;
            Ok(())
        }
        .boxed()
    }

    fn begin<'a>(&'a self, key: &'a str, until_ms: u64) -> StoreFuture<'a, UploadId> {
        async move {
            let mut call = Call::new(Method::PUT, key, self.path(key), until_ms);
            call.headers = vec![(BLOCKS.0, BLOCKS.1.to_owned()), ("if-none-match", "*".to_owned())];
            let tag = match self.sender.call(call).await {
                Ok(response) => {
                    let tag = response.headers.get("etag").and_then(|tag| tag.to_str().ok());
                    tag.ok_or_else(|| failed(key, "the response to the upload marker has no ETag"))?
                        .to_owned()
                }
                // The blob exists, so an earlier `begin` probably succeeded and its response was lost.
                Err(RequestError { status: 409 | 412, .. }) => self.marker(key).await?,
                Err(failure) => return Err(failure.into()),
            };
            Ok(named(until_ms, &tag))
        }
        .boxed()
    }

    fn part<'a>(
        &'a self,
        key: &'a str,
        upload: &'a UploadId,
        number: usize,
        bytes: Vec<Bytes>,
    ) -> StoreFuture<'a, Part> {
        async move {
            let mut call = Call::new(Method::PUT, key, self.path(key), until_ms(key, upload)?);
            call.query = vec![("comp", "block".to_owned()), ("blockid", block(number))];
            call.body = payload(bytes);
            self.sender.call(call).await?;
            Ok(Part(block(number)))
        }
        .boxed()
    }

    fn complete<'a>(&'a self, key: &'a str, upload: &'a UploadId, parts: Vec<Part>) -> StoreFuture<'a, ()> {
        async move {
            let mut call = Call::new(Method::PUT, key, self.path(key), until_ms(key, upload)?);
            call.query = vec![("comp", "blocklist".to_owned())];
            call.headers = vec![("if-match", quoted(tag(upload)))];
            let blocks: String =
                parts.iter().map(|part| format!("<Uncommitted>{}</Uncommitted>", part.0)).collect();
            call.body =
                format!("<?xml version=\"1.0\" encoding=\"utf-8\"?><BlockList>{blocks}</BlockList>").into();
            self.sender.call(call).await?;
            Ok(())
        }
        .boxed()
    }

    /// Reports an empty blob as not found: it only marks an upload in progress. Objects are never empty.
    fn size<'a>(&'a self, key: &'a str) -> StoreFuture<'a, u64> {
        async move {
            match requests::size(&self.store, self.path(key), key).await? {
                0 => Err(BlobError::NotFound(key.to_owned())),
                size => Ok(size),
            }
        }
        .boxed()
    }

    fn range<'a>(&'a self, key: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        requests::range(&self.store, self.path(key), key, range)
    }

    fn stream_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> ChunkStream<'a> {
        requests::stream_range(&self.store, self.path(key), key, range)
    }

    fn uploads<'a>(&'a self, prefix: &'a str) -> StoreFuture<'a, Vec<(String, UploadId)>> {
        async move {
            let below = format!("{}{prefix}", self.prefix);
            // `object_store` omits a blob whose name equals the prefix, so list with a shorter one.
            let shorter = below.strip_suffix(|last| last != '/').unwrap_or(&below);
            let mut found = Vec::new();
            let mut options = PaginatedListOptions::default();
            loop {
                let page = self.store.list_paginated(Some(shorter), options).await;
                let page = page.map_err(|error| blob_error(prefix, error))?;
                let markers = page.result.objects.into_iter().filter(|found| found.size == 0);
                for ObjectMeta { location, e_tag, .. } in markers {
                    let Some(key) = location.as_ref().strip_prefix(&self.prefix) else { continue };
                    if key.starts_with(prefix) {
                        let tag = e_tag.unwrap_or_default();
                        found.push((key.to_owned(), UploadId(tag.trim_matches('"').to_owned())));
                    }
                }
                if page.page_token.is_none() {
                    return Ok(found);
                }
                options = PaginatedListOptions { page_token: page.page_token, ..Default::default() };
            }
        }
        .boxed()
    }

    fn abort<'a>(&'a self, key: &'a str, upload: &'a UploadId) -> StoreFuture<'a, ()> {
        self.delete(key, Some(tag(upload))).boxed()
    }

    fn remove<'a>(&'a self, key: &'a str) -> StoreFuture<'a, ()> {
        self.delete(key, None).boxed()
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ListedObject>> {
        // The Azurite emulator ignores a listing's start offset, so filter here too.
        let behind = after.map(|after| self.path(after));
        let is_object = move |found: &ObjectMeta| {
            found.size > 0 && behind.as_ref().is_none_or(|behind| found.location > *behind)
        };
        requests::list(&self.store, &self.prefix, prefix, after, limit, is_object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_variable_names_work_and_a_sas_token_is_rejected() {
        let environment = |name: &str| name.strip_prefix("AZURE_STORAGE_").map(str::to_lowercase);
        let builder = with_cli_variables(MicrosoftAzureBuilder::new(), &environment);
        let value = |key| builder.get_config_value(&key);
        assert_eq!(value(AzureConfigKey::AccountName).as_deref(), Some("account"));
        assert_eq!(value(AzureConfigKey::AccessKey).as_deref(), Some("key"));
        assert_eq!((refused(&builder), without_credentials(&builder)), (None, None));
        let own = with_cli_variables(MicrosoftAzureBuilder::new().with_account("own"), &environment);
        assert_eq!(own.get_config_value(&AzureConfigKey::AccountName).as_deref(), Some("own"));

        let nothing = MicrosoftAzureBuilder::new();
        assert!(refused(&nothing).unwrap().starts_with("AZURE_STORAGE_ACCOUNT_NAME is not set"));
        let identity = nothing.with_account("a");
        assert_eq!(refused(&identity), None);
        assert!(without_credentials(&identity).unwrap().contains("169.254.169.254"));
        let shared = identity.with_config(AzureConfigKey::SasKey, "sig=secret");
        assert!(refused(&shared).unwrap().starts_with("a shared access signature"));
        assert_eq!(refused(&shared.with_access_key("a2V5")), None);
    }

    #[test]
    fn only_the_uploaders_id_carries_the_deadline() {
        let upload = named(5, "\"0x8D\"");
        assert_eq!((tag(&upload), until_ms("k", &upload)), ("0x8D", Ok(5)));
        let listed = UploadId("0x8D".to_owned());
        assert_eq!(tag(&listed), "0x8D");
        assert!(matches!(until_ms("k", &listed), Err(BlobError::Failed { .. })));
    }
}
