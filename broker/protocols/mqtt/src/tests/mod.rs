//! Tests of the server on a core in memory, through a client that uses the codec's own encoder and decoder.

mod bad_input;
mod client;
mod delivery;
