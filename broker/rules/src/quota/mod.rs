//! The arithmetic of rate limits, and the terms of quotas. `topic::quota` has the state that topics share.
//!
//! The records that hold the limits are in [`geminga_broker_catalog`].

mod limiter;
mod limits;

pub use limiter::{Amount, Direction, Rate, RateLimiter, Tokens, Unit, Wait};
pub use limits::{Arrival, RateScope};
