//! Re-replication of closed ledgers to their full write quorum.
//!
//! | File | Contents |
//! |---|---|
//! | [`plan`] | computes the copy jobs for a ledger and applies their results (pure) |
//! | [`pull`] | runs on the destination bookie: reads and stores the entries |
//! | [`driver`] | chooses destinations, starts the copies and verifies them |
//! | [`former_holders`] | tracks bookies outside the ensembles that may have copies |
//! | [`locate`] | finds a ledger's copies after a metadata rollback |
//! | [`open_ledgers`] | detects missing copies in open ledgers |
//! | [`status`] | classifies bookies as healthy, unreachable, damaged or gone (pure) |
//! | [`drain`] | the stored progress of emptying a bookie |
//! | [`decommission`] | releases stores that lost data, and removes bookies |
//!
//! Repair never changes entry ids, terms or the end of a ledger. It works only on closed ledgers, so it needs
//! no fencing and no lock. Two concurrent repairs copy the same bytes, and the record's revision lets only
//! one of them publish. A bookie joins an ensemble only after it has reported that it durably holds every
//! entry of its slot (I15).

pub mod decommission;
pub mod drain;
pub mod driver;
pub mod former_holders;
pub mod locate;
pub mod open_ledgers;
pub mod plan;
pub mod pull;
pub mod status;
