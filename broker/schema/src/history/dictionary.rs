//! The headers and Pulsar versions that belong together. A reader converts with what is here, notes what is
//! [`Unknown`], has it looked up, and tries again.

use super::registered::{self, Registered, id_in};
use super::{History, available};
use crate::error::SchemaError;
use crate::types::SchemaVersion;
use crate::values::ValueType;
use futures::future::BoxFuture;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// What a [`Dictionary`] must look up.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Unknown {
    /// The header for a Pulsar version.
    Version(SchemaVersion),
    /// A subject's schema.
    Id(u32),
    /// The Pulsar version for a header.
    Header(Vec<u8>),
}

/// A cache of one topic's schema mappings. `None` means that a schema is missing or cannot be converted.
#[derive(Clone, Default)]
pub struct Dictionary {
    headers: HashMap<SchemaVersion, Option<Vec<u8>>>,
    schemas: HashMap<u32, Option<Arc<Registered>>>,
    versions: HashMap<Vec<u8>, Option<SchemaVersion>>,
    /// The highest id in the namespace. Bytes that only look like a header need no lookup each.
    last_id: Option<u32>,
}

impl Dictionary {
    /// What goes before a value of this version.
    pub fn header(&self, version: SchemaVersion) -> Result<Option<&[u8]>, Unknown> {
        self.headers.get(&version).map(Option::as_deref).ok_or(Unknown::Version(version))
    }

    /// The id and type of a serializer's record, and the length of its header.
    pub(super) fn type_of(&self, record: &[u8]) -> Result<Option<(u32, ValueType, usize)>, Unknown> {
        let Some(id) = id_in(record).filter(|id| self.last_id.is_none_or(|last| *id <= last)) else {
            return Ok(None);
        };
        let schema = self.schemas.get(&id).ok_or(Unknown::Id(id))?;
        Ok(schema.as_ref().and_then(|it| it.type_of(record)).map(|(kind, length)| (id, kind, length)))
    }

    /// Call it before records that were read after the last lookup, because they may have newer schemas.
    pub fn expect_new_ids(&mut self) {
        self.last_id = None;
    }

    /// Looks up what is unknown, and copies each schema that the other side lacks.
    pub fn look_up<'a>(
        &'a mut self,
        history: &'a History,
        unknown: BTreeSet<Unknown>,
    ) -> BoxFuture<'a, Result<(), SchemaError>> {
        Box::pin(async move {
            for unknown in unknown {
                match unknown {
                    Unknown::Version(version) => {
                        let header = match history.registry.get(&history.topic, version).await? {
                            Some(stored) => history.header_of(stored.schema).await?,
                            None => None,
                        };
                        self.headers.insert(version, header);
                    }
                    Unknown::Id(id) => {
                        if self.last_id.is_none() {
                            self.last_id = Some(available(history.subjects.last_id().await)?.unwrap_or(0));
                        }
                        if Some(id) <= self.last_id {
                            self.schemas.insert(id, history.registered(id).await?.map(Arc::new));
                        }
                    }
                    Unknown::Header(header) => {
                        let version = self.version_for(history, &header).await?;
                        self.versions.insert(header, version);
                    }
                }
            }
            Ok(())
        })
    }

    async fn version_for(
        &self,
        history: &History,
        header: &[u8],
    ) -> Result<Option<SchemaVersion>, SchemaError> {
        let Ok(Some((id, kind, _))) = self.type_of(header) else { return Ok(None) };
        match (history.pairs().await?.get(&registered::header(id, Some(&kind))), &self.schemas[&id]) {
            (None, Some(schema)) => history.copy_to_topic(schema, &kind).await,
            (version, _) => Ok(version.copied()),
        }
    }
}

/// Removes the headers from the records of one batch. A Pulsar batch has one schema version, so records with an older
/// schema are resolved to the newest.
pub struct HeaderRemover<'a> {
    dictionary: &'a Dictionary,
    unknown: &'a mut BTreeSet<Unknown>,
    newest: Option<(u32, ValueType, SchemaVersion)>,
    must_repeat: bool,
    has_failed: bool,
}

impl<'a> HeaderRemover<'a> {
    /// It adds to `unknown` what the dictionary lacks.
    pub fn new(dictionary: &'a Dictionary, unknown: &'a mut BTreeSet<Unknown>) -> Self {
        Self { dictionary, unknown, newest: None, must_repeat: false, has_failed: false }
    }

    /// The value for a Pulsar consumer.
    pub fn remove<'r>(&mut self, record: &'r [u8]) -> Cow<'r, [u8]> {
        let value = self.try_remove(record).map_err(|unknown| self.unknown.insert(unknown)).ok().flatten();
        self.has_failed |= value.is_none();
        value.unwrap_or_default()
    }

    fn try_remove<'r>(&mut self, record: &'r [u8]) -> Result<Option<Cow<'r, [u8]>>, Unknown> {
        let Some((id, kind, length)) = self.dictionary.type_of(record)? else { return Ok(None) };
        let (header, value) = record.split_at(length);
        let known = self.dictionary.versions.get(header).ok_or_else(|| Unknown::Header(header.to_vec()))?;
        let Some(version) = *known else { return Ok(None) };
        match &self.newest {
            Some((_, _, newest)) if *newest == version => {}
            Some((newest, reader, _)) if *newest >= id => {
                return Ok(reader.resolve(&kind, value).map(Cow::Owned));
            }
            _ => self.must_repeat |= self.newest.replace((id, kind, version)).is_some(),
        }
        Ok(Some(value.into()))
    }

    /// Ends a pass over the batch. If it has met a newer schema, the records must be passed again.
    pub fn must_repeat(&mut self) -> bool {
        self.has_failed &= !self.must_repeat;
        std::mem::take(&mut self.must_repeat)
    }

    /// The version of all values. `None` if they have no common one, so that the batch must keep its headers.
    #[must_use]
    pub fn version(&self) -> Option<SchemaVersion> {
        self.newest.as_ref().filter(|_| !self.has_failed).map(|it| it.2)
    }
}
