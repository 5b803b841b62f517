//! The history of the clients of one partition.

use std::collections::BTreeMap;

/// The start or end of an operation. Record the start before sending the request, so that every operation with a
/// possible effect is included. Times are nanoseconds of one monotonic clock that all clients share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// An operation starts.
    Invoke {
        /// Its unique number.
        op: u64,
        /// The time.
        at_ns: u64,
        /// The request.
        request: Request,
    },
    /// An operation ends. Without this event, the outcome is unknown.
    Complete {
        /// Its number.
        op: u64,
        /// The time.
        at_ns: u64,
        /// The outcome.
        outcome: Outcome,
    },
}

/// A request to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Appends a value that is unique in the history: a number or a digest of the record.
    Append {
        /// The value.
        value: u64,
    },
    /// Reads records.
    Read {
        /// The consumer session. Seeking starts a new session.
        session: u64,
        /// Whether the read must see all records that were acknowledged before it started.
        linearizable: bool,
    },
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The value was appended.
    Appended {
        /// Its offset.
        offset: u64,
    },
    /// Records were read.
    Read {
        /// The offset of the first value; ignored if there are none.
        first_offset: u64,
        /// The values, at consecutive offsets; `None` where the read has passed an offset without a record.
        values: Vec<Option<u64>>,
        /// The high watermark in the response.
        high_watermark: u64,
    },
    /// The request was rejected and certainly had no effect. Never used for a timeout.
    Failed,
    /// The outcome is unknown.
    Unknown,
}

/// An operation with its start and end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation<'a> {
    /// Its number.
    pub(crate) op: u64,
    /// The start time.
    pub(crate) invoked_ns: u64,
    /// The end time; `u64::MAX` if it is missing, or if an append with an unknown outcome may still take effect.
    pub(crate) completed_ns: u64,
    pub(crate) request: &'a Request,
    pub(crate) outcome: &'a Outcome,
}

/// Combines the events of each operation. The operations are sorted by number.
///
/// # Panics
/// If the events are inconsistent. This is an error of the recorder, not of the log.
pub(crate) fn operations(events: &[Event]) -> Vec<Operation<'_>> {
    let mut operations: BTreeMap<u64, Operation<'_>> = BTreeMap::new();
    for event in events {
        match event {
            Event::Invoke { op, at_ns, request } => {
                let started = Operation {
                    op: *op,
                    invoked_ns: *at_ns,
                    completed_ns: u64::MAX,
                    request,
                    outcome: &Outcome::Unknown,
                };
                assert!(operations.insert(*op, started).is_none(), "operation {op} starts twice");
            }
            Event::Complete { op, at_ns, outcome } => match operations.get_mut(op) {
                Some(operation) => operation.complete(*at_ns, outcome),
                None => panic!("operation {op} ends without a start"),
            },
        }
    }
    operations.into_values().collect()
}

impl<'a> Operation<'a> {
    fn complete(&mut self, at_ns: u64, outcome: &'a Outcome) {
        let op = self.op;
        assert!(self.completed_ns == u64::MAX, "operation {op} ends twice");
        assert!(at_ns >= self.invoked_ns, "operation {op} ends before its start");
        match (self.request, outcome) {
            (Request::Append { .. }, Outcome::Read { .. })
            | (Request::Read { .. }, Outcome::Appended { .. }) => {
                panic!("the outcome of operation {op} does not match its request");
            }
            // It may still take effect at any later time.
            (Request::Append { .. }, Outcome::Unknown) => {}
            _ => self.completed_ns = at_ns,
        }
        self.outcome = outcome;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_events_are_refused() {
        let invoke = Event::Invoke { op: 1, at_ns: 5, request: Request::Append { value: 1 } };
        let complete = |at_ns, outcome| Event::Complete { op: 1, at_ns, outcome };
        let read = Outcome::Read { first_offset: 0, values: vec![], high_watermark: 0 };
        let failed = complete(9, Outcome::Failed);
        assert_eq!(operations(&[invoke.clone(), failed.clone()])[0].completed_ns, 9);
        for inconsistent in [
            vec![invoke.clone(), invoke.clone()],
            vec![failed.clone()],
            vec![invoke.clone(), complete(4, Outcome::Failed)],
            vec![invoke.clone(), complete(9, read)],
            vec![invoke, failed.clone(), failed],
        ] {
            let combined = std::panic::catch_unwind(|| operations(&inconsistent).len());
            assert!(combined.is_err(), "{inconsistent:?}");
        }
    }
}
