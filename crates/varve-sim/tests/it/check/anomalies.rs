//! Injects anomalies into correct histories. The checker must find each one in any history.

use crate::check::generated::{Generated, generate};
use varve_sim::check::{Event, Outcome, Request, Violation, check};
use varve_types::Offset;

const SEEDS: u64 = 200;

/// Injects an anomaly into every history that permits it, and checks that it is reported.
fn assert_detected(inject: impl Fn(&mut Generated) -> Option<()>, expected: impl Fn(&Violation) -> bool) {
    let mut tried = 0;
    for seed in 0..SEEDS {
        let mut generated = generate(seed);
        if inject(&mut generated).is_some() {
            tried += 1;
            let found = generated.violations();
            assert!(found.iter().any(&expected), "seed {seed}: not among {found:?}");
        }
    }
    assert!(tried > SEEDS / 2, "only {tried} histories permitted the anomaly");
}

/// Modifies the first completion that `pick` accepts.
fn change(
    generated: &mut Generated,
    mut pick: impl FnMut(&mut Outcome, &mut u64) -> Option<()>,
) -> Option<()> {
    generated.events.iter_mut().find_map(|event| match event {
        Event::Complete { outcome, at_ns, .. } => pick(outcome, at_ns),
        Event::Invoke { .. } => None,
    })
}

#[test]
fn a_lost_append() {
    let lose = |g: &mut Generated| {
        g.log.pop()?;
        let lost = g.log.len() as u64;
        let was_acknowledged = g.events.iter().any(|event| {
            matches!(event, Event::Complete { outcome: Outcome::Appended { offset }, .. } if *offset == lost)
        });
        was_acknowledged.then_some(())
    };
    assert_detected(lose, |v| matches!(v, Violation::Lost { .. }));
}

#[test]
fn a_missing_record_in_the_middle() {
    let hole = |g: &mut Generated| (g.log.len() > 4).then(|| g.log.remove(2)).map(|_| ());
    assert_detected(hole, |v| matches!(v, Violation::Lost { .. }));
}

#[test]
fn a_duplicated_append() {
    let double = |g: &mut Generated| {
        let first = *g.log.first()?;
        g.log.push(first);
        Some(())
    };
    assert_detected(double, |v| matches!(v, Violation::Duplicated { .. }));
}

#[test]
fn two_records_swapped() {
    let swap = |g: &mut Generated| (g.log.len() > 6).then(|| g.log.swap(1, 5));
    assert_detected(swap, |v| matches!(v, Violation::Lost { .. } | Violation::WrongValue { .. }));
}

#[test]
fn a_value_that_was_never_appended() {
    let appear = |g: &mut Generated| {
        g.log.push(9999);
        Some(())
    };
    assert_detected(appear, |v| matches!(v, Violation::Phantom { value: 9999, .. }));
}

#[test]
fn a_rejected_append_in_the_log() {
    let abort = |g: &mut Generated| {
        let failed = g.events.iter().find_map(|event| match event {
            Event::Complete { op, outcome: Outcome::Failed, .. } => Some(*op),
            _ => None,
        })?;
        g.log.push(failed);
        Some(())
    };
    assert_detected(abort, |v| matches!(v, Violation::Rejected { .. }));
}

#[test]
fn a_read_of_another_value() {
    let corrupt = |g: &mut Generated| {
        change(g, |outcome, _| match outcome {
            Outcome::Read { values, .. } => values.first_mut()?.as_mut().map(|value| *value += 1000),
            _ => None,
        })
    };
    assert_detected(corrupt, |v| matches!(v, Violation::WrongValue { .. }));
}

#[test]
fn a_read_beyond_the_high_watermark() {
    let uncommitted = |g: &mut Generated| {
        change(g, |outcome, _| match outcome {
            Outcome::Read { first_offset, values, high_watermark } if !values.is_empty() => {
                *high_watermark = *first_offset;
                Some(())
            }
            _ => None,
        })
    };
    assert_detected(uncommitted, |v| matches!(v, Violation::Uncommitted { .. }));
}

#[test]
fn a_session_that_skips_records() {
    let skip = |g: &mut Generated| {
        change(g, |outcome, _| match outcome {
            Outcome::Read { first_offset, values, .. } if values.len() > 1 && *first_offset > 0 => {
                values.remove(0);
                *first_offset += 1;
                Some(())
            }
            _ => None,
        })
    };
    assert_detected(skip, |v| matches!(v, Violation::NotContiguous { .. }));
}

#[test]
fn a_session_that_repeats_records() {
    let back = |g: &mut Generated| {
        change(g, |outcome, _| match outcome {
            Outcome::Read { first_offset, values, .. } if !values.is_empty() && *first_offset > 0 => {
                *first_offset -= 1;
                Some(())
            }
            _ => None,
        })
    };
    assert_detected(back, |v| matches!(v, Violation::NotContiguous { .. } | Violation::WrongValue { .. }));
}

#[test]
fn a_stale_linearizable_read() {
    let stale = |g: &mut Generated| {
        let last = g.events.len() as u64 * 100;
        let request = Request::Read { session: 99, linearizable: true };
        let outcome = Outcome::Read { first_offset: 0, values: vec![], high_watermark: 1 };
        g.events.push(Event::Invoke { op: 9000, at_ns: last + 10_000, request });
        g.events.push(Event::Complete { op: 9000, at_ns: last + 10_001, outcome });
        (g.log.len() > 2).then_some(())
    };
    assert_detected(stale, |v| matches!(v, Violation::NotLinearizable { .. }));
}

#[test]
fn a_stale_read_without_the_only_record() {
    let append = (Request::Append { value: 7 }, Outcome::Appended { offset: 0 });
    let read = (
        Request::Read { session: 1, linearizable: true },
        Outcome::Read { first_offset: 0, values: vec![], high_watermark: 0 },
    );
    let mut history = Vec::new();
    for (op, (request, outcome)) in [(1, append), (2, read)] {
        history.push(Event::Invoke { op, at_ns: op * 10, request });
        history.push(Event::Complete { op, at_ns: op * 10 + 5, outcome });
    }
    let found = check(&history, Offset::new(0), &[7]);
    assert_eq!(found, [Violation::NotLinearizable { op: 1, earlier: 2 }]);
}

#[test]
fn a_read_of_the_future() {
    let future = |g: &mut Generated| {
        let request = Request::Read { session: 99, linearizable: true };
        let high_watermark = g.log.len() as u64;
        let outcome = Outcome::Read { first_offset: 0, values: vec![], high_watermark };
        g.events.push(Event::Invoke { op: 9000, at_ns: 1, request });
        g.events.push(Event::Complete { op: 9000, at_ns: 2, outcome });
        (high_watermark > 0).then_some(())
    };
    assert_detected(future, |v| matches!(v, Violation::NotLinearizable { .. }));
}

#[test]
fn two_acknowledgements_of_one_offset() {
    let same = |g: &mut Generated| {
        let mut first = None;
        change(g, |outcome, _| match (outcome, first) {
            (Outcome::Appended { offset }, None) => {
                first = Some(*offset);
                None
            }
            (Outcome::Appended { offset }, Some(first)) => {
                *offset = first;
                Some(())
            }
            _ => None,
        })
    };
    assert_detected(same, |v| matches!(v, Violation::SameOffset { .. }));
}

#[test]
fn a_high_watermark_that_falls() {
    let fall = |g: &mut Generated| {
        let mut last = None;
        for event in g.events.iter_mut().rev() {
            let Event::Complete { op, outcome: Outcome::Read { high_watermark, .. }, .. } = event else {
                continue;
            };
            match last {
                None => last = Some((*op % 3, *high_watermark)),
                Some((session, later)) if *op % 3 == session => {
                    *high_watermark = later + 1;
                    return Some(());
                }
                Some(_) => {}
            }
        }
        None
    };
    assert_detected(fall, |v| matches!(v, Violation::HighWatermarkDecreased { .. }));
}

#[test]
fn a_high_watermark_beyond_the_log() {
    for excess in [1, u64::MAX / 2] {
        let beyond = |g: &mut Generated| {
            let end = g.log.len() as u64;
            change(g, |outcome, _| match outcome {
                Outcome::Read { high_watermark, .. } => {
                    *high_watermark = end + excess;
                    Some(())
                }
                _ => None,
            })
        };
        assert_detected(beyond, |v| matches!(v, Violation::BeyondEnd { .. }));
    }
}
