//! The exchanges, queues and bindings of a virtual host, as a state machine without I/O.
//!
//! | Module | Contents |
//! |---|---|
//! | `rows` | declarations and their stored form |
//! | `arguments` | the arguments of queues |
//! | `state` | the indexed declarations |
//! | `requests` | checks a request and plans its changes |
//! | `matching`, `routing` | whether a binding matches; the queues that a message reaches |

mod arguments;
mod matching;
mod requests;
mod routing;
mod rows;
mod state;

pub(crate) use arguments::QueueArguments;
pub(crate) use requests::{Request, plan};
pub(crate) use routing::{EXTRA_KEYS_MAX, route};
pub(crate) use rows::{Binding, Change, Destination, Exchange, ExchangeKind, Owner, Queue, Row};
pub(crate) use state::{QueueEntry, Topology};
