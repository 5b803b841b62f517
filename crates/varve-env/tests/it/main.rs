//! Tests of the in-memory disk.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod faulty_disk;
mod telemetry;
