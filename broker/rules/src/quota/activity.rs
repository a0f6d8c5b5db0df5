//! The counters of a tenant's traffic and connections.
