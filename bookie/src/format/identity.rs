//! `FORMAT` and `IDENTITY`: the files that identify a store.
//!
//! `FORMAT` changes only in its version, and when shards are added. Layout: magic `GMBOOKIE` (8 bytes), version u32,
//! store id u64, cluster name
//! (length u32 + UTF-8), shards u16, data directories u16, separate journal directories u16, CRC32C u32 of
//! all preceding bytes. Version 1 lacks the three counts and means one shard in one directory. Version 3
//! has the layout of version 2, and is set before the first bulk file is created. Version 4 is set when shards are added.
//! Its count of shards is the initial one, and the checksum follows a list of increases: their number u16, and for each the
//! ledger id u64 above which it applies and the new count u16. Magic and
//! version are decoded first, so that any later layout is recognised as newer.
//!
//! `IDENTITY` is replaced at each start, in both directories of each shard. Layout: magic `GMIDENT2` (8
//! bytes), store id u64, incarnation u64, boot count u64, flags u8 (1: data loss; 2: journal created), shard
//! u16, CRC32C u32 of all preceding bytes. `GMIDENT1` has no shard field and only flag 1.

use super::Fields;
use crate::shard_map::{Increase, ShardMap};
use geminga_common::checksum::crc32c;
use geminga_common::ids::{Incarnation, LedgerId};

const FORMAT_MAGIC: &[u8; 8] = b"GMBOOKIE";
const IDENTITY_MAGIC: &[u8; 8] = b"GMIDENT2";
const IDENTITY_MAGIC_1: &[u8; 8] = b"GMIDENT1";

/// The version of a store that has never had a bulk file.
pub(crate) const PLAIN_VERSION: u32 = 2;
pub(crate) const BULK_VERSION: u32 = 3;
pub(crate) const ADDED_SHARDS_VERSION: u32 = 4;
/// The newest version that this build reads.
pub(crate) const VERSION: u32 = ADDED_SHARDS_VERSION;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Format {
    pub(crate) version: u32,
    pub(crate) store: u64,
    pub(crate) cluster: String,
    pub(crate) shards: ShardMap,
    pub(crate) data_dirs: u16,
    pub(crate) journal_dirs: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FormatError {
    Newer(u32),
    Corrupt,
}

impl Format {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = FORMAT_MAGIC.to_vec();
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&self.store.to_le_bytes());
        out.extend_from_slice(&(self.cluster.len() as u32).to_le_bytes());
        out.extend_from_slice(self.cluster.as_bytes());
        for count in [self.shards.initial, self.data_dirs, self.journal_dirs] {
            out.extend_from_slice(&count.to_le_bytes());
        }
        if self.version >= ADDED_SHARDS_VERSION {
            out.extend_from_slice(&(self.shards.increases.len() as u16).to_le_bytes());
            for increase in &self.shards.increases {
                out.extend_from_slice(&increase.above.0.to_le_bytes());
                out.extend_from_slice(&increase.shards.to_le_bytes());
            }
        }
        let crc = crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut f = Fields(bytes);
        if f.take(8) != Some(FORMAT_MAGIC) {
            return Err(FormatError::Corrupt);
        }
        match f.u32() {
            Some(version @ 1..=VERSION) => Self::rest(f, bytes, version).ok_or(FormatError::Corrupt),
            Some(version) => Err(FormatError::Newer(version)),
            None => Err(FormatError::Corrupt),
        }
    }

    fn rest(mut f: Fields<'_>, bytes: &[u8], version: u32) -> Option<Self> {
        let store = f.u64()?;
        let cluster = f.text()?;
        let (shards, data_dirs, journal_dirs) =
            if version == 1 { (1, 1, 0) } else { (f.u16()?, f.u16()?, f.u16()?) };
        let mut shards = ShardMap::new(shards);
        if version >= ADDED_SHARDS_VERSION {
            for _ in 0..f.u16()? {
                shards.increases.push(Increase { above: LedgerId(f.u64()?), shards: f.u16()? });
            }
        }
        let crc = f.u32()?;
        f.end()?;
        (crc == crc32c(&bytes[..bytes.len() - 4]) && shards.is_valid()).then_some(Self {
            version: version.max(PLAIN_VERSION),
            store,
            cluster,
            shards,
            data_dirs,
            journal_dirs,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    pub(crate) store: u64,
    pub(crate) incarnation: Incarnation,
    /// The boot count: how many times this store has been started.
    pub(crate) boot: u64,
    pub(crate) data_loss: bool,
    /// A journal has been created, so an empty journal directory means data loss.
    pub(crate) journaled: bool,
    pub(crate) shard: u16,
}

impl Identity {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = IDENTITY_MAGIC.to_vec();
        for word in [self.store, self.incarnation.0, self.boot] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.push(u8::from(self.data_loss) | u8::from(self.journaled) << 1);
        out.extend_from_slice(&self.shard.to_le_bytes());
        let crc = crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut f = Fields(bytes);
        let states = match f.take(8)? {
            magic if magic == IDENTITY_MAGIC => 3,
            magic if magic == IDENTITY_MAGIC_1 => 1,
            _ => return None,
        };
        let store = f.u64()?;
        let incarnation = Incarnation(f.u64()?);
        let boot = f.u64()?;
        let state = f.u8()?;
        let shard = if states == 3 { f.u16()? } else { 0 };
        let crc = f.u32()?;
        f.end()?;
        // The boot count must fit in 32 bits, because it forms the upper half of a journal file's generation
        // number.
        let valid = crc == crc32c(&bytes[..bytes.len() - 4]) && state <= states && boot < u64::from(u32::MAX);
        let data_loss = state & 1 != 0;
        let journaled = state & 2 != 0;
        valid.then_some(Self { store, incarnation, boot, data_loss, journaled, shard })
    }
}
