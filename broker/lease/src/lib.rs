//! Publishing and leased delivery from any broker, for protocols with acknowledgement deadlines.
