//! Newtypes for ids. They can be ordered and printed but have no arithmetic beyond stepping by one, so that a
//! ledger id cannot be confused with an entry id or added to one.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The id after this one.
            ///
            /// # Panics
            /// When the 64-bit space is exhausted, which no deployment reaches.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect(concat!($what, " space of 64 bits is not exhausted")))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($what, " {}"), self.0)
            }
        }
    };
}

id!(
    /// A ledger id: increasing across the cluster and never reused. It stays below 2^63 because clients read
    /// it as signed.
    LedgerId,
    "ledger"
);
id!(
    /// An entry id: consecutive from 0 within its ledger.
    EntryId,
    "entry"
);
id!(
    /// A topic id. It is never reused, so a deleted and recreated topic inherits nothing.
    TopicId,
    "topic"
);
id!(
    /// The random id of a write-ahead log on object storage.
    WalId,
    "write-ahead log"
);
id!(
    /// The fencing term of a ledger: 1 at creation, and raised by every recovery and every resumed writer.
    Term,
    "term"
);
id!(
    /// Identifies one lifetime of a bookie's store. It changes when the store is formatted or declared
    /// corrupt, so a different incarnation at the same address is a different store.
    Incarnation,
    "incarnation"
);
id!(
    /// The ownership epoch of a bundle: incremented by each takeover.
    OwnerEpoch,
    "epoch"
);
id!(
    /// A message's consecutive index in its topic, across ledgers and recoveries. An entry of n messages uses
    /// n indexes.
    MessageIndex,
    "index"
);
id!(
    /// The id of a producer on one connection. The client chooses it.
    ProducerId,
    "producer"
);
id!(
    /// The id of a consumer on one connection. The client chooses it.
    ConsumerId,
    "consumer"
);
id!(
    /// The id of a request on one connection. The client chooses it. `RequestId::NONE` marks an unsolicited
    /// command.
    RequestId,
    "request"
);

impl RequestId {
    /// Encoded as -1 on the wire: the command does not answer a request.
    pub const NONE: RequestId = RequestId(u64::MAX);
}

impl EntryId {
    /// The id before this one; `None` before entry 0.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }
}

/// The id of a transaction. Pulsar calls its parts the most and the least significant bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct TransactionId {
    /// The coordinator that decides it.
    pub coordinator: u64,
    /// Unique within the coordinator, and never 0.
    pub number: u64,
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.coordinator, self.number)
    }
}

/// The stable name of a bookie.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BookieId(std::sync::Arc<str>);

impl BookieId {
    /// Creates a bookie id. Returns `None` unless the text has 1 to 255 bytes and no white space, control
    /// character or `/`.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let bad = |c: char| c.is_whitespace() || c.is_control() || c == '/';
        let good = (1..=255).contains(&text.len()) && !text.contains(bad);
        good.then(|| Self(text.into()))
    }

    /// The id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for BookieId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The position of an entry. Positions sort in topic order because a topic's ledger ids increase.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The ledger that holds the entry.
    pub ledger: LedgerId,
    /// The entry's id within its ledger.
    pub entry: EntryId,
}

impl Position {
    /// The position `ledger:entry`.
    #[must_use]
    pub fn new(ledger: LedgerId, entry: EntryId) -> Self {
        Self { ledger, entry }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.ledger.0, self.entry.0)
    }
}
