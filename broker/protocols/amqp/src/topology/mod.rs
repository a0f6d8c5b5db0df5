//! The exchanges, queues and bindings of a virtual host, as a state machine without I/O.
//!
//! | Module | Contents |
//! |---|---|
//! | `rows`, `restored` | declarations and their stored form; those from a backup |
//! | `arguments`, `policies` | the arguments of queues; those that policies add |
//! | `assignment` | finds the policy of each queue and exchange |
//! | `state` | the indexed declarations |
//! | `requests`, `equivalence` | checks a request and plans its changes; compares a repeated declaration |
//! | `matching`, `hashing`, `routing` | whether a binding matches; the consistent hash; the queues that a message reaches |

mod arguments;
mod assignment;
mod equivalence;
mod hashing;
mod matching;
mod policies;
mod requests;
mod restored;
mod routing;
mod rows;
mod state;

pub(crate) use arguments::{QueueArguments, QueueType, age_ms, consumer_timeout};
pub(crate) use equivalence::check_same_queue;
pub(crate) use hashing::check_hash_arguments;
pub(crate) use requests::{Request, plan};
pub(crate) use restored::{adapt_restored, queue_ttls};
pub(crate) use routing::{BRIDGE, DELAY, EXTRA_KEYS_MAX, Routed, Targets, delay_ms, route};
pub(crate) use rows::{
    Binding, Change, DECLARATION_KINDS, Destination, Exchange, ExchangeKind, Owner, Policy, Queue, Row,
};
pub(crate) use state::{QueueEntry, Topology};
