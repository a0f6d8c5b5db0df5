//! The partitions that this broker owns.
//!
//! | Module | Contents |
//! |---|---|
//! | `service` | serves the streams of writers and readers |
//! | `intake` | deduplicates and appends the entries of one writer |
//! | `partitions`, `partition` | the loaded partitions; the recovery, checkpoints and requests of one |
//! | `reads` | reads of the log |
//! | `state` | the state of a partition and its stored form, without I/O |
//! | `producers`, `retained`, `generation` | its parts: the sequences that are stored, the retained messages, and its routing |

mod generation;
mod intake;
mod partition;
mod partitions;
mod producers;
mod reads;
mod retained;
mod service;
mod state;

pub(super) use partitions::Partitions;
pub(super) use producers::SEQUENCES_MAX;
pub(super) use service::serve;
