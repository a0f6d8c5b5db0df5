//! `geminga perf`: a load generator with its own minimal Pulsar client.
//!
//! | Module | Contents |
//! |---|---|
//! | `args` | the command line |
//! | `schedule` | the send times of each producer |
//! | `produce`, `consume` | the two workloads |
//! | `payload` | the send timestamp in each payload |
//! | `report` | histograms, progress lines and the final report |
//! | `client` | connections, lookup, producers and consumers |
//!
//! Latency is measured from a message's scheduled send time, not its actual one. This avoids coordinated
//! omission: a server stall counts against every message that it delayed.

mod args;
mod client;
mod consume;
mod payload;
mod produce;
mod report;
mod run;
mod schedule;

pub use args::{Args, Command, ConsumeArgs, ProduceArgs};
pub use run::run;
