//! Tests that the simulation is deterministic and detects violations.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod check;
mod cluster;
