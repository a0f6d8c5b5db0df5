//! The calls between brokers about their write-ahead logs.

use geminga_broker_rpc::{Call, CallError, Kind, Rpc};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A [`Drain`] of this log asks whether the broker's object store is slow. Release 0.3 answers that it is not.
pub(crate) const NO_LOG: u64 = 0;

/// Asks the writer of a log to end and flush these ledgers. The answer says whether it has.
#[derive(Serialize, Deserialize)]
pub(crate) struct Drain {
    pub(crate) wal: u64,
    pub(crate) ledgers: Vec<u64>,
}

impl Call for Drain {
    const KIND: Kind = Kind::WalDrain;
}

/// Asks another broker whether the store of its write-ahead log is slow, but makes progress.
pub(crate) async fn ask_is_slow(rpc: &Rpc, address: &str, timeout: Duration) -> Result<bool, CallError> {
    rpc.ask(address, &Drain { wal: NO_LOG, ledgers: Vec::new() }, timeout).await
}
