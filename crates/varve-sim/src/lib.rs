//! Deterministic simulation by seed.
//!
//! A seed determines the operations of clients, the faults and their times, which unsynced data survives a
//! crash, and the latency of messages. A seed always gives the same run, so that a failure can be repeated.
//! `docs/reliability.md` describes what is simulated, and how to run and repeat seeds.
//!
//! Start reading at [`cluster::run`], which simulates a cluster. [`check`] compares the history of the clients with the
//! log. The fault tests with real processes use it too.

pub mod check;
pub mod cluster;
mod no_sync;

pub(crate) use no_sync::NoSyncDisk;
pub use no_sync::SyncMode;
