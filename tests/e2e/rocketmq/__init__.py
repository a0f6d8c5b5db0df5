"""The RocketMQ protocol."""
