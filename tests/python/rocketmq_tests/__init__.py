"""The end-to-end tests of the RocketMQ protocol. Run them with rocketmq_protocol.py."""
