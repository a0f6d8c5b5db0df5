//! Copies topics into Iceberg tables, through processes of the program `geminga-tables`.
//!
//! | Module | Contents |
//! |---|---|
//! | `tables` | the entry point for a broker |
//! | `copy`, `source`, `progress` | the task that copies a table's local partitions; its batches; where a partition has got to |
//! | `commits` | combines the commits of all brokers |
//! | `maintenance`, `deletion` | starts the jobs that are due; deletes dropped tables |
//! | `context`, `slots` | what those tasks share; the limits on jobs |
//! | `job`, `worker` | answers the requests of one job; its process |
//! | `files`, `external` | a table's files; the client of an external catalog |

mod commits;
mod context;
mod copy;
mod deletion;
mod error;
mod external;
mod files;
mod job;
mod maintenance;
mod progress;
mod slots;
mod source;
mod tables;
mod worker;

pub use error::TableError;
pub use job::Jobs;
pub use tables::Tables;
