//! Tests of record batches: encoding, compatibility with Kafka, and rejection of invalid or malicious batches.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, in its helpers too")]

mod bombs;
mod corruption;
mod golden;
mod invalid_batches;
mod kafka;
mod raw_batch;
mod retain;
mod round_trip;
mod sample;
