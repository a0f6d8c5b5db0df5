//! `geminga backup` and `geminga restore`. They move the data between the brokers' HTTP ports and a directory or bucket.
//! `docs/internals/backup.md` describes the design.
//!
//! | Module | Contents |
//! |---|---|
//! | `commands` | the verbs of `geminga backup`, and the flags that both commands share |
//! | `create`, `snapshot`, `copy` | a new backup: its order of work, its snapshot, and its chunks |
//! | `restore`, `upload` | a restore: its checks and its order of work, and the entries of one topic |
//! | `point_in_time`, `deletion` | what `--until` checks and hides; the deletion for `--overwrite` and `--abort` |
//! | `expiry` | the messages that have expired since their backup |
//! | `verify`, `prune` | checking a backup; deleting old ones |
//! | `repository`, `damage` | the files in a directory or bucket, and the error for a damaged one |
//! | `entries` | reads a stream of entries from chunks and offloaded objects |
//! | `brokers`, `retry` | requests to the cluster, and their repetition |
//! | `tally` | progress |

mod brokers;
mod commands;
mod copy;
mod create;
mod damage;
mod deletion;
mod entries;
mod expiry;
mod point_in_time;
mod prune;
mod repository;
mod restore;
mod retry;
mod snapshot;
mod table_loss;
mod tally;
mod upload;
mod verify;

pub(crate) use commands::Verb;
pub(crate) use restore::Args as RestoreArgs;

/// The most topics that are copied at a time. Each holds a few chunks in memory.
const CONCURRENCY: usize = 8;
