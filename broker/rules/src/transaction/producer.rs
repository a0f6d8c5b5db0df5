//! The ids of transactions that belong to an idempotent producer, as Kafka's do.
//!
//! A shard of `Table::KafkaTransactions` decides them, together with the producer's epoch. Topics treat them like
//! any other, except that a producer has one transaction at a time and its entries name only the producer.

use geminga_common::ids::TransactionId;

const MARK: u64 = 1 << 63;
const COUNT_BITS: u32 = 48;

/// The parts of such an id. Later transactions of a producer have higher ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerTransaction {
    /// The producer's id, below 2^63. Modulo the number of shards, it is the shard that decides.
    pub producer: u64,
    /// The producer's epoch.
    pub epoch: u16,
    /// Counts the producer's transactions, below 2^48.
    pub count: u64,
}

impl ProducerTransaction {
    /// The id under which topics know the transaction.
    #[must_use]
    pub fn id(self) -> TransactionId {
        TransactionId {
            coordinator: MARK | self.producer,
            number: u64::from(self.epoch) << COUNT_BITS | self.count,
        }
    }

    /// `None` for the id of another kind of transaction.
    #[must_use]
    pub fn of(id: TransactionId) -> Option<Self> {
        let epoch = (id.number >> COUNT_BITS) as u16;
        let count = id.number % (1 << COUNT_BITS);
        (id.coordinator >= MARK).then_some(Self { producer: id.coordinator & !MARK, epoch, count })
    }

    /// The lowest id of a producer, which its entries report.
    #[must_use]
    pub fn any_of(producer: u64) -> TransactionId {
        Self { producer, epoch: 0, count: 0 }.id()
    }
}
