//! The result of a simulation.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The result of a seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// Whether the cluster used TLS and a policy.
    pub is_secured: bool,
    /// A digest of all operations and events in order. Equal runs have equal digests.
    pub digest: u64,
    /// Simulated time in milliseconds.
    pub simulated_ms: u64,
    /// Operations and faults.
    pub totals: Totals,
    /// Violated guarantees.
    pub violations: Vec<String>,
}

/// Counts of operations and faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Acknowledged appends.
    pub acknowledged: u64,
    /// Appends with an unknown outcome.
    pub unknown: u64,
    /// Rejected operations.
    pub rejected: u64,
    /// Successful reads.
    pub reads: u64,
    /// Transactions with records whose commit was acknowledged.
    pub transactions: u64,
    /// Markers that were repeated during a later transaction of their producer.
    pub late_markers: u64,
    /// Records that compaction has removed from the final logs.
    pub compacted: u64,
    /// Files in the cluster's store at the end.
    pub remote_files: u64,
    /// Backups that have reported success.
    pub backups: u64,
    /// Restored topics that were compared with their source.
    pub restores: u64,
    /// Branches that were compared with their source.
    pub branches: u64,
    /// Denied attempts of intruders.
    pub denied: u64,
    /// Killed processes.
    pub crashes: u64,
    /// Power cuts.
    pub power_cuts: u64,
    /// Clean stops.
    pub stops: u64,
    /// Failed syncs.
    pub failed_syncs: u64,
    /// Network partitions, in one or both directions.
    pub partitions: u64,
    /// Paused nodes, whose messages were held.
    pub holds: u64,
    /// Faults of the object stores.
    pub store_faults: u64,
    /// Other faults: slow links, slow or full disks, wrong clocks, and replaced certificates.
    pub other_faults: u64,
}

impl Report {
    /// Whether all guarantees hold.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

impl Totals {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.rejected += other.rejected;
        self.reads += other.reads;
        self.transactions += other.transactions;
        self.late_markers += other.late_markers;
        self.compacted += other.compacted;
        self.remote_files += other.remote_files;
        self.backups += other.backups;
        self.restores += other.restores;
        self.branches += other.branches;
        self.denied += other.denied;
        self.crashes += other.crashes;
        self.power_cuts += other.power_cuts;
        self.stops += other.stops;
        self.failed_syncs += other.failed_syncs;
        self.partitions += other.partitions;
        self.holds += other.holds;
        self.store_faults += other.store_faults;
        self.other_faults += other.other_faults;
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, unknown, rejected, reads, compacted, denied, .. } = self;
        let Self { remote_files, backups, restores, branches, store_faults, .. } = self;
        let Self { crashes, power_cuts, stops, failed_syncs, partitions, holds, other_faults, .. } = self;
        write!(f, "{acknowledged} acks ({unknown} unknown, {rejected} rejected), {reads} reads, ")?;
        write!(f, "{} transactions, {} late markers, ", self.transactions, self.late_markers)?;
        write!(f, "{compacted} records removed by compaction, {remote_files} files moved to the store, ")?;
        write!(
            f,
            "{backups} backups, {restores} restores, {branches} branches, {denied} intrusions denied, "
        )?;
        write!(f, "{crashes} kills, {power_cuts} power cuts, {stops} stops, {failed_syncs} failed syncs, ")?;
        write!(
            f,
            "{partitions} partitions, {holds} holds, {store_faults} store faults, {other_faults} other faults"
        )
    }
}
