"""The AMQP protocol."""
