//! The records that a bookie publishes in the metadata store: its persistent record at `b/{id}`, and its
//! liveness record at `live/b/{id}`, which expires with its lease. Each is one version byte followed by
//! protobuf. Field numbers are never reused.

use bytes::Bytes;
use geminga_common::ids::Incarnation;
use prost::Message;

const VERSION: u8 = 1;

/// The lifecycle state of a bookie. It changes only through metadata transactions.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum NodeState {
    /// Not yet in service.
    Provisioning,
    /// Serves all requests.
    ReadWrite,
    /// The bookie takes no new ledgers, but still serves reads, fences, ledger closes and deletions.
    ReadOnly,
    /// Being emptied; not chosen for new ensembles.
    Draining,
    /// Permanently removed from the cluster.
    Gone,
    /// The bookie lost acknowledged data. It serves what it has, but cannot prove absence and accepts no
    /// adds.
    DataLoss,
    /// The bookie lost data, and repair has confirmed that no ledger depends on it. It may start again with a
    /// new incarnation.
    Lost,
}

impl NodeState {
    const ALL: [Self; 7] = [
        Self::Provisioning,
        Self::ReadWrite,
        Self::ReadOnly,
        Self::Draining,
        Self::Gone,
        Self::DataLoss,
        Self::Lost,
    ];

    fn number(self) -> u32 {
        Self::ALL.iter().position(|state| *state == self).map_or(0, |at| at as u32 + 1)
    }

    fn of(number: u32) -> Option<Self> {
        Self::ALL.get((number as usize).checked_sub(1)?).copied()
    }
}

/// A bookie's location, for placement. An empty string means that the label is not set.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Labels {
    /// Availability zone.
    pub zone: String,
    /// Rack within the zone.
    pub rack: String,
}

/// The writes that a bookie has disk space for. Fencing, closing, deleting and reading work in every state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum DiskSpace {
    /// All adds are accepted.
    #[default]
    Open,
    /// Nearly full. All adds are accepted, but placement should prefer other bookies for new ledgers.
    NoNewLedgers,
    /// Only recovery write-backs and cursor log adds are accepted, in disk space reserved for them. Other
    /// adds fail with `DiskFull`.
    RecoveryOnly,
    /// Only cursor log adds are accepted.
    Nothing,
}

impl DiskSpace {
    const ALL: [Self; 4] = [Self::Open, Self::NoNewLedgers, Self::RecoveryOnly, Self::Nothing];

    /// Decodes a stored disk space state. An unknown value means the least space, so that bookie is chosen
    /// last.
    fn of(number: u32) -> Self {
        Self::ALL.get(number as usize).copied().unwrap_or(Self::Nothing)
    }
}

/// A bookie's persistent record in the metadata store.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BookieRecord {
    /// The incarnation of the bookie's data.
    pub incarnation: Incarnation,
    /// Number of times the bookie has started with this data. A disk with a lower count was restored from an
    /// older copy.
    pub boot: u64,
    /// The `host:port` at which the bookie serves requests.
    pub address: String,
    /// The bookie's zone and rack.
    pub labels: Labels,
    /// The bookie's lifecycle state.
    pub state: NodeState,
    /// Size of the bookie's data volume in bytes, 0 when not known.
    pub capacity_bytes: u64,
    /// Maximum entry size (header and payload) in bytes; `None` if the bookie did not report one.
    pub entry_bytes_max: Option<u64>,
    /// Number of corrupt blocks and footers in the bookie's segments. The bookie may lack the entries that
    /// they held. The count does not decrease when those entries are repaired.
    pub damage: u64,
    /// Disk space state, which the bookie keeps up to date.
    pub room: DiskSpace,
}

/// The record that exists while a bookie holds its lease.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LiveRecord {
    /// The incarnation of the running bookie's data.
    pub incarnation: Incarnation,
    /// The `host:port` at which the bookie serves requests.
    pub address: String,
    /// A random id that the bookie process chooses at startup.
    pub process: u64,
}

/// Error from decoding a bookie record.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The record is empty or has an unknown format version, probably because a newer Geminga wrote it.
    #[error("unsupported bookie record version {0:?}")]
    Version(Option<u8>),
    /// The protobuf message is malformed.
    #[error("corrupt bookie record: {0}")]
    Damaged(#[from] prost::DecodeError),
    /// The state is unknown to this version.
    #[error("unsupported bookie state {0}; a newer Geminga version may have written it")]
    State(u32),
}

#[derive(Clone, PartialEq, Message)]
struct PbBookie {
    #[prost(fixed64, tag = "1")]
    incarnation: u64,
    #[prost(uint64, tag = "2")]
    boot: u64,
    #[prost(string, tag = "3")]
    address: String,
    #[prost(string, tag = "4")]
    zone: String,
    #[prost(string, tag = "5")]
    rack: String,
    /// The bookie's state: 1 provisioning, 2 read-write, 3 read-only, 4 draining, 5 gone, 6 data loss, 7
    /// lost.
    #[prost(uint32, tag = "6")]
    state: u32,
    #[prost(uint64, tag = "7")]
    capacity_bytes: u64,
    #[prost(uint64, tag = "8")]
    damage: u64,
    /// The writes that the bookie has disk space for: 0 all, 1 no new ledgers, 2 recovery only, 3 nothing.
    #[prost(uint32, tag = "9")]
    room: u32,
    #[prost(uint64, optional, tag = "10")]
    entry_bytes_max: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct PbLive {
    #[prost(fixed64, tag = "1")]
    incarnation: u64,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(fixed64, tag = "3")]
    process: u64,
}

pub(crate) fn framed(message: &impl Message) -> Bytes {
    let mut out = Vec::with_capacity(1 + message.encoded_len());
    out.push(VERSION);
    message.encode(&mut out).expect("a vector grows as needed");
    out.into()
}

pub(crate) fn unframed<M: Message + Default>(bytes: &[u8]) -> Result<M, DecodeError> {
    match bytes.split_first() {
        Some((&VERSION, body)) => Ok(M::decode(body)?),
        other => Err(DecodeError::Version(other.map(|(version, _)| *version))),
    }
}

impl BookieRecord {
    /// Returns the boot count and the corruption count, if there is any corruption. When either changes,
    /// repair must check the bookie's copies again: across a restart, one file may be restored and another
    /// corrupted, which leaves the corruption count unchanged.
    #[must_use]
    pub fn damage_found(&self) -> Option<(u64, u64)> {
        (self.damage > 0).then_some((self.boot, self.damage))
    }

    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        framed(&PbBookie {
            incarnation: self.incarnation.0,
            boot: self.boot,
            address: self.address.clone(),
            zone: self.labels.zone.clone(),
            rack: self.labels.rack.clone(),
            state: self.state.number(),
            capacity_bytes: self.capacity_bytes,
            entry_bytes_max: self.entry_bytes_max,
            damage: self.damage,
            room: self.room as u32,
        })
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    /// The version or state is unknown, or the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let stored: PbBookie = unframed(bytes)?;
        Ok(Self {
            incarnation: Incarnation(stored.incarnation),
            boot: stored.boot,
            address: stored.address,
            labels: Labels { zone: stored.zone, rack: stored.rack },
            state: NodeState::of(stored.state).ok_or(DecodeError::State(stored.state))?,
            capacity_bytes: stored.capacity_bytes,
            entry_bytes_max: stored.entry_bytes_max,
            damage: stored.damage,
            room: DiskSpace::of(stored.room),
        })
    }
}

impl LiveRecord {
    /// Encodes the record.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let incarnation = self.incarnation.0;
        let process = self.process;
        framed(&PbLive { incarnation, address: self.address.clone(), process })
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    /// The version is unknown or the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let PbLive { incarnation, address, process } = unframed(bytes)?;
        Ok(Self { incarnation: Incarnation(incarnation), address, process })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record() -> BookieRecord {
        BookieRecord {
            incarnation: Incarnation(0x11),
            boot: 3,
            address: "h:1".into(),
            labels: Labels { zone: "z".into(), rack: "r".into() },
            state: NodeState::Draining,
            capacity_bytes: 300,
            entry_bytes_max: None,
            damage: 0,
            room: DiskSpace::Open,
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn golden_bytes() {
        assert_eq!(hex(&record().encode()), "0109110000000000000010031a03683a3122017a2a0172300438ac02");
        let damaged = BookieRecord { damage: 3, ..record() };
        assert_eq!(hex(&damaged.encode()), "0109110000000000000010031a03683a3122017a2a0172300438ac024003");
        assert_eq!(BookieRecord::decode(&damaged.encode()), Ok(damaged));
        let full = BookieRecord { room: DiskSpace::RecoveryOnly, ..record() };
        assert_eq!(hex(&full.encode()), "0109110000000000000010031a03683a3122017a2a0172300438ac024802");
        assert_eq!(BookieRecord::decode(&full.encode()), Ok(full));
        let limited = BookieRecord { entry_bytes_max: Some(5), ..record() };
        assert_eq!(hex(&limited.encode()), "0109110000000000000010031a03683a3122017a2a0172300438ac025005");
        assert_eq!(BookieRecord::decode(&limited.encode()), Ok(limited));
        let live = LiveRecord { incarnation: Incarnation(1), address: "h:1".into(), process: 2 };
        assert_eq!(hex(&live.encode()), "010901000000000000001203683a31190200000000000000");
        assert_eq!(LiveRecord::decode(&live.encode()), Ok(live));
    }

    #[test]
    fn states_round_trip_and_unknown_ones_are_errors() {
        for state in NodeState::ALL {
            let record = BookieRecord { state, ..record() };
            assert_eq!(BookieRecord::decode(&record.encode()), Ok(record));
        }
        let newer = PbBookie { state: 8, ..PbBookie::default() };
        assert_eq!(BookieRecord::decode(&framed(&newer)), Err(DecodeError::State(8)));
        assert_eq!(BookieRecord::decode(&[2, 0]), Err(DecodeError::Version(Some(2))));
        assert_eq!(LiveRecord::decode(&[]), Err(DecodeError::Version(None)));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(bytes: Vec<u8>) {
            let _record = BookieRecord::decode(&bytes);
            let _live = LiveRecord::decode(&bytes);
        }
    }
}
