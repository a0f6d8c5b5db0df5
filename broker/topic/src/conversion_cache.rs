//! A cache of the entries that were converted for readers of another protocol.

use crate::schema_conversion::Dictionaries;
use bytes::Bytes;
use geminga_bookie_client::entry::Kind;
use geminga_common::ids::Position;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The size of each of the cache's two generations.
const GENERATION_BYTES: usize = 4 << 20;

const CACHE_OVERHEAD: usize = 128;

/// The position, the format, and whether schemas are converted.
type Key = (Position, Kind, bool);

#[derive(Default)]
struct Generations {
    new: HashMap<Key, Bytes>,
    old: HashMap<Key, Bytes>,
    new_bytes: usize,
}

/// Recently converted payloads by position and format. Ledger ids are unique, so topics can share it.
#[derive(Default)]
pub(crate) struct ConversionCache(Mutex<Generations>, pub(crate) Dictionaries);

impl ConversionCache {
    pub(crate) fn get(&self, key: Key) -> Option<Bytes> {
        let cache = self.0.lock();
        cache.new.get(&key).or_else(|| cache.old.get(&key)).cloned()
    }

    pub(crate) fn insert(&self, key: Key, payload: Bytes) {
        let mut cache = self.0.lock();
        cache.new_bytes += payload.len() + CACHE_OVERHEAD;
        cache.new.insert(key, payload);
        if cache.new_bytes >= GENERATION_BYTES {
            let old = std::mem::take(&mut cache.new);
            let expired = std::mem::replace(&mut *cache, Generations { old, ..Generations::default() });
            drop(cache);
            drop(expired);
        }
    }
}
