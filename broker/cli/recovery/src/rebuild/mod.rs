//! `geminga admin storage rebuild`: recreates topics from the object store after all bookies and all metadata
//! are lost. Offloaded messages are restored, with their schemas, compacted views, record times and
//! transaction outcomes. Messages that were only on bookies, subscriptions and policies are not.
//!
//! | Step | Action | If interrupted |
//! |---|---|---|
//! | 1 Identity | Reads the bucket's identity. Refuses a foreign or unclaimed bucket | Nothing was written |
//! | 2 [`plan()`] | Picks one intact object per ledger, orders ledgers, reports gaps | Nothing was written |
//! | 3 Counters | Raises the ledger and topic id counters above all ids in the bucket | Idempotent |
//! | 4 Topics | Creates each topic with one transaction, all ledgers `Released` | The next run continues |
//! | 5 Adoption | Stores the bucket's identity in the metadata | Brokers refuse to start (`GM-6010`) |
//!
//! Step 4 first creates a missing tenant, namespace and partition count, and sets infinite retention. It
//! stores the schemas, and uploads the state that the topic's first load copies to the bookies. Step 5
//! comes last so that no broker serves a partly rebuilt cluster.
//!
//! Invariants:
//!
//! - No ledger is written, replaced or deleted. Only superseded state of a topic that is being created is
//!   scheduled for deletion.
//! - An existing topic is never changed. If it differs from the bucket, that is reported.
//! - Nothing is written unless the operator or the metadata names the bucket's identity.
//! - New ledgers get ids above all ids found, so no bookie or object key sees an id twice.
//!
//! Infinite retention is needed because a topic without subscriptions would be trimmed, and its objects
//! deleted, as soon as it is loaded. Pending deletions are lost with the old metadata, so ledgers and topics
//! that were deleted shortly before the loss reappear.
//!
//! Brokers must be stopped. They lease ids in blocks, and would hand out ids from before step 3.

mod apply;
mod derived;
mod error;
mod finding;
pub(crate) mod objects;
mod plan;
mod planner;

pub use apply::{Target, apply};
pub use error::RebuildError;
pub use finding::Finding;
pub use plan::{Options, Plan, Topic};
pub use planner::plan;
