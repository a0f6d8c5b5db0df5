//! The MQTT protocol: connections, sessions, retained messages and the entry format.
