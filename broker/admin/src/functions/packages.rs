//! The list of a namespace's packages. A package is added after its contents are stored, and removed before they are
//! deleted, so a crash can only leave contents without a package.

use super::contents::{self, Contents};
use super::table;
use crate::api::ApiError;
use crate::function_table::Operation;
use crate::function_table::row::{PACKAGE_PREFIX, Row};
use crate::response::{RestError, RestResult};
use crate::state::Rest;
use geminga_api::functions::{FunctionKind, PackageMetadata};
use geminga_broker_catalog::{DomainMode, reserved};
use geminga_common::names::NamespaceName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

const METADATA_BYTES_MAX: usize = 16 << 10;
/// Contents of this age that no package names are deleted. An upload must take less than half of it.
const ORPHAN_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// The name and the version have no `/` and no `@`.
#[derive(Clone)]
pub(crate) struct PackageName {
    pub(crate) kind: FunctionKind,
    pub(crate) namespace: NamespaceName,
    pub(crate) name: String,
    pub(crate) version: String,
}

impl fmt::Display for PackageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/{}@{}", self.kind, self.namespace, self.name, self.version)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Package {
    pub(crate) contents: Contents,
    pub(crate) metadata: PackageMetadata,
}

impl Package {
    fn encode(&self) -> RestResult<Vec<u8>> {
        let stored = serde_json::to_vec(self).ok().filter(|stored| stored.len() <= METADATA_BYTES_MAX);
        stored.ok_or_else(|| {
            RestError::invalid(format_args!(
                "the package's metadata exceeds the limit of {METADATA_BYTES_MAX} bytes"
            ))
        })
    }

    fn decode(row: &Row) -> RestResult<Self> {
        let unreadable = |error| ApiError::Internal(format!("the record of a package is malformed: {error}"));
        Ok(serde_json::from_slice(&row.value).map_err(unreadable)?)
    }
}

/// The packages of a namespace whose paths, `KIND/NAME/VERSION`, start with `prefix`, and the rest of each path.
pub(crate) async fn list(
    rest: &Rest,
    namespace: &NamespaceName,
    prefix: &str,
) -> RestResult<Vec<(String, Package)>> {
    let prefix = format!("{PACKAGE_PREFIX}{prefix}");
    let rows = table::call(rest, &table::shard(namespace, PACKAGE_PREFIX), &prefix, Operation::List).await?;
    rows.into_iter().map(|(mut key, row)| Ok((key.split_off(prefix.len()), Package::decode(&row)?))).collect()
}

impl PackageName {
    async fn row(&self, rest: &Rest, operation: Operation) -> RestResult<Option<Row>> {
        let key = format!("{PACKAGE_PREFIX}{}/{}/{}", self.kind, self.name, self.version);
        table::one(rest, &table::shard(&self.namespace, PACKAGE_PREFIX), &key, operation).await
    }

    async fn existing_row(&self, rest: &Rest) -> RestResult<Row> {
        let missing = || RestError::not_found(format!("Package '{self}' does not exist"));
        self.row(rest, Operation::Get).await?.ok_or_else(missing)
    }

    pub(crate) async fn get(&self, rest: &Rest) -> RestResult<Package> {
        Package::decode(&self.existing_row(rest).await?)
    }

    /// Adds the package. If it is refused, its contents are deleted.
    pub(crate) async fn create(&self, rest: &Rest, package: Package) -> RestResult<()> {
        let created = self.insert(rest, &package).await;
        match &created {
            Ok(()) => delete_orphans(rest, &self.namespace).await,
            Err(error) if error.status.is_client_error() => {
                contents::discard(rest, &self.namespace, &package.contents.id).await;
            }
            // The package may have been added.
            Err(_) => {}
        }
        created
    }

    async fn insert(&self, rest: &Rest, package: &Package) -> RestResult<()> {
        if package.contents.id < id_before(rest, ORPHAN_AGE / 2) {
            return Err(RestError::invalid("the upload has taken more than a day"));
        }
        let stored = package.encode()?;
        match self.row(rest, Operation::Create(stored.clone())).await? {
            Some(row) if row.value == stored => Ok(()),
            _ => Err(RestError::conflict(format!("Package '{self}' already exists"))),
        }
    }

    pub(crate) async fn describe(&self, rest: &Rest, metadata: PackageMetadata) -> RestResult<()> {
        let old = self.existing_row(rest).await?;
        let new = Package { metadata, ..Package::decode(&old)? }.encode()?;
        match self.row(rest, Operation::Replace(old.value, new.clone())).await? {
            Some(row) if row.value == new => Ok(()),
            _ => {
                Err(RestError::conflict(format!("Package '{self}' was changed at the same time. Try again")))
            }
        }
    }

    pub(crate) async fn delete(&self, rest: &Rest) -> RestResult<()> {
        self.existing_row(rest).await?;
        if let Some(row) = self.row(rest, Operation::Delete).await? {
            contents::discard(rest, &self.namespace, &Package::decode(&row)?.contents.id).await;
        }
        Ok(())
    }
}

fn id_before(rest: &Rest, age: Duration) -> String {
    contents::id_at(rest.clock.wall_ms().saturating_sub(age.as_millis() as u64))
}

async fn delete_orphans(rest: &Rest, namespace: &NamespaceName) {
    let Ok(topics) = rest.namespaces.topics(namespace, DomainMode::Persistent).await else { return };
    let Ok(packages) = list(rest, namespace, "").await else { return };
    let named: BTreeSet<_> = packages.iter().map(|(_, package)| package.contents.id.as_str()).collect();
    let newest = id_before(rest, ORPHAN_AGE);
    for topic in &topics {
        if let Some(id) = topic.base_local().strip_prefix(reserved::PACKAGE_PREFIX)
            && id < newest.as_str()
            && !named.contains(id)
        {
            contents::discard(rest, namespace, id).await;
        }
    }
}
