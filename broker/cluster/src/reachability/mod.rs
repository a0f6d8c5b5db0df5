//! Decides which brokers must leave the cluster when links break. The core's failure detector does the I/O.
//!
//! | Module | Contents |
//! |---|---|
//! | `probe` | turns the results of pings into the state of one link |
//! | `report` | the record in which a broker publishes its broken links |
//! | `readiness` | tells a bookie from those reports whether the brokers reach it |
//! | `verdict` | a pure function from all reports to the brokers that must leave |
//! | `schedule` | how long a verdict must last before a broker acts on it |

mod probe;
mod readiness;
mod report;
mod schedule;
mod verdict;

pub use probe::{PING_TIMEOUT, Ping, Probe};
pub use readiness::brokers_reach_bookie;
pub use report::{Node, Quorums, Report};
pub use schedule::{Action, Schedule};
pub use verdict::{Cause, Verdict};
