//! Tables, scenarios and a model of the transaction coordinator.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, in its helpers too")]

mod epochs;
mod limits;
mod model;
mod shard;
mod tables;
