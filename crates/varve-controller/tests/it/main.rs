//! Tests of the metadata and of planning, with simulated Raft groups.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, in its helpers too")]

mod any_command;
mod checks;
mod model;
mod nodes;
mod origins;
mod placing;
mod planning;
mod voting;
mod world;
