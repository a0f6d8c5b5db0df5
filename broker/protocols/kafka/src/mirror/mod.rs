//! Copies a Kafka cluster into a namespace, with the same offsets. `docs/protocols/kafka-mirror.md` describes the behaviour.
//!
//! No progress is stored: a partition continues at its own end, so a crash neither skips nor repeats a record.
//!
//! | Module | Contents |
//! |---|---|
//! | `control` | the stored mirrors, their tasks on each broker, and the REST API's operations |
//! | `link` | one mirror with its parsed settings |
//! | `connection`, `source` | a client of one broker of the source; of all its brokers |
//! | `copier`, `batches` | copies the partitions that this broker owns; selects and rewrites their batches |
//! | `topics`, `offsets`, `schemas` | copy everything else, on one broker |
//! | `lag`, `promotion` | compare the two sides; end the copy of topics |

mod batches;
mod connection;
mod control;
mod copier;
mod lag;
mod link;
mod offsets;
mod promotion;
mod schemas;
mod source;
mod topics;

pub(crate) use control::Mirrors;
