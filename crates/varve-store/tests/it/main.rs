//! Tests of the real stores.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod conformance;
mod s3;
