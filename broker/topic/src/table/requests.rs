//! The requests to the coordinators of shards.

use bytes::Bytes;
use geminga_broker_rpc::Encoding;
use geminga_common::ids::TransactionId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A request that any broker may send to a shard.
pub trait ShardRequest: Serialize + DeserializeOwned + Send + Sync {
    /// Encodes the request.
    fn encode(&self, encoding: Encoding) -> Bytes {
        encoding.encode(self)
    }

    /// Decodes a request in either encoding.
    fn decode(bytes: &[u8]) -> Option<Self> {
        Encoding::decode(bytes)
    }
}

impl ShardRequest for () {}

/// A question from a participant to the shard that decides a producer's transactions.
#[derive(Serialize, Deserialize)]
pub enum TransactionQuery {
    /// Asks which of these transactions are finished.
    Finished(Vec<TransactionId>),
    /// Asks whether a commit is being sent to the participants. The answer is a `bool`.
    Committed {
        /// The transaction.
        is_committed: TransactionId,
    },
    /// Asks whether a producer may commit offsets. The answer is a `Result` with its transaction, or an error code.
    Verify {
        /// The transactional id.
        name: String,
        /// The client's role.
        role: String,
        /// The producer.
        sender: ProducerIdentity,
        /// The consumer group.
        group: String,
    },
}

/// One instance of a transactional producer.
#[derive(Serialize, Deserialize)]
pub struct ProducerIdentity {
    /// Its producer id.
    pub id: i64,
    /// Its epoch.
    pub epoch: i32,
}

/// The JSON of release 0.3 has the contents of a variant without its name.
impl ShardRequest for TransactionQuery {
    fn encode(&self, encoding: Encoding) -> Bytes {
        match encoding {
            Encoding::Protobuf => encoding.encode(self),
            Encoding::Json => {
                encoding.encode(&json!(self).as_object().and_then(|named| named.values().next()))
            }
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if Encoding::of(bytes) == Encoding::Protobuf {
            return Encoding::decode(bytes);
        }
        let contents: Value = serde_json::from_slice(bytes).ok()?;
        let parse =
            |name: &str| serde_json::from_slice(json!({ name: contents }).to_string().as_bytes()).ok();
        ["Finished", "Committed", "Verify"].into_iter().find_map(parse)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_keep_the_json_of_release_0_3() {
        let id = json!({ "coordinator": 1, "number": 2 });
        let verify = json!({ "name": "n", "role": "r", "sender": { "id": 3, "epoch": 4 }, "group": "g" });
        for old in [json!([id]), json!({ "is_committed": id }), verify] {
            let query = TransactionQuery::decode(old.to_string().as_bytes()).unwrap();
            let query = TransactionQuery::decode(&query.encode(Encoding::Protobuf)).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&query.encode(Encoding::Json)).unwrap(), old);
        }
    }
}
