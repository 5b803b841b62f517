//! Checks what the members of a consumer group did with one partition.

use thiserror::Error;

/// The time during which a member reads a partition. Times are as in [`Event`](crate::check::Event).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ownership {
    /// When the member received the partition.
    pub started_ns: u64,
    /// The offset of the first record that it processed.
    pub first_offset: Option<u64>,
    /// The offset after the last record that it processed.
    pub next_offset: u64,
    /// Its acknowledged commits.
    pub commits: Vec<Commit>,
}

/// An acknowledged commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The committed offset.
    pub offset: u64,
    /// When the request was sent.
    pub invoked_ns: u64,
    /// When it was acknowledged.
    pub completed_ns: u64,
}

/// A violated guarantee of a consumer group. Owners are identified by their index in the list that was checked.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum GroupViolation {
    /// An acknowledged commit was lost, or replaced by an older one.
    #[error("owner {owner} starts at offset {found}, but {committed} was committed before")]
    CommitLost {
        /// The owner that starts too early.
        owner: usize,
        /// Its first offset.
        found: u64,
        /// The highest offset that was committed before.
        committed: u64,
    },
    /// An owner starts after the processed records, and so skips some.
    #[error("owner {owner} starts at offset {found}, but only the records before {processed} were processed")]
    Skipped {
        /// The owner that starts too late.
        owner: usize,
        /// Its first offset.
        found: u64,
        /// The offset after the last record that an earlier owner has processed.
        processed: u64,
    },
    /// A commit of a former owner was accepted after its successor had committed.
    #[error("owner {owner} commits after its successor {successor} has committed")]
    UnfencedCommit {
        /// The former owner.
        owner: usize,
        /// Its successor.
        successor: usize,
    },
    /// Records were not processed.
    #[error("the records from offset {from} on were not processed")]
    Unprocessed {
        /// The first of them.
        from: u64,
    },
}

/// Checks the owners of a partition, in the order in which they received it. `log[n]` is the final value at offset
/// `n`, or `None` if compaction has removed the record. It must be read after the last owner has ended. Assumes that members commit only processed records, and never an
/// older offset.
#[must_use]
pub fn check_group(owners: &[Ownership], log: &[Option<u64>]) -> Vec<GroupViolation> {
    let is_removed = |offset| usize::try_from(offset).is_ok_and(|index| log.get(index) == Some(&None));
    let mut violations = Vec::new();
    let mut processed = 0;
    for (number, owner) in owners.iter().enumerate() {
        let earlier = &owners[..number];
        let commits = earlier.iter().flat_map(|owner| &owner.commits);
        let committed = commits.filter(|commit| commit.completed_ns < owner.started_ns);
        let committed = committed.map(|commit| commit.offset).max().unwrap_or_default();
        if let Some(found) = owner.first_offset {
            if found < committed {
                violations.push(GroupViolation::CommitLost { owner: number, found, committed });
            }
            if !(processed..found).all(is_removed) {
                violations.push(GroupViolation::Skipped { owner: number, found, processed });
            }
        }
        processed = processed.max(owner.next_offset);
        // Each owner confirms its ownership by its first commit. From then on, earlier owners must not commit.
        if let Some(first) = owner.commits.iter().map(|commit| commit.completed_ns).min() {
            for (former, ownership) in earlier.iter().enumerate() {
                if ownership.commits.iter().any(|commit| commit.invoked_ns > first) {
                    violations.push(GroupViolation::UnfencedCommit { owner: former, successor: number });
                }
            }
        }
    }
    if processed < log.len() as u64 {
        violations.push(GroupViolation::Unprocessed { from: processed });
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(started_ns: u64, records: std::ops::Range<u64>, commits: &[(u64, u64)]) -> Ownership {
        let commit =
            |(offset, at): &(u64, u64)| Commit { offset: *offset, invoked_ns: *at, completed_ns: at + 1 };
        Ownership {
            started_ns,
            first_offset: Some(records.start),
            next_offset: records.end,
            commits: commits.iter().map(commit).collect(),
        }
    }

    #[test]
    fn repeated_records_are_no_violation() {
        let owners = [owner(0, 0..10, &[(5, 10)]), owner(20, 5..12, &[(12, 30)])];
        assert_eq!(check_group(&owners, &[Some(0); 12]), []);
        assert_eq!(check_group(&owners, &[Some(0); 13]), [GroupViolation::Unprocessed { from: 12 }]);
    }

    #[test]
    fn only_removed_records_may_be_skipped() {
        let owners = [owner(0, 0..1, &[]), owner(20, 3..4, &[])];
        assert_eq!(check_group(&owners, &[Some(0), None, None, Some(0)]), []);
        let skipped = GroupViolation::Skipped { owner: 1, found: 3, processed: 1 };
        assert_eq!(check_group(&owners, &[Some(0), None, Some(0), Some(0)]), [skipped]);
    }

    #[test]
    fn lost_and_unfenced_commits_are_found() {
        let log = [Some(0); 10];
        let lost = [owner(0, 0..10, &[(5, 10)]), owner(20, 4..10, &[])];
        assert_eq!(
            check_group(&lost, &log),
            [GroupViolation::CommitLost { owner: 1, found: 4, committed: 5 }]
        );
        let skipped = [owner(0, 0..3, &[]), owner(20, 4..10, &[])];
        assert_eq!(
            check_group(&skipped, &log),
            [GroupViolation::Skipped { owner: 1, found: 4, processed: 3 }]
        );
        let unfenced = [owner(0, 0..10, &[(5, 40)]), owner(20, 0..10, &[(10, 30)])];
        assert_eq!(check_group(&unfenced, &log), [GroupViolation::UnfencedCommit { owner: 0, successor: 1 }]);
    }
}
