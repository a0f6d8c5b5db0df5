//! The AMQP 0-9-1 protocol: connections, exchanges, bindings and the entry format.
