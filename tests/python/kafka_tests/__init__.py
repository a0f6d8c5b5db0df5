"""The cases of kafka_protocol.py."""
