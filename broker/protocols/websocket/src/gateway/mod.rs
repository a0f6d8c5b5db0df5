//! Producers and consumers for HTTP and WebSocket clients, whichever brokers own their partitions.
//!
//! Such a client talks to one broker only. That broker opens a *channel* to the owner of each partition. The owner's end
//! uses a `Session` with the client's principal. When a partition moves, only its channel is opened again.
//!
//! | Module | Contents |
//! |---|---|
//! | `frames` | what the two ends exchange |
//! | `connect` | finds the owner and opens a channel |
//! | `owner` | the owner's end |
//! | `publisher`, `sender` | routes messages to partitions; sends and repeats those of one partition |
//! | `subscriber`, `unpack` | consumes all partitions; turns entries into single messages |

mod connect;
mod frames;
mod owner;
mod publisher;
mod sender;
mod subscriber;
mod unpack;

pub use connect::Gateway;
pub(crate) use frames::{ConsumerOptions, Start, SubscriptionKind};
pub use frames::{EntryHead, EntryId};
pub use owner::serve_channels;
pub use publisher::{Hashing, PENDING_MAX, Publisher, PublisherOptions};
pub use sender::{Batching, NewMessage};
pub(crate) use subscriber::{OnEncrypted, Subscriber};
pub use unpack::{Chunks, Entry, MessageId, Messages, Received};
