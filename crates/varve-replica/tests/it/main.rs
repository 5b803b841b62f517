//! Partitions and command logs on in-memory disks: as the only member of a group, and in groups over an in-memory
//! network or sockets.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod archive;
mod cluster;
mod command_group;
mod command_log;
mod command_snapshots;
mod damage;
mod faults;
mod fixture;
mod group;
mod key_search;
mod many_groups;
mod producers;
mod reading;
mod retention;
mod transactions;
mod transfer;
mod wire;
mod writing;
