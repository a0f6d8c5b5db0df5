//! The NSQ protocol: TCP, HTTP publishing and lookup.
