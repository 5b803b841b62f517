//! Checks the history of a compacted partition.
//!
//! The acknowledgements, the reads and the final log together give the model: the log as it would be without compaction.
//! The model must have all guarantees of a log. In addition, each gap that a client saw needs a reason.

use crate::check::copy::check_end;
use crate::check::history::{Operation, operations};
use crate::check::log::{check_records, gaps};
use crate::check::{Event, Outcome, Request, Violation};
use std::collections::{BTreeMap, HashMap, HashSet};
use varve_types::Offset;

/// What a record does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Update {
    /// The key.
    pub key: u64,
    /// Whether the record deletes the key.
    pub is_deletion: bool,
}

/// Whether compaction may remove a deletion that is the newest record of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletions {
    /// No: their retention is longer than the history.
    Kept,
    /// Yes, at any time.
    Expire,
}

/// Like [`check`](crate::check::check), for a compacted partition that was never trimmed. `log[n]` is the value at
/// offset `n`, or `None` in a gap. It must have been read while no records were removed. `update_of` returns the key of
/// a value.
///
/// The further guarantees: a read lacks a record only if a later record of its key was sent before the read ended, or
/// if it is an expired deletion; the log contains the newest record of each key; and a key whose deletion has expired
/// has no records in the log.
///
/// # Panics
/// If the history is inconsistent, for example if an operation ends without a start.
#[must_use]
pub fn check_compacted(
    history: &[Event],
    log: &[Option<u64>],
    update_of: fn(u64) -> Update,
    deletions: Deletions,
) -> Vec<Violation> {
    let operations = operations(history);
    let model = Model::of(&operations, log, update_of, deletions);
    let mut violations = check_records(&operations, Offset::new(0), &model.values);
    violations.extend(model.check_unseen());
    violations.extend(model.check_gaps(&operations));
    violations.extend(model.check_newest(log));
    violations.sort();
    violations
}

/// Like [`check_copy`](crate::check::check_copy), for a partition of which [`check_compacted`] has checked `history`
/// and `log`. The copy must have the newest record that each key had at its end, and may have older ones.
///
/// # Panics
/// If the history is inconsistent.
#[must_use]
pub fn check_compacted_copy(
    history: &[Event],
    log: &[Option<u64>],
    copy: &[Option<u64>],
    end_min: Offset,
    update_of: fn(u64) -> Update,
    deletions: Deletions,
) -> Vec<Violation> {
    if let Some(violation) = check_end(log, copy, end_min) {
        return vec![violation];
    }
    let mut model = Model::of(&operations(history), log, update_of, deletions);
    model.values.truncate(copy.len());
    let mut violations = Vec::new();
    for ((expected, &found), offset) in model.values.iter_mut().zip(copy).zip(0..) {
        // The copy can be the only witness of an append.
        if expected.is_none()
            && let Some(index) = model.unseen.iter().position(|unseen| Some(*unseen) == found)
        {
            *expected = Some(model.unseen.swap_remove(index));
        }
        if found.is_some() && found != *expected {
            violations.push(Violation::CopyDiffers {
                offset: Offset::new(offset),
                found,
                expected: *expected,
            });
        }
    }
    violations.extend(model.check_newest(copy));
    violations
}

/// The log as it would be without compaction.
struct Model {
    /// The value at each offset; `None` if no client has seen it.
    values: Vec<Option<u64>>,
    /// When the append of each value started.
    invoked_ns: HashMap<u64, u64>,
    /// The values whose append has an unknown outcome and that no client has seen. Any of them may have been at any
    /// offset without a value.
    unseen: Vec<u64>,
    update_of: fn(u64) -> Update,
    deletions: Deletions,
}

impl Model {
    /// Takes the value of an offset from the log, else from an acknowledgement, else from a read. If they disagree,
    /// [`check_records`] reports it.
    fn of(
        operations: &[Operation<'_>],
        log: &[Option<u64>],
        update_of: fn(u64) -> Update,
        deletions: Deletions,
    ) -> Self {
        let mut acknowledged = Vec::new();
        let mut read = Vec::new();
        let mut unseen = Vec::new();
        let mut invoked_ns = HashMap::new();
        for operation in operations {
            if let Request::Append { value } = *operation.request {
                invoked_ns.insert(value, operation.invoked_ns);
            }
            match (operation.request, operation.outcome) {
                (Request::Append { value }, Outcome::Appended { offset }) => {
                    acknowledged.push((*offset, Some(*value)));
                }
                (Request::Append { value }, Outcome::Unknown) => unseen.push(*value),
                (_, Outcome::Read { first_offset, values, .. }) => {
                    read.extend((*first_offset..).zip(values.iter().copied()));
                }
                _ => {}
            }
        }
        let mut values = log.to_vec();
        for (offset, value) in acknowledged.into_iter().chain(read) {
            if let Some(slot) = usize::try_from(offset).ok().and_then(|index| values.get_mut(index)) {
                *slot = slot.or(value);
            }
        }
        let seen: HashSet<u64> = values.iter().flatten().copied().collect();
        unseen.retain(|value| !seen.contains(value));
        Self { values, invoked_ns, unseen, update_of, deletions }
    }

    /// Checks that some append can have had each offset.
    fn check_unseen(&self) -> Option<Violation> {
        let mut without_value = self.values.iter().zip(0..).filter(|(value, _)| value.is_none());
        let (_, offset) = without_value.nth(self.unseen.len())?;
        Some(Violation::NeverAppended { offset: Offset::new(offset) })
    }

    /// Checks that each record that a read lacks could be removed before the read ended.
    fn check_gaps(&self, operations: &[Operation<'_>]) -> Vec<Violation> {
        let removable_ns = self.removable_ns();
        let is_too_early = |(read, offset): &(Operation<'_>, Offset)| {
            let removable_ns = usize::try_from(offset.get()).ok().and_then(|index| removable_ns.get(index));
            removable_ns.is_none_or(|removable_ns| read.completed_ns < *removable_ns)
        };
        let missing = gaps(operations).filter(is_too_early);
        missing.map(|(read, offset)| Violation::Missing { op: read.op, offset }).collect()
    }

    /// For each offset, the earliest time at which compaction may remove its record; `u64::MAX` for never.
    fn removable_ns(&self) -> Vec<u64> {
        let mut removable_ns = vec![0; self.values.len()];
        // By key: the earliest start among the appends at higher offsets.
        let mut replaced_ns: HashMap<u64, u64> = HashMap::new();
        for (index, value) in self.values.iter().enumerate().rev() {
            if let Some(value) = *value
                && !self.may_expire(value)
            {
                removable_ns[index] = replaced_ns.get(&self.key_of(value)).copied().unwrap_or(u64::MAX);
            }
            let candidates = if value.is_some() { value.as_slice() } else { &self.unseen };
            for candidate in candidates {
                let invoked_ns = self.invoked_ns.get(candidate).copied().unwrap_or(u64::MAX);
                let earliest = replaced_ns.entry(self.key_of(*candidate)).or_insert(invoked_ns);
                *earliest = invoked_ns.min(*earliest);
            }
        }
        removable_ns
    }

    /// Checks that the log and the model agree about the newest record of each key.
    fn check_newest(&self, log: &[Option<u64>]) -> Vec<Violation> {
        let kept = self.newest_by_key(log);
        let last_unseen = self.values.iter().rposition(Option::is_none);
        let mut violations = Vec::new();
        for (key, (index, value)) in self.newest_by_key(&self.values) {
            if log[index].is_some() {
                continue;
            }
            let offset = Offset::new(index as u64);
            let deletes_key = |unseen: &u64| self.key_of(*unseen) == key && self.may_expire(*unseen);
            let may_be_deleted_unseen = last_unseen > Some(index) && self.unseen.iter().any(deletes_key);
            if !self.may_expire(value) && !may_be_deleted_unseen {
                violations.push(Violation::NewestRemoved { key, offset });
            } else if let Some((older, _)) = kept.get(&key) {
                violations.push(Violation::DeletionUndone { key, offset, older: Offset::new(*older as u64) });
            }
        }
        violations
    }

    /// The index and the value of the last record of each key.
    fn newest_by_key(&self, log: &[Option<u64>]) -> BTreeMap<u64, (usize, u64)> {
        let mut newest = BTreeMap::new();
        for (index, value) in log.iter().enumerate() {
            if let Some(value) = *value {
                newest.insert(self.key_of(value), (index, value));
            }
        }
        newest
    }

    fn key_of(&self, value: u64) -> u64 {
        (self.update_of)(value).key
    }

    fn may_expire(&self, value: u64) -> bool {
        self.deletions == Deletions::Expire && (self.update_of)(value).is_deletion
    }
}
