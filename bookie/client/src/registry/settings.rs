//! The settings and reports that are not in a bookie's record. Each is a key of its own, because earlier
//! releases rewrite that record. A value is one version byte followed by protobuf.
//!
//! | Key | Value | Written by |
//! |---|---|---|
//! | `cfg/bookies.rack.{id}` | [`Rack`] | an operator |
//! | `cfg/bookies.affinity.{tenant}/{namespace}` | [`Affinity`] | an operator |
//! | `cfg/bookies.space.{id}` | [`FreeSpace`] | the bookie |
//! | `cfg/scrub.{id}` | [`ScrubReport`] | the bookie |

use super::record::{DecodeError, Labels, framed, unframed};
use geminga_common::ids::BookieId;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetaError, MetadataStore, Op, list_all};
use prost::Message;
use std::collections::BTreeMap;

const PREFIX: &str = "bookies.";
/// Not below [`PREFIX`], which every node watches.
const SCRUB_PREFIX: &str = "scrub.";

/// A bookie's group and location, as an operator has set them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rack {
    /// The group that an [`Affinity`] can name.
    #[prost(string, tag = "1")]
    pub group: String,
    /// `rack` or `zone/rack`, with an optional leading `/`. It overrides the bookie's own labels unless it is
    /// empty.
    #[prost(string, tag = "2")]
    pub rack: String,
    /// The bookie's host name, for display.
    #[prost(string, optional, tag = "3")]
    pub hostname: Option<String>,
}

impl Rack {
    /// The key of a bookie's rack setting.
    #[must_use]
    pub fn key(keys: &Keys, id: &BookieId) -> String {
        keys.cfg(&format!("{PREFIX}rack.{id}"))
    }

    /// The operation that stores this setting.
    #[must_use]
    pub fn put(&self, keys: &Keys, id: &BookieId) -> Op {
        Op::put(Self::key(keys, id), framed(self))
    }

    /// Returns `own`, the labels from the bookie's configuration, overridden by this setting. `None` if
    /// [`Self::rack`] is malformed.
    #[must_use]
    pub fn labels(&self, own: &Labels) -> Option<Labels> {
        let parts: Vec<&str> = self.rack.strip_prefix('/').unwrap_or(&self.rack).split('/').collect();
        match parts[..] {
            _ if self.rack.is_empty() => Some(own.clone()),
            _ if parts.contains(&"") => None,
            [rack] => Some(Labels { zone: own.zone.clone(), rack: rack.to_owned() }),
            [zone, rack] => Some(Labels { zone: zone.to_owned(), rack: rack.to_owned() }),
            _ => None,
        }
    }
}

/// The bookie groups that store a namespace's ledgers.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Affinity {
    /// The groups to use.
    #[prost(string, repeated, tag = "1")]
    pub primary: Vec<String>,
    /// The groups to use when the primary ones have too few bookies.
    #[prost(string, repeated, tag = "2")]
    pub secondary: Vec<String>,
}

impl Affinity {
    /// The key of the affinity of `namespace`, given as `tenant/namespace`.
    #[must_use]
    pub fn key(keys: &Keys, namespace: &str) -> String {
        keys.cfg(&format!("{PREFIX}affinity.{namespace}"))
    }

    /// The operation that stores this setting.
    #[must_use]
    pub fn put(&self, keys: &Keys, namespace: &str) -> Op {
        Op::put(Self::key(keys, namespace), framed(self))
    }
}

/// The free space on a bookie's data volumes.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FreeSpace {
    /// Free bytes when the bookie last reported.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The size of the volumes in bytes; 0 from a bookie of an earlier release.
    #[prost(uint64, tag = "2")]
    pub total: u64,
}

impl FreeSpace {
    /// The key of a bookie's report.
    #[must_use]
    pub fn key(keys: &Keys, id: &BookieId) -> String {
        keys.cfg(&format!("{PREFIX}space.{id}"))
    }

    /// The operation that stores this report.
    #[must_use]
    pub fn put(&self, keys: &Keys, id: &BookieId) -> Op {
        Op::put(Self::key(keys, id), framed(self))
    }
}

/// What a bookie's scrubber has verified. Times are in ms since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ScrubReport {
    /// When the latest pass began.
    #[prost(uint64, tag = "1")]
    pub begun_ms: u64,
    /// When a pass last ended; 0 during the first one.
    #[prost(uint64, tag = "2")]
    pub ended_ms: u64,
    /// The configured time between passes.
    #[prost(uint64, tag = "3")]
    pub period_ms: u64,
    /// The known corrupt blocks and footers.
    #[prost(uint64, tag = "4")]
    pub corrupt: u64,
}

impl ScrubReport {
    /// The key of a bookie's report.
    #[must_use]
    pub fn key(keys: &Keys, id: &BookieId) -> String {
        keys.cfg(&format!("{SCRUB_PREFIX}{id}"))
    }

    /// The operation that stores this report.
    #[must_use]
    pub fn put(&self, keys: &Keys, id: &BookieId) -> Op {
        Op::put(Self::key(keys, id), framed(self))
    }

    /// Reads the reports of all bookies, by name. A bookie of an earlier release has none.
    ///
    /// # Errors
    /// The metadata store failed.
    pub async fn list(meta: &dyn MetadataStore, keys: &Keys) -> Result<BTreeMap<String, Self>, MetaError> {
        let stored = list_all(meta, &keys.cfg(SCRUB_PREFIX)).await?;
        let reports = stored.iter().filter_map(|record| {
            let name = keys.cfg_of_key(&record.key)?.strip_prefix(SCRUB_PREFIX)?.to_owned();
            Some((name, unframed(&record.value).ok()?))
        });
        Ok(reports.collect())
    }
}

/// How a bookie relates to a namespace's [`Affinity`], best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Preference {
    /// The bookie is in a primary group, or the namespace has no affinity.
    #[default]
    Primary,
    /// The bookie is in a secondary group.
    Secondary,
    /// The bookie is in none of the groups.
    Outside,
}

/// All rack settings, affinities and free space reports of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    /// Rack settings by bookie.
    pub racks: BTreeMap<BookieId, Rack>,
    /// Affinities by `tenant/namespace`.
    pub affinities: BTreeMap<String, Affinity>,
    /// Free space by bookie. A bookie of an earlier release reports none.
    pub free_space: BTreeMap<BookieId, FreeSpace>,
}

impl Settings {
    pub(super) fn prefix(keys: &Keys) -> String {
        keys.cfg(PREFIX)
    }

    /// Applies the change of one key, and ignores keys of other kinds. `value` is `None` for a deletion.
    pub(super) fn apply(&mut self, keys: &Keys, key: &str, value: Option<&[u8]>) -> Result<(), DecodeError> {
        let name = keys.cfg_of_key(key).unwrap_or_default();
        match name.strip_prefix(PREFIX).and_then(|name| name.split_once('.')) {
            Some(("rack", id)) => update(&mut self.racks, BookieId::new(id), value),
            Some(("space", id)) => update(&mut self.free_space, BookieId::new(id), value),
            Some(("affinity", namespace)) => update(&mut self.affinities, Some(namespace.to_owned()), value),
            _ => Ok(()),
        }
    }

    /// How a bookie relates to the affinity of `namespace`.
    #[must_use]
    pub fn preference(&self, namespace: &str, id: &BookieId) -> Preference {
        let Some(affinity) = self.affinities.get(namespace) else { return Preference::Primary };
        match self.racks.get(id) {
            Some(rack) if affinity.primary.contains(&rack.group) => Preference::Primary,
            Some(rack) if affinity.secondary.contains(&rack.group) => Preference::Secondary,
            _ => Preference::Outside,
        }
    }
}

fn update<K: Ord, V: Message + Default>(
    map: &mut BTreeMap<K, V>,
    key: Option<K>,
    value: Option<&[u8]>,
) -> Result<(), DecodeError> {
    let Some(key) = key else { return Ok(()) };
    match value {
        Some(bytes) => map.insert(key, unframed(bytes)?),
        None => map.remove(&key),
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn golden_keys_and_bytes() {
        let keys = Keys::new("c");
        let id = BookieId::new("b.1").unwrap();
        let rack = Rack { group: "g".into(), rack: "r".into(), hostname: None };
        let affinity = Affinity { primary: vec!["g".into()], secondary: vec!["h".into()] };
        let mut settings = Settings::default();
        for (op, name, bytes) in [
            (rack.put(&keys, &id), "bookies.rack.b.1", &b"\x01\x0a\x01g\x12\x01r"[..]),
            (affinity.put(&keys, "t/n"), "bookies.affinity.t/n", b"\x01\x0a\x01g\x12\x01h"),
            (FreeSpace { bytes: 5, total: 9 }.put(&keys, &id), "bookies.space.b.1", b"\x01\x08\x05\x10\x09"),
            (FreeSpace { bytes: 5, total: 0 }.put(&keys, &id), "bookies.space.b.1", b"\x01\x08\x05"),
        ] {
            assert_eq!(op, Op::put(keys.cfg(name), bytes.to_vec()));
            assert!(keys.cfg(name).starts_with(&Settings::prefix(&keys)));
            settings.apply(&keys, &keys.cfg(name), Some(bytes)).unwrap();
        }
        assert_eq!(
            (settings.preference("t/n", &id), settings.free_space[&id].bytes),
            (Preference::Primary, 5)
        );
        settings.apply(&keys, &Rack::key(&keys, &id), None).unwrap();
        assert_eq!(settings.preference("t/n", &id), Preference::Outside);
    }

    proptest! {
        #[test]
        fn a_rack_has_one_or_two_parts_that_are_not_empty(rack in "[/ab]{1,6}") {
            let own = Labels { zone: "own".into(), rack: "own".into() };
            let path = rack.strip_prefix('/').unwrap_or(&rack).to_owned();
            let valid = path.split('/').count() <= 2 && path.split('/').all(|part| !part.is_empty());
            let labels = Rack { rack, ..Rack::default() }.labels(&own);
            prop_assert_eq!(labels.is_some(), valid);
            let joined = labels.map(|it| [it.zone, it.rack].join("/"));
            prop_assert!(joined.is_none_or(|joined| joined.ends_with(&path)));
        }
    }
}
