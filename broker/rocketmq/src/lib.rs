//! The gRPC protocol of RocketMQ 5.
