//! The state table of functions: a durable map for each namespace, which any broker can read and change.

pub(crate) mod row;

use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_broker_catalog::reserved::Table;
use geminga_broker_gateway::Core;
use geminga_broker_gateway::state_table::{Charged, Coordinator, Idle, Shard, StateTable};
use geminga_broker_rpc::Encoding;
use geminga_broker_rules::TopicError;
use geminga_broker_topic::table::{RowChange, Rows, ShardId, ShardRequest};
use parking_lot::Mutex;
use row::{CHARGED_KINDS, Row};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// An operation on a key. The answer lists the rows that the description names.
#[derive(Serialize, Deserialize)]
pub(crate) enum Operation {
    /// The row.
    Get,
    /// Sets the value. No row.
    Put(Vec<u8>),
    /// Sets the value unless the key has one. The row that the key then has.
    Create(Vec<u8>),
    /// Sets the value if it is still the first of these. The row that the key then has.
    Replace(Vec<u8>, Vec<u8>),
    /// Adds to a counter, which starts at 0. No row.
    Add(i64),
    /// The deleted row.
    Delete,
    /// The rows whose keys start with the key.
    List,
    /// Deletes the rows whose keys start with the key. No row.
    Clear,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FunctionRequest {
    pub(crate) key: String,
    pub(crate) operation: Operation,
}

impl ShardRequest for FunctionRequest {}

#[derive(Serialize, Deserialize)]
pub(crate) enum FunctionRefusal {
    Full,
    NotACounter,
}

type Answer = Result<Vec<(String, Row)>, FunctionRefusal>;

struct FunctionShard {
    shard: Arc<Shard>,
    rows: Mutex<Rows>,
}

/// Decides on a request. `may_grow` is false if the shard or its tenant has no room.
fn apply(rows: &Rows, request: FunctionRequest, may_grow: bool, changes: &mut Vec<RowChange>) -> Answer {
    let FunctionRequest { key, operation } = request;
    let stored_key = Bytes::copy_from_slice(key.as_bytes());
    let below = || rows.range(stored_key.clone()..).take_while(|(other, _)| other.starts_with(&stored_key));
    let old = rows.get(&stored_key).and_then(|stored| Row::decode(stored));
    let mut set = |value: Vec<u8>, is_counter| {
        if !may_grow && old.as_ref().is_none_or(|old| value.len() > old.value.len()) {
            return Err(FunctionRefusal::Full);
        }
        let row = Row { value, version: old.as_ref().map_or(0, |old| old.version + 1), is_counter };
        changes.push((stored_key.clone(), Some(row.encode())));
        Ok(Some(row))
    };
    let row = match operation {
        Operation::Put(value) => set(value, false).map(|_| None)?,
        Operation::Create(value) if old.is_none() => set(value, false)?,
        Operation::Replace(expected, value) if old.as_ref().is_some_and(|old| old.value == expected) => {
            set(value, false)?
        }
        Operation::Get | Operation::Create(_) | Operation::Replace(..) => old,
        Operation::Add(amount) => {
            let bytes = old.as_ref().map_or(Ok([0; 8]), |old| old.value[..].try_into());
            let count = i64::from_be_bytes(bytes.map_err(|_| FunctionRefusal::NotACounter)?);
            set(count.wrapping_add(amount).to_be_bytes().into(), true).map(|_| None)?
        }
        Operation::Delete => old.inspect(|_| changes.push((stored_key.clone(), None))),
        Operation::List => {
            let decode = |(key, stored): (&Bytes, &Bytes)| {
                Some((String::from_utf8_lossy(key).into_owned(), Row::decode(stored)?))
            };
            return Ok(below().filter_map(decode).collect());
        }
        Operation::Clear => {
            changes.extend(below().map(|(key, _)| (key.clone(), None)));
            None
        }
    };
    Ok(row.map(|row| (key, row)).into_iter().collect())
}

impl Coordinator for FunctionShard {
    type Summary = ();
    type Request = FunctionRequest;

    const CHARGED: Option<Charged> = Some(Charged::Messages(CHARGED_KINDS));

    fn idle(&self) -> Option<Idle<()>> {
        Some(Idle { due_ms: None, summary: () })
    }

    /// A read also waits for the earlier writes, so it never returns a value that a crash could undo.
    fn call(
        self: Arc<Self>,
        request: FunctionRequest,
        encoding: Encoding,
    ) -> BoxFuture<'static, Result<Bytes, TopicError>> {
        let may_grow = !self.shard.is_full() && !self.shard.is_at_storage_quota();
        let mut rows = self.rows.lock();
        let mut changes = Vec::new();
        let answer = apply(&rows, request, may_grow, &mut changes);
        for (key, value) in changes.iter().cloned() {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        let written = self.shard.write(changes);
        Box::pin(async move { written.await.map(|()| encoding.encode(&answer)) })
    }
}

pub(crate) struct FunctionTable(Arc<StateTable<FunctionShard>>);

impl FunctionTable {
    pub(crate) fn register(core: &Core) -> Self {
        core.rpc().describe::<Answer>();
        Self(StateTable::register(core, Table::Functions, |shard, rows| {
            if rows.values().any(|stored| Row::decode(stored).is_none()) {
                return Err(TopicError::Precondition("a row of function state has an unknown format".into()));
            }
            Ok(Arc::new(FunctionShard { shard, rows: rows.into() }))
        }))
    }

    /// Sends a request to the shard's owner, once.
    pub(crate) async fn call(
        &self,
        shard: &ShardId,
        request: &FunctionRequest,
    ) -> Result<Answer, TopicError> {
        self.0.call(shard, request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_shard_takes_only_changes_that_do_not_grow_it() {
        let counter = Row { value: vec![0; 8], version: 0, is_counter: true };
        let rows = Rows::from([(Bytes::from("old"), counter.encode())]);
        let is_taken = |key: &str, operation| {
            let mut changes = Vec::new();
            let answer =
                apply(&rows, FunctionRequest { key: key.to_owned(), operation }, false, &mut changes);
            assert_eq!(answer.is_ok(), !changes.is_empty());
            answer.is_ok()
        };
        assert!(is_taken("old", Operation::Add(1)));
        assert!(is_taken("old", Operation::Delete));
        assert!(!is_taken("old", Operation::Put(vec![0; 9])));
        assert!(!is_taken("new", Operation::Add(1)));
    }
}
