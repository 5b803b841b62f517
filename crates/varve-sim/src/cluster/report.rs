//! The result of a simulation.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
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
    /// How often each feature, limit and fault was reached.
    pub totals: Totals,
    /// Violated guarantees.
    pub violations: Vec<String>,
}

impl Report {
    /// Whether all guarantees hold.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }
}

/// A feature, limit or fault that the simulation must reach. It is printed with the words of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
pub enum Counter {
    /// Acknowledged appends.
    Acks,
    /// Appends with an unknown outcome.
    UnknownOutcomes,
    /// Rejected operations.
    Rejections,
    /// Successful reads.
    Reads,
    /// Transactions with records whose commit was acknowledged.
    Commits,
    /// Transactions whose abort was acknowledged.
    Aborts,
    /// Inspections at which a replica had so many aborted transactions that its records had to move to the archive.
    AbortLimits,
    /// Inspections at which a replica had the maximum of open transactions.
    OpenLimits,
    /// Markers that were repeated during a later transaction of their producer.
    LateMarkers,
    /// Records that compaction has removed from the final logs.
    CompactedRecords,
    /// Estimated size of the records that clients have sent.
    ProducedBytes,
    /// Size of all archive files that were written to the disks or the cluster's store.
    ArchivedBytes,
    /// Files in the cluster's store at the end.
    RemoteFiles,
    /// Acknowledged trims.
    Trims,
    /// Backups that have reported success.
    Backups,
    /// Backups that a prune has removed.
    PrunedBackups,
    /// Topics that were restored while faults occurred.
    RestoresDuringFaults,
    /// Restored topics that were compared with their source.
    Restores,
    /// Branches that were compared with their source.
    Branches,
    /// Restored backups and branches of topics with transactions that were checked for torn ones.
    CheckedCuts,
    /// Denied attempts of intruders.
    DeniedIntrusions,
    /// Killed processes.
    Kills,
    /// Power cuts.
    PowerCuts,
    /// Clean stops.
    Stops,
    /// Failed syncs.
    FailedSyncs,
    /// Network partitions, in one or both directions.
    NetworkPartitions,
    /// Paused nodes, whose messages were held.
    PausedNodes,
    /// Faults of the object stores that all nodes see.
    StoreFaults,
    /// Times at which a node began to see another store than the others.
    LostMounts,
    /// Slow links, slow or full disks, wrong clocks, and replaced certificates.
    OtherFaults,
}

impl Counter {
    /// The number of seeds that reach it, whichever they are. Each change of the code changes what a seed does.
    fn seeds_needed(self) -> u64 {
        match self {
            Self::UnknownOutcomes
            | Self::PrunedBackups
            | Self::RestoresDuringFaults
            | Self::Stops
            | Self::FailedSyncs => 100,
            _ => 16,
        }
    }
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no variant is skipped");
        f.write_str(&value.get_name().replace('-', " "))
    }
}

/// The value of each [`Counter`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals(BTreeMap<Counter, u64>);

impl Totals {
    /// The value of a counter.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.0.get(&counter).copied().unwrap_or(0)
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (counter, count) in &other.0 {
            self.raise(*counter, *count);
        }
    }

    /// The counters that are 0, although this many seeds should have reached them.
    pub fn unreached(&self, seeds: u64) -> impl Iterator<Item = Counter> {
        let all = Counter::value_variants().iter().copied();
        all.filter(move |counter| self.get(*counter) == 0 && seeds >= counter.seeds_needed())
    }

    pub(super) fn raise(&mut self, counter: Counter, count: u64) {
        if count > 0 {
            *self.0.entry(counter).or_default() += count;
        }
    }
}

/// Lists the counters that are not 0.
impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<_> = self.0.iter().map(|(counter, count)| format!("{count} {counter}")).collect();
        f.write_str(&counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_seeds_must_reach_more() {
        let mut totals = Totals::default();
        for counter in Counter::value_variants() {
            totals.raise(*counter, u64::from(![Counter::Commits, Counter::Stops].contains(counter)));
        }
        let unreached = |seeds| totals.unreached(seeds).collect::<Vec<_>>();
        assert_eq!(unreached(3), []);
        assert_eq!(unreached(16), [Counter::Commits]);
        assert_eq!(unreached(100), [Counter::Commits, Counter::Stops]);
    }
}
