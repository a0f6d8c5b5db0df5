//! Types and utilities that all Geminga crates share.
//!
//! | Module | Contents |
//! |---|---|
//! | [`ids`] | newtypes for every id; [`ids::Position`] |
//! | [`names`] | validated tenant, namespace, topic and subscription names |
//! | [`error`] | error codes (`GM-nnnn`) and their catalogue |
//! | [`config`] | layered configuration: flags > environment > file > default |
//! | [`clock`], [`rng`] | time and randomness, replaceable in tests |
//! | [`disk`] | the file system trait, with real and simulated implementations |
//! | [`metadata`] | the metadata store trait, with etcd, redb and in-memory implementations |
//! | [`museum`] | injected bugs, which tests switch on to show that they are caught |
//! | [`tasks`], `task_profile` | named tasks and threads, phased shutdown; the CPU time of each task |
//! | [`low_priority`] | a low-priority thread pool for work that no acknowledgement waits for |
//! | [`tenant_pool`], [`keyed_lock`] | expensive work on tenants' input, in turns; a lock for each name |
//! | [`watermark`], [`budget`], [`retry`] | monotonic progress markers, byte budgets, backoff |
//! | [`batching`] | combining concurrent calls to a server into one request |
//! | [`checksum`] | CRC32C over several slices |
//! | [`listener`], [`connections`] | listening ports with optional TLS; their connection limits |
//! | [`open_connection`], [`byte_meter`] | the client of a connection, for administrators; its bytes |
//! | [`framed`] | the buffers of a client connection, and the memory limit of incomplete frames |
//! | [`spoken`] | recognises a client's protocol by its first bytes |
//! | [`http`] | an HTTP server with a connection limit and a header read timeout |
//! | [`tls`] | TLS for listeners and outgoing connections; certificate generation |
//! | [`text`] | the one reader of text inputs: byte-order marks, UTF-16 and line ends |
//! | [`watched_files`] | values that are reloaded when their files change |
//! | [`metrics`] | Prometheus encoding, histograms, process metrics |
//! | [`zones`] | the bytes that cross availability zones |
//! | [`trace`] | spans for distributed tracing |
//! | [`log_limit`] | rate limiting for log lines |
//! | [`ports`] | free ports for processes that must restart on the same port |
//! | [`build_profile`] | whether this program is optimised |
//! | [`copies`] | a counter of copied payload bytes, for tests |

pub mod batching;
pub mod budget;
pub mod build_profile;
pub mod byte_meter;
pub mod checksum;
pub mod clock;
pub mod config;
pub mod connections;
pub mod copies;
pub mod disk;
pub mod error;
pub mod framed;
pub mod http;
pub mod ids;
pub mod keyed_lock;
pub mod listener;
pub mod log_limit;
pub mod low_priority;
pub mod mailbox;
pub mod metadata;
pub mod metrics;
pub mod museum;
pub mod names;
pub mod open_connection;
pub mod ports;
pub mod retry;
pub mod rng;
pub mod spoken;
mod task_profile;
pub mod tasks;
pub mod tenant_pool;
pub mod text;
pub mod tls;
pub mod trace;
pub mod watched_files;
pub mod watermark;
pub mod zones;

pub use geminga_buffer_pool as buffer_pool;
