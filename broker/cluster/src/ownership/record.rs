//! Stored formats of the ownership records.
//!
//! `owner/{bundle}`, attached to the broker's lease:
//!
//! | Bytes | Field |
//! |---|---|
//! | 1 | version, 1 |
//! | 8 | epoch, big-endian |
//! | 8 | process id, random for each broker start |
//! | 8 | acquisition id, random for each acquisition |
//! | 2 + n | broker id, `host:port`: big-endian length, then UTF-8 |
//! | 2 + n | Pulsar service URL |
//! | 2 + n | HTTP service URL |
//!
//! `live/r/{broker}`, attached to the lease: the version byte, then the same three strings.
//!
//! `bd/{bundle}`, without a lease: the version byte, then the latest epoch as 8 big-endian bytes.
//!
//! Transactions compare the value of the owner key, so that value must never repeat. The epoch rises with
//! each acquisition, and the two random ids keep the value unique even if etcd is restored from a snapshot
//! and the counter goes back. The records have no checksum, because etcd and redb check their own pages.

use bytes::{BufMut as _, Bytes, BytesMut};
use geminga_common::ids::OwnerEpoch;

const VERSION: u8 = 1;

/// A record that is corrupt or has an unknown version.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decode ownership record: it is corrupt or was written by a newer version")]
pub struct InvalidRecord;

/// A broker's id and addresses.
#[derive(Clone, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub struct Member {
    /// The broker's id in the cluster, `host:port`.
    pub id: String,
    /// Pulsar service URL.
    pub pulsar_url: String,
    /// HTTP service URL.
    pub http_url: String,
}

/// The value of a bundle's owner key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Owner {
    /// Epoch of this ownership.
    pub epoch: OwnerEpoch,
    /// Random id of the broker process.
    pub process: u64,
    /// Random id of the attempt that acquired the bundle.
    pub acquisition_id: u64,
    /// The broker that owns the bundle.
    pub member: Member,
}

impl Owner {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        out.put_u8(VERSION);
        for word in [self.epoch.0, self.process, self.acquisition_id] {
            out.put_u64(word);
        }
        self.member.put(&mut out);
        out.freeze()
    }

    /// Decodes the record.
    ///
    /// # Errors
    /// The value is not exactly what [`Self::encode`] writes.
    pub fn decode(value: &[u8]) -> Result<Self, InvalidRecord> {
        let mut fields = FieldReader(value);
        let mut read = || {
            fields.version()?;
            let epoch = OwnerEpoch(fields.u64()?);
            let process = fields.u64()?;
            let acquisition_id = fields.u64()?;
            Some(Owner { epoch, process, acquisition_id, member: fields.member()? })
        };
        read().filter(|_| fields.0.is_empty()).ok_or(InvalidRecord)
    }
}

impl Member {
    /// The name under which operators know the broker: as in Pulsar, the `host:port` of its HTTP URL.
    #[must_use]
    pub fn name(&self) -> &str {
        self.http_url.split_once("://").map_or(&self.http_url, |(_, authority)| authority)
    }

    fn put(&self, out: &mut BytesMut) {
        for text in [&self.id, &self.pulsar_url, &self.http_url] {
            // Truncate to fit the length field. No valid address is that long.
            let text = &text.as_bytes()[..text.len().min(usize::from(u16::MAX))];
            out.put_u16(text.len() as u16);
            out.put_slice(text);
        }
    }

    /// Encodes the broker's id and URLs as its registration record, stored under `live/r/`.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(96);
        out.put_u8(VERSION);
        self.put(&mut out);
        out.freeze()
    }

    /// Decodes the record.
    ///
    /// # Errors
    /// The value is not exactly what [`Self::encode`] writes.
    pub fn decode(value: &[u8]) -> Result<Self, InvalidRecord> {
        let mut fields = FieldReader(value);
        let mut read = || {
            fields.version()?;
            fields.member()
        };
        read().filter(|_| fields.0.is_empty()).ok_or(InvalidRecord)
    }
}

/// The unread remainder of a value.
struct FieldReader<'v>(&'v [u8]);

impl<'v> FieldReader<'v> {
    fn bytes(&mut self, n: usize) -> Option<&'v [u8]> {
        let (head, rest) = self.0.split_at_checked(n)?;
        self.0 = rest;
        Some(head)
    }

    fn version(&mut self) -> Option<()> {
        (self.bytes(1)? == [VERSION]).then_some(())
    }

    fn u64(&mut self) -> Option<u64> {
        Some(u64::from_be_bytes(self.bytes(8)?.try_into().ok()?))
    }

    fn text(&mut self) -> Option<String> {
        let len = u16::from_be_bytes(self.bytes(2)?.try_into().ok()?);
        String::from_utf8(self.bytes(usize::from(len))?.to_vec()).ok()
    }

    fn member(&mut self) -> Option<Member> {
        Some(Member { id: self.text()?, pulsar_url: self.text()?, http_url: self.text()? })
    }
}

/// Encodes the epoch counter.
#[must_use]
pub fn encode_epoch(epoch: OwnerEpoch) -> Bytes {
    let mut out = BytesMut::with_capacity(9);
    out.put_u8(VERSION);
    out.put_u64(epoch.0);
    out.freeze()
}

/// Decodes the epoch counter.
///
/// # Errors
/// The value is not exactly a version byte and an epoch.
pub fn decode_epoch(value: &[u8]) -> Result<OwnerEpoch, InvalidRecord> {
    match value.split_first() {
        Some((&VERSION, epoch)) => {
            epoch.try_into().map(|bytes| OwnerEpoch(u64::from_be_bytes(bytes))).map_err(|_| InvalidRecord)
        }
        _ => Err(InvalidRecord),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner() -> Owner {
        let member =
            Member { id: "a:1".into(), pulsar_url: "pulsar://a:1".into(), http_url: "http://a:2".into() };
        Owner { epoch: OwnerEpoch(3), process: 0x0102, acquisition_id: 0xff, member }
    }

    #[test]
    fn golden() {
        let mut expected = vec![1];
        expected.extend([0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 0xff]);
        expected.extend(b"\x00\x03a:1\x00\x0cpulsar://a:1\x00\x0ahttp://a:2");
        assert_eq!(owner().encode(), expected);
        assert_eq!(encode_epoch(OwnerEpoch(258)), [1, 0, 0, 0, 0, 0, 0, 1, 2][..]);
    }

    #[test]
    fn records_round_trip_and_invalid_input_is_rejected() {
        let value = owner().encode();
        assert_eq!(Owner::decode(&value), Ok(owner()));
        assert_eq!(Member::decode(&owner().member.encode()), Ok(owner().member));
        for cut in 0..value.len() {
            assert_eq!(Owner::decode(&value[..cut]), Err(InvalidRecord), "cut at {cut}");
        }
        assert_eq!(Owner::decode(&[&value[..], b"x"].concat()), Err(InvalidRecord));
        assert_eq!(Owner::decode(&[&[2], &value[1..]].concat()), Err(InvalidRecord), "a newer version");
        assert_eq!(decode_epoch(&encode_epoch(OwnerEpoch(7))), Ok(OwnerEpoch(7)));
        assert_eq!(decode_epoch(&[1, 2]), Err(InvalidRecord));
    }
}
