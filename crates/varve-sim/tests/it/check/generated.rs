//! Generates histories of a correct log.

use varve_env::{Entropy, SeededEntropy};
use varve_sim::check::{Event, Outcome, Request, Violation, check};
use varve_types::Offset;

/// A history of a correct log, and the log.
#[derive(Clone, Debug)]
pub(crate) struct Generated {
    pub(crate) events: Vec<Event>,
    pub(crate) log: Vec<u64>,
}

impl Generated {
    pub(crate) fn violations(&self) -> Vec<Violation> {
        check(&self.events, Offset::new(0), &self.log)
    }
}

/// Operations take effect one after another, each at a time within its interval. Up to four intervals
/// overlap.
pub(crate) fn generate(seed: u64) -> Generated {
    let entropy = SeededEntropy::new(seed);
    let mut events = Vec::new();
    let mut log: Vec<u64> = Vec::new();
    let mut read_to = [0_usize; 3];
    for op in 0..60_u64 {
        // The effect is at `op * 100`. The interval includes up to two other effects on either side.
        let at = 1_000 + op * 100;
        let (invoked, completed) = (at - 1 - entropy.below(200), at + 1 + entropy.below(200));
        let (request, outcome) = match entropy.below(10) {
            0..=4 => {
                log.push(op);
                (Request::Append { value: op }, Outcome::Appended { offset: log.len() as u64 - 1 })
            }
            5 => {
                let took_effect = entropy.below(2) == 1;
                log.extend(took_effect.then_some(op));
                (Request::Append { value: op }, Outcome::Unknown)
            }
            6 => (Request::Append { value: op }, Outcome::Failed),
            _ => read(op, &log, &mut read_to, &entropy),
        };
        events.push(Event::Invoke { op, at_ns: invoked, request });
        events.push(Event::Complete { op, at_ns: completed, outcome });
    }
    Generated { events, log }
}

/// Continues one of three sessions by up to four records.
fn read(op: u64, log: &[u64], read_to: &mut [usize; 3], entropy: &SeededEntropy) -> (Request, Outcome) {
    let session = op % 3;
    let from = read_to[usize::try_from(session).unwrap()];
    let until = log.len().min(from + usize::try_from(entropy.below(5)).unwrap());
    read_to[usize::try_from(session).unwrap()] = until;
    let outcome = Outcome::Read {
        first_offset: from as u64,
        values: log[from..until].iter().copied().map(Some).collect(),
        high_watermark: log.len() as u64,
    };
    (Request::Read { session, linearizable: true }, outcome)
}

#[test]
fn a_correct_log_has_no_violations() {
    for seed in 0..500 {
        assert_eq!(generate(seed).violations(), [], "seed {seed}");
    }
}

#[test]
fn trimmed_records_are_not_checked() {
    let generated = generate(1);
    let kept = &generated.log[5..];
    assert_eq!(check(&generated.events, Offset::new(5), kept), []);
}
