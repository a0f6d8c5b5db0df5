//! Reads the keys and properties of the messages in an entry without allocating, for filters and compaction.
//!
//! [`crate::batch`] decodes all metadata of a batch's messages instead, which allocates for every string.

use crate::{decode::DecodeError, wire::Reader};

/// The number of the `properties` field in `MessageMetadata`.
const ENTRY_PROPERTIES: u32 = 4;
/// The number of the `properties` field in `SingleMessageMetadata`.
const MEMBER_PROPERTIES: u32 = 1;

/// The encoded metadata of one message, in which properties can be looked up.
#[derive(Clone, Copy, Debug)]
pub struct PropertiesView<'a> {
    metadata: &'a [u8],
    field: u32,
}

impl<'a> PropertiesView<'a> {
    /// The properties in an encoded `MessageMetadata`.
    #[must_use]
    pub const fn of_entry(metadata: &'a [u8]) -> Self {
        Self { metadata, field: ENTRY_PROPERTIES }
    }

    /// Passes each name and value to `visit`. A malformed property ends the list.
    pub fn for_each(&self, mut visit: impl FnMut(&'a str, &'a str)) {
        let mut scan = || {
            let mut reader = Reader::new(self.metadata);
            while let Some(key) = reader.next_key()? {
                if key.field == self.field {
                    let (name, value) = pair(reader.bytes(key)?)?;
                    visit(name, value);
                } else {
                    reader.skip(key)?;
                }
            }
            Ok::<(), DecodeError>(())
        };
        let _ended_either_way = scan();
    }
}

fn pair(encoded: &[u8]) -> Result<(&str, &str), DecodeError> {
    let mut reader = Reader::new(encoded);
    let mut pair = ("", "");
    while let Some(key) = reader.next_key()? {
        match key.field {
            1 => pair.0 = reader.str(key)?,
            2 => pair.1 = reader.str(key)?,
            _ => reader.skip(key)?,
        }
    }
    Ok(pair)
}

/// One message of an uncompressed batch.
#[derive(Clone, Copy, Debug)]
pub struct MemberView<'a> {
    /// The message's bytes in the batch: size, metadata and payload.
    pub encoded: &'a [u8],
    /// The message's key.
    pub key: Option<&'a str>,
    /// The size of the payload in bytes.
    pub payload_size: usize,
    /// Whether the message has no value.
    pub null_value: bool,
    /// Whether this is only the placeholder of a message that compaction removed.
    pub compacted_out: bool,
    /// The message's properties.
    pub properties: PropertiesView<'a>,
}

/// The encoding of a message that compaction removed: no payload, and `compacted_out` set.
pub const COMPACTED_OUT: [u8; 8] = [0, 0, 0, 4, 3 << 3, 0, 4 << 3, 1];

impl<'a> MemberView<'a> {
    /// Parses the first message of `batch`, and advances `batch` past it.
    ///
    /// # Errors
    /// The metadata is malformed, or a size reaches past the end.
    pub fn take(batch: &mut &'a [u8]) -> Result<Self, DecodeError> {
        let (size, rest) = batch.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
        let metadata = rest
            .get(..u32::from_be_bytes(*size) as usize)
            .ok_or(DecodeError::BadSize("single message metadata size"))?;
        let mut key = None;
        let mut payload_size = None;
        let mut null_value = false;
        let mut compacted_out = false;
        let mut reader = Reader::new(metadata);
        while let Some(field) = reader.next_key()? {
            match field.field {
                2 => key = Some(reader.str(field)?),
                3 => payload_size = Some(reader.i32(field)?),
                4 => compacted_out = reader.bool(field)?,
                9 => null_value = reader.bool(field)?,
                _ => reader.skip(field)?,
            }
        }
        let payload_size = usize::try_from(payload_size.ok_or(DecodeError::Missing("payload_size"))?)
            .ok()
            .filter(|size| *size <= rest.len() - metadata.len())
            .ok_or(DecodeError::BadSize("payload_size"))?;
        let encoded;
        (encoded, *batch) = batch.split_at(4 + metadata.len() + payload_size);
        let properties = PropertiesView { metadata, field: MEMBER_PROPERTIES };
        Ok(Self { encoded, key, payload_size, null_value, compacted_out, properties })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchIter;
    use crate::pulsar::{KeyValue, SingleMessageMetadata};
    use proptest::prelude::*;
    use prost::Message as _;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn agrees_with_the_generated_decoder_on_damaged_batches(
            key: Option<String>,
            properties: Vec<(String, String)>,
            damage: Option<(prop::sample::Index, u8)>,
        ) {
            let properties = properties.into_iter().map(|(key, value)| KeyValue { key, value }).collect();
            let metadata =
                SingleMessageMetadata { partition_key: key, properties, payload_size: 2, ..Default::default() };
            let size = (metadata.encoded_len() as u32).to_be_bytes();
            let mut batch = [&size[..], &metadata.encode_to_vec(), b"ab", &COMPACTED_OUT].concat();
            if let Some((at, byte)) = damage {
                *at.get_mut(&mut batch) = byte;
            }
            let mut rest = &batch[..];
            for decoded in BatchIter::new(batch.clone().into(), 2) {
                let view = MemberView::take(&mut rest);
                let Ok(decoded) = decoded else { break };
                let view = view.unwrap();
                let mut properties = Vec::new();
                view.properties.for_each(|key, value| properties.push(KeyValue { key: key.into(), value: value.into() }));
                prop_assert_eq!(properties, decoded.metadata.properties.clone());
                prop_assert_eq!(view.key, decoded.metadata.partition_key.as_deref());
                prop_assert_eq!(view.payload_size, decoded.payload.len());
                prop_assert_eq!(view.compacted_out, decoded.metadata.compacted_out());
            }
            prop_assert!(damage.is_some() || rest.is_empty());
        }
    }
}
