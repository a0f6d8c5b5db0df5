"""The cases of amqp_protocol.py."""
