//! Tests of archive files, manifests and compaction.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, in its helpers too")]

mod compaction;
mod files;
mod fixtures;
mod manifest;
mod sample;
