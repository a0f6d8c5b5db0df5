//! Coverage-guided fuzz targets.
//!
//! | Target | Input |
//! |---|---|
//! | [`frames`] | the frame splitter and all command decoders |
//! | [`messages`] | message parts, metadata, batches and compressed payloads |
//! | [`kafka`] | Kafka requests and record batches |
//! | [`mqtt`] | MQTT packets, WebSocket frames and stored entries |
//! | [`amqp`] | AMQP frames, field tables and stored entries |
//! | [`nsq`] | NSQ commands and their bodies |
//! | [`rocketmq`] | RocketMQ's Remoting frames and messages |
//! | [`schemas`] | schemas of all formats, their comparison, and values |
//! | [`patterns`] | RabbitMQ's patterns, topic patterns and filters |
//! | [`names`] | tenants, namespaces, topics, subscriptions, bundles, percent-encoding and metadata keys |
//! | [`session`] | connections with valid and invalid traffic to an in-process broker |
//! | [`rest`] | a tenant's REST requests to an in-process broker |
//! | [`credentials`] | tokens, `Authorization` headers, SCRAM and imported password hashes |
//! | [`formats`] | the bookie's disk formats: journal batches, segments, footers, rows and identity |
//! | [`store`] | a corrupted store, which is opened and read |
//! | [`rpc`] | packed tables and control messages between brokers and bookies |
//! | [`objects`] | offloaded objects and their parts |
//! | [`records`] | ledger, topic, cursor and namespace records |
//!
//! - [`alloc`]: the allocator that enforces each target's memory limit
//! - [`seed`]: generates the seed corpora

pub mod alloc;
pub mod amqp;
mod broker;
pub mod credentials;
pub mod formats;
pub mod frames;
pub mod kafka;
pub mod messages;
pub mod mqtt;
pub mod names;
pub mod nsq;
pub mod objects;
pub mod patterns;
pub mod records;
pub mod rest;
pub mod rocketmq;
pub mod rpc;
pub mod schemas;
pub mod seed;
pub mod session;
pub mod store;
