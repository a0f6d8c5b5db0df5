//! The policy `schemaConversion`: a record of a registry serializer loses its header and gets a Pulsar schema version,
//! and the reverse. An entry whose schema the other side cannot have keeps its values.

use geminga_bookie_client::entry::Kind;
use geminga_broker_rules::format::{EntryFormats, NATIVE, Opaque, Record};
use geminga_broker_schema::{Dictionary, HeaderRemover, Unknown};
use geminga_broker_storage::managed_ledger::ReadEntry;
use geminga_common::clock::Mono;
use geminga_common::ids::LedgerId;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// A deleted schema is forgotten after this time.
const LIFETIME: Duration = Duration::from_secs(30);

/// The dictionaries of the ledgers that are being converted. Unlike a topic's name, a ledger's id is never used again.
#[derive(Default)]
pub(crate) struct Dictionaries(Mutex<Option<(Mono, HashMap<LedgerId, Dictionary>)>>);

impl Dictionaries {
    pub(crate) fn get(&self, ledger: LedgerId, now: Mono) -> Dictionary {
        let mut all = self.0.lock();
        all.take_if(|(expiry, _)| *expiry <= now);
        all.as_ref().and_then(|(_, all)| all.get(&ledger)).cloned().unwrap_or_default()
    }

    pub(crate) fn put(&self, ledger: LedgerId, mut dictionary: Dictionary, now: Mono) {
        dictionary.expect_new_ids();
        self.0.lock().get_or_insert_with(|| (now + LIFETIME, HashMap::new())).1.insert(ledger, dictionary);
    }
}

/// Like [`EntryFormats::convert`]. The result is of no use if it has added to `unknown`.
pub(crate) fn convert(
    formats: &EntryFormats,
    read: &ReadEntry,
    to: Kind,
    dictionary: &Dictionary,
    unknown: &mut BTreeSet<Unknown>,
) -> Result<(bytes::Bytes, usize), Opaque> {
    let from = &read.entry.header;
    let target = formats.of(to)?;
    let source = formats.of(from.kind)?;
    if to == NATIVE && source.has_schema_ids() && source.schema_version(&read.entry.payload).is_none() {
        let mut remover = HeaderRemover::new(dictionary, unknown);
        let mut encoder = loop {
            let mut encoder = target.encoder(from);
            formats.decode(read, &mut |record| {
                let value = record.value.map(|it| remover.remove(it));
                encoder.push(&Record { value: value.as_deref(), ..*record });
            })?;
            if !remover.must_repeat() {
                break encoder;
            }
        };
        if let Some(version) = remover.version() {
            encoder.set_schema_version(version);
            return encoder.finish();
        }
    } else if target.has_schema_ids()
        && let Some(version) = source.schema_version(&read.entry.payload)
        && let Ok(Some(header)) = dictionary.header(version).map_err(|it| unknown.insert(it))
    {
        let mut encoder = target.encoder(from);
        let mut buffer = header.to_vec();
        formats.decode(read, &mut |record| {
            buffer.truncate(header.len());
            buffer.extend_from_slice(record.value.unwrap_or_default());
            encoder.push(&Record { value: record.value.map(|_| &buffer[..]), ..*record });
        })?;
        return encoder.finish();
    }
    formats.convert(read, to)
}
