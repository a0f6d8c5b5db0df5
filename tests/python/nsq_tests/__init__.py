"""The cases of nsq_protocol.py."""
