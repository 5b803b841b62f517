//! Scenarios and models of consumer groups.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, in its helpers too")]

mod classic;
mod classic_model;
mod coordinator;
mod model;
mod scenarios;
mod transactions;
