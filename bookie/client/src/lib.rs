//! The ledger client: the replication protocol that stores ledgers on bookies without losing an acknowledged
//! entry. `docs/internals/ledger-protocol.md` specifies the protocol, its terms and its invariants (I1 to
//! I20).
//!
//! | Module | Contents |
//! |---|---|
//! | [`entry`] | an entry, its fixed header and its checksum |
//! | [`rpc`] | [`rpc::BookieRpc`], the interface to bookies, and its messages |
//! | `skipped` | the entries within a read that its caller does not need |
//! | [`record`] | the ledger record in metadata: state, term, fragments, repair ranges |
//! | [`ownership`] | the terms and guards that follow from the ownership of a bundle |
//! | [`placement`] | choice of bookies for an ensemble |
//! | [`registry`] | the registered bookies, watched in the metadata store |
//! | [`quorum`] | quorum sizes, write sets and fencing coverage |
//! | [`writer`] | the writer state machine and its driver |
//! | [`recovery`] | the state machines that recover and resume ledgers, and their drivers |
//! | [`repair`] | re-replication of closed ledgers |
//! | [`ledgers`] | [`ledgers::Ledgers`], the interface for managed ledgers, and [`ledgers::LedgerClient`] |
//! | [`grpc`] | [`grpc::GrpcBookies`], the transport to remote bookies |
//! | [`lanes`] | the queue in which small adds overtake large ones |
//! | [`rollback`] | access to bookies after an accepted metadata rollback |
//! | [`watermark`] | the dead-id watermark, below which bookies reject adds |
//! | [`injected_bugs`] | bugs that tests can inject |
//! | `conformance` (feature `test-util`) | tests that every [`rpc::BookieRpc`] must pass |
//! | `in_memory_bookies` (feature `test-util`) | in-memory bookies for tests |

#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
pub mod entry;
#[cfg(test)]
mod exploration;
pub mod grpc;
#[cfg(any(test, feature = "test-util"))]
pub mod in_memory_bookies;
pub mod injected_bugs;
pub mod lanes;
pub mod ledgers;
pub mod ownership;
pub mod placement;
pub mod quorum;
pub mod record;
pub mod recovery;
pub mod registry;
pub mod repair;
pub mod rollback;
pub mod rpc;
mod skipped;
#[cfg(test)]
mod test_values;
pub mod watermark;
pub mod writer;
