//! Checks a history against the final log.

use crate::check::history::{Operation, operations};
use crate::check::{Event, Outcome, Request, Violation};
use std::collections::{BTreeMap, HashMap};
use varve_types::Offset;

/// Compares a history with the final log: `log[n]` is the value at offset `log_start + n`. Records that were
/// trimmed before `log_start` are not checked. Returns all violations in order.
///
/// The guarantees for one partition: an acknowledged append is at its offset; no value is duplicated; the log
/// contains no value that was never appended or was rejected; reads return committed records in order; and
/// appends and linearizable reads are linearizable. Takes O(n log n) time for sorting.
///
/// # Panics
/// If the history is inconsistent, for example if an operation ends without a start.
#[must_use]
pub fn check(history: &[Event], log_start: Offset, log: &[u64]) -> Vec<Violation> {
    let operations = operations(history);
    let log: Vec<_> = log.iter().copied().map(Some).collect();
    let mut violations = check_records(&operations, log_start, &log);
    violations.extend(gaps(&operations).map(|(read, offset)| Violation::Missing { op: read.op, offset }));
    violations.sort();
    violations
}

/// Checks everything but the gaps in reads. `log` has `None` where the value is unknown.
pub(super) fn check_records(
    operations: &[Operation<'_>],
    log_start: Offset,
    log: &[Option<u64>],
) -> Vec<Violation> {
    let mut checker = Checker { log_start, log, violations: Vec::new() };
    let appends = checker.check_appends(operations);
    checker.check_log(&appends);
    checker.check_reads(operations);
    checker.check_order(operations, &appends);
    checker.violations
}

/// Each offset that a read has passed without a record, with that read.
pub(super) fn gaps<'h>(operations: &[Operation<'h>]) -> impl Iterator<Item = (Operation<'h>, Offset)> {
    operations.iter().flat_map(|operation| {
        let (first, values) = match operation.outcome {
            Outcome::Read { first_offset, values, .. } => (*first_offset, values.as_slice()),
            _ => (0, [].as_slice()),
        };
        let gaps = values.iter().zip(first..).filter(|(value, _)| value.is_none());
        gaps.map(|(_, offset)| (*operation, Offset::new(offset)))
    })
}

struct Checker<'a> {
    log_start: Offset,
    log: &'a [Option<u64>],
    violations: Vec<Violation>,
}

impl<'a> Checker<'a> {
    /// Collects the appends by value, and compares acknowledgements with the log and each other.
    fn check_appends<'h>(&mut self, operations: &[Operation<'h>]) -> HashMap<u64, Operation<'h>> {
        let mut by_value = HashMap::new();
        let mut by_offset = BTreeMap::new();
        for operation in operations {
            let Request::Append { value } = *operation.request else { continue };
            by_value.insert(value, *operation);
            if let Outcome::Appended { offset } = *operation.outcome {
                let op = operation.op;
                let offset = Offset::new(offset);
                if let Some(first) = by_offset.insert(offset, op) {
                    self.violations.push(Violation::SameOffset { first, second: op, offset });
                }
                if offset >= self.log_start && self.at(offset) != Some(value) {
                    self.violations.push(Violation::Lost { op, offset, found: self.at(offset) });
                }
            }
        }
        by_value
    }

    /// Checks that every value in the log was appended once, and not rejected.
    fn check_log(&mut self, appends: &HashMap<u64, Operation<'_>>) {
        let mut seen = HashMap::new();
        for (offset, value) in self.records() {
            if let Some(first) = seen.insert(value, offset) {
                self.violations.push(Violation::Duplicated { value, first, second: offset });
            }
            match appends.get(&value) {
                None => self.violations.push(Violation::Phantom { value, offset }),
                Some(append) if *append.outcome == Outcome::Failed => {
                    self.violations.push(Violation::Rejected { op: append.op, offset });
                }
                Some(_) => {}
            }
        }
    }

    /// Checks that reads match the log, and that each session is contiguous.
    fn check_reads(&mut self, operations: &[Operation<'_>]) {
        let mut sessions: BTreeMap<u64, Session> = BTreeMap::new();
        for operation in operations {
            let Request::Read { session, .. } = *operation.request else { continue };
            let Outcome::Read { first_offset, values, high_watermark } = operation.outcome else { continue };
            let op = operation.op;
            let first = Offset::new(*first_offset);
            let high_watermark = Offset::new(*high_watermark);
            self.check_read(op, first, values, high_watermark);
            let state = sessions.entry(session).or_default();
            if !values.is_empty() {
                if let Some(expected) = state.next
                    && expected != first
                {
                    self.violations.push(Violation::NotContiguous { op, session, expected, found: first });
                }
                state.next = Some(first + values.len() as u64);
            }
            let before = state.high_watermark;
            if high_watermark < before {
                let found = high_watermark;
                self.violations.push(Violation::HighWatermarkDecreased { op, session, before, found });
            }
            state.high_watermark = high_watermark.max(before);
        }
    }

    /// Compares a read with the log.
    fn check_read(&mut self, op: u64, first: Offset, values: &[Option<u64>], high_watermark: Offset) {
        let mut offset = first;
        for &value in values {
            if let Some(value) = value
                && offset >= self.log_start
                && self.at(offset) != Some(value)
            {
                self.violations.push(Violation::WrongValue { op, offset, value, found: self.at(offset) });
            }
            offset = offset.next();
        }
        if !values.is_empty() && offset > high_watermark {
            self.violations.push(Violation::Uncommitted { op, offset, high_watermark });
        }
        let end = self.log_start + self.log.len() as u64;
        if high_watermark > end {
            self.violations.push(Violation::BeyondEnd { op, high_watermark, end });
        }
    }

    /// Checks that the order of the log agrees with real time. If one operation ended before another one started, it
    /// must also come first in the log.
    fn check_order(&mut self, operations: &[Operation<'_>], appends: &HashMap<u64, Operation<'_>>) {
        // The append at offset n has the position 2n + 1. A read with the high watermark n has the position 2n, between
        // the appends at the offsets n - 1 and n.
        let mut ordered: Vec<(u64, Operation<'_>)> = Vec::new();
        for (offset, value) in self.records() {
            ordered.extend(appends.get(&value).map(|append| (offset.get() * 2 + 1, *append)));
        }
        for operation in operations {
            if let (Request::Read { linearizable: true, .. }, Outcome::Read { high_watermark, .. }) =
                (operation.request, operation.outcome)
            {
                ordered.push((high_watermark.saturating_mul(2), *operation));
            }
        }
        ordered.sort_by_key(|(position, operation)| (*position, operation.op));
        // The operation with the latest start among those at earlier positions.
        let mut last_started: Option<Operation<'_>> = None;
        // Reads with the same high watermark have the same position, because their order does not matter.
        for same_position in ordered.chunk_by(|a, b| a.0 == b.0) {
            for (_, operation) in same_position {
                if let Some(earlier) = last_started
                    && operation.completed_ns < earlier.invoked_ns
                {
                    let op = operation.op;
                    let earlier = earlier.op;
                    self.violations.push(Violation::NotLinearizable { op, earlier });
                }
            }
            let started = same_position.iter().map(|(_, operation)| *operation).chain(last_started);
            last_started = started.max_by_key(|operation| operation.invoked_ns);
        }
    }

    fn at(&self, offset: Offset) -> Option<u64> {
        let index = offset.get().checked_sub(self.log_start.get())?;
        self.log.get(usize::try_from(index).ok()?).copied().flatten()
    }

    fn records(&self) -> impl Iterator<Item = (Offset, u64)> + use<'a> {
        let log = self.log;
        let start = self.log_start.get();
        log.iter().zip(start..).filter_map(|(value, offset)| Some((Offset::new(offset), (*value)?)))
    }
}

/// The position of a consumer session.
#[derive(Clone, Copy, Debug, Default)]
struct Session {
    /// The next offset, after the first record was read.
    next: Option<Offset>,
    high_watermark: Offset,
}
