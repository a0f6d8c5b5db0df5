//! Copies a Kafka cluster into a namespace, with the same offsets. `docs/guides/move-from-kafka.md` describes the behaviour.
//!
//! No progress is stored: a partition continues at its own end, so a crash neither skips nor repeats a record.
//!
//! | Module | Contents |
//! |---|---|
//! | `control` | the stored mirrors, and the REST API's operations |
//! | `task` | the loops of one mirror on each broker |
//! | `link` | one mirror with its parsed settings |
//! | `connection`, `source` | a client of one broker of the source; of all its brokers |
//! | `copier`, `batches` | copies the partitions that this broker owns; selects and rewrites their batches |
//! | `topics`, `offsets`, `schemas` | copy everything else, on one broker, which keeps the results in `progress` |
//! | `versions`, `share_groups` | copy Pulsar's schemas with their first batch; the positions of share groups at a promotion |
//! | `registry`, `subject` | a client of the source's Schema Registry; copies one of its subjects |
//! | `lag`, `status`, `promotion` | compare the two sides; report that; end the copy of topics |

mod batches;
mod connection;
mod control;
mod copier;
mod lag;
mod link;
mod offsets;
mod progress;
mod promotion;
mod registry;
mod schemas;
mod share_groups;
mod source;
mod status;
mod subject;
mod task;
mod topics;
mod versions;

pub(crate) use control::Mirrors;
