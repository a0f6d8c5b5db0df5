//! The brokers' part of backups and restores. The command line drives both; `docs/internals/backup.md` describes the steps.
//!
//! | Module | Contents |
//! |---|---|
//! | `steps` | [`Backups`]: holds, records and chunks |
//! | `snapshot` | the three rounds in which a bundle's owner takes its snapshot |
//! | `records` | the metadata records of namespaces and tenants, in both directions |
//! | `restore` | [`Restore`]: the steps that create a namespace |
//! | `age_limits` | the retention times and TTLs of a restored namespace |
//! | `staging` | continuing a staged restore with a later backup |
//! | `upload` | [`Upload`]: turns frames into ledgers |
//! | `incoming` | the entries of an upload |
//! | `history` | the ledgers of an upload that go straight to the object store |
//! | `cursors` | the cursor logs of a restored namespace |
//! | `errors` | conversions to [`geminga_broker_rules::TopicError`] |

mod age_limits;
mod cursors;
mod errors;
mod history;
mod incoming;
mod records;
pub(crate) mod restore;
mod snapshot;
mod staging;
pub(crate) mod steps;
mod topic_settings;
mod upload;

pub use incoming::UploadPart;
pub use restore::Restore;
pub use steps::Backups;
pub use upload::Upload;
