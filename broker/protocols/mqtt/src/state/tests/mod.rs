//! Tests of the state machine, with a log and a table in memory.

mod delays;
mod harness;
mod life_cycle;
mod parking;
mod simulation;
