//! Scenarios of the storage engine through its public interface, on an in-memory disk that fails on demand.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod archive;
mod basics;
mod create_times;
mod damaged_files;
mod deletions;
mod directory;
mod erasure;
mod fixtures;
mod full_disks;
mod growth;
mod harness;
mod model;
mod power_cuts;
mod random_faults;
mod threads;
mod verifying;
