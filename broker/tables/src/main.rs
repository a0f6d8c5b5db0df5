//! Runs one job on an Iceberg table for the broker that has started this process. `docs/internals/tables.md` has the design.
//!
//! | Module | Contents |
//! |---|---|
//! | `broker` | the connection, through which all files are read and written |
//! | `table`, `snapshot` | loading and committing; manifests |
//! | `convert`, `append`, `maintenance` | the jobs |
//! | `compaction` | which files are merged, and the merge |
//! | `data_file` | Parquet files and their statistics |
//! | `rows`, `column` | rows that are collected in memory |
//! | `decode` | Avro, Protobuf and JSON values |
//! | `shape`, `evolution`, `own_columns` | the fields of a schema; the columns that they get; those of every table |

mod append;
mod broker;
mod column;
mod compaction;
mod convert;
mod data_file;
mod decode;
mod evolution;
mod maintenance;
mod own_columns;
mod rows;
mod shape;
mod snapshot;
mod table;

use anyhow::{Result, ensure};
use broker::Broker;
use geminga_proto_tables::{Job, Outcome, Task, VERSION};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::process::ExitCode;
use table::Table;

/// Far above what a job needs. It includes memory that is reserved and never used.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

fn main() -> Result<ExitCode> {
    match std::env::args().nth(1).as_deref() {
        Some("--job") => {
            limit_memory();
            let (broker, job) = Broker::connect()?;
            broker.finish(run(&broker, &job).map_err(|error| format!("{error:#}")))?;
        }
        Some("--version") => println!("{VERSION}"),
        _ => {
            eprintln!(
                "Geminga's brokers start this program themselves. Put it beside `geminga`, or on the PATH."
            );
            return Ok(ExitCode::from(2));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// This process shares the memory of its broker, so it must be the one that fails. A sandbox may refuse both calls.
#[expect(clippy::disallowed_methods, reason = "it is a setting of the kernel, and no stored file")]
fn limit_memory() {
    _ = setrlimit(
        Resource::Data,
        Rlimit { current: Some(MEMORY_BYTES_MAX), maximum: Some(MEMORY_BYTES_MAX) },
    );
    _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

fn run(broker: &Broker, job: &Job) -> Result<Outcome> {
    ensure!(job.version == VERSION, "the broker needs {}, but this is {VERSION}", job.version);
    let mut table = Table::open(broker, job)?;
    Ok(match &job.task {
        Task::Create => Outcome::Done,
        Task::Convert => Outcome::Converted(convert::run(table)?),
        Task::Append(submissions) => Outcome::Appended(append::run(&mut table, submissions)?),
        Task::Maintain { retention_ms } => {
            maintenance::run(&mut table, *retention_ms).map(|()| Outcome::Done)?
        }
        Task::ListFiles => Outcome::Files(snapshot::files(&table, table.metadata.current_snapshot())?),
    })
}
