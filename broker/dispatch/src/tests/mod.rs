//! Dispatcher tests: one scenario for each rule, and random operation sequences checked against a model.

mod model;
mod random;
mod scenarios;
mod selective;
