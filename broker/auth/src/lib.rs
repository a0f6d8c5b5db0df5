//! Authentication methods.
