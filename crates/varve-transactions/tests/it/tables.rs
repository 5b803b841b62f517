//! The response to each request in each state.

use std::time::Duration;

use varve_transactions::Protocol::{New, Old};
use varve_transactions::TransactionError::{
    Busy, Fenced, InvalidName, InvalidState, InvalidTimeout, NotOwner, UnknownProducer,
};
use varve_transactions::TransactionState::{
    CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit,
};
use varve_transactions::{
    Caller, Command, NAME_BYTES_MAX, Operation, Producer, Protocol, TIMEOUT_MAX, TransactionError,
    TransactionState,
};
use varve_types::TransactionOutcome::{Abort, Commit};
use varve_types::{ProducerId, Timestamp, TransactionNumber};

use crate::shard::{Answer, Shard, partitions, subject, with_epoch};

/// The columns of the tables.
const STATES: [TransactionState; 6] =
    [Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort];

/// For each state: by how much the epoch rises and the next state, or the error.
type Row = [Result<(i16, TransactionState), TransactionError>; 6];

/// A shard whose id has reached a state by the requests of one producer, and has an epoch above 0.
fn shard_in(state: TransactionState, protocol: Protocol) -> Shard {
    let mut shard = Shard::new();
    shard.init(None).unwrap();
    let producer = shard.init(None).unwrap().producer;
    if state != Empty {
        shard.add(producer, [1]).unwrap();
    }
    match state {
        Empty | Ongoing => {}
        PrepareCommit | CompleteCommit => _ = shard.end(producer, Commit, protocol).unwrap(),
        PrepareAbort | CompleteAbort => _ = shard.end(producer, Abort, protocol).unwrap(),
    }
    if matches!(state, CompleteCommit | CompleteAbort) {
        shard.write_markers();
    }
    assert_eq!(shard.id().state(), state);
    shard
}

/// Sends a request with the current producer in each state.
#[track_caller]
fn assert_row(protocol: Protocol, send: impl Fn(&mut Shard, Producer) -> Answer, expected: Row) {
    let row = STATES.map(|state| {
        let mut shard = shard_in(state, protocol);
        let current = shard.id().producer();
        let response = send(&mut shard, current)?;
        Ok((response.producer.epoch.get() - current.epoch.get(), shard.id().state()))
    });
    assert_eq!(row, expected);
}

fn earlier(producer: Producer, epochs: i16) -> Producer {
    with_epoch(producer, producer.epoch.get() - epochs)
}

#[test]
fn init_raises_the_epoch_and_aborts_an_open_transaction() {
    let row = [Ok((1, Empty)), Ok((1, PrepareAbort)), Err(Busy), Err(Busy), Ok((1, Empty)), Ok((1, Empty))];
    for protocol in [Old, New] {
        assert_row(protocol, |shard, _| shard.init(None), row);
        assert_row(protocol, |shard, current| shard.init(Some(current)), row);
    }
}

#[test]
fn init_with_an_earlier_epoch_is_fenced_unless_the_producer_missed_its_own_end() {
    let init = |shard: &mut Shard, current| shard.init(Some(earlier(current, 1)));
    assert_row(Old, init, [Err(Fenced); 6]);
    assert_row(New, init, [Err(Fenced), Err(Fenced), Err(Busy), Err(Busy), Ok((1, Empty)), Ok((1, Empty))]);
}

#[test]
fn add_opens_a_transaction_unless_one_is_ending() {
    let open = Ok((0, Ongoing));
    for protocol in [Old, New] {
        assert_row(
            protocol,
            |shard, current| shard.add(current, [2]),
            [open, open, Err(Busy), Err(Busy), open, open],
        );
        assert_row(protocol, |shard, current| shard.add(earlier(current, 1), [2]), [Err(Fenced); 6]);
    }
}

#[test]
fn end_in_the_old_protocol_keeps_the_epoch() {
    let invalid = Err(InvalidState);
    let ending = Ok((0, PrepareCommit));
    let row = [invalid, ending, ending, invalid, Ok((0, CompleteCommit)), invalid];
    assert_row(Old, |shard, current| shard.end(current, Commit, Old), row);
    let ending = Ok((0, PrepareAbort));
    let row = [invalid, ending, invalid, ending, invalid, Ok((0, CompleteAbort))];
    assert_row(Old, |shard, current| shard.end(current, Abort, Old), row);
    assert_row(Old, |shard, current| shard.end(earlier(current, 1), Abort, Old), [Err(Fenced); 6]);
}

#[test]
fn end_in_the_new_protocol_raises_the_epoch() {
    let invalid = Err(InvalidState);
    let row = [invalid, Ok((1, PrepareCommit)), Err(Busy), Err(Busy), invalid, invalid];
    assert_row(New, |shard, current| shard.end(current, Commit, New), row);
    let aborted = Ok((1, CompleteAbort));
    let row = [aborted, Ok((1, PrepareAbort)), Err(Busy), Err(Busy), aborted, aborted];
    assert_row(New, |shard, current| shard.end(current, Abort, New), row);
}

#[test]
fn a_retry_in_the_new_protocol_must_have_the_same_outcome() {
    let invalid = Err(InvalidState);
    let row = [Err(Fenced), Err(Fenced), Ok((0, PrepareCommit)), invalid, Ok((0, CompleteCommit)), invalid];
    assert_row(New, |shard, current| shard.end(earlier(current, 1), Commit, New), row);
    let row = [Err(Fenced), Err(Fenced), invalid, Ok((0, PrepareAbort)), invalid, Ok((0, CompleteAbort))];
    assert_row(New, |shard, current| shard.end(earlier(current, 1), Abort, New), row);
}

#[test]
fn an_end_in_the_new_protocol_can_be_repeated_in_the_old_one() {
    let fenced = Err(Fenced);
    let row = [fenced, fenced, Ok((0, PrepareCommit)), fenced, Ok((0, CompleteCommit)), fenced];
    assert_row(New, |shard, current| shard.end(earlier(current, 1), Commit, Old), row);
}

#[test]
fn the_producer_is_checked_before_the_state() {
    let other = |current| Producer { id: ProducerId::new(999), ..current };
    for protocol in [Old, New] {
        assert_row(protocol, |shard, current| shard.init(Some(other(current))), [Err(Fenced); 6]);
        assert_row(protocol, |shard, current| shard.add(other(current), [1]), [Err(UnknownProducer); 6]);
        for outcome in [Commit, Abort] {
            let end = |shard: &mut Shard, producer| shard.end(producer, outcome, protocol);
            assert_row(protocol, |shard, current| end(shard, other(current)), [Err(UnknownProducer); 6]);
            assert_row(protocol, |shard, current| end(shard, earlier(current, 2)), [Err(Fenced); 6]);
            assert_row(protocol, |shard, current| end(shard, earlier(current, -1)), [Err(Fenced); 6]);
        }
    }
}

#[test]
fn a_timeout_aborts_only_an_open_transaction() {
    for state in STATES {
        let mut shard = shard_in(state, Old);
        assert_eq!(shard.time_out().is_some(), state == Ongoing);
        assert_eq!(shard.id().state(), if state == Ongoing { PrepareAbort } else { state });
    }
}

#[test]
fn after_a_timeout_the_only_accepted_end_is_an_abort_in_the_new_protocol() {
    let mut shard = Shard::new();
    let producer = shard.open();
    assert_eq!(shard.time_out().unwrap().marker.unwrap().epoch.get(), 1);
    for state in [PrepareAbort, CompleteAbort] {
        assert_eq!(shard.id().state(), state);
        assert_eq!(shard.add(producer, [1]), Err(Fenced));
        assert_eq!(shard.end(producer, Commit, Old), Err(Fenced));
        assert_eq!(shard.end(producer, Abort, Old), Err(Fenced));
        assert_eq!(shard.end(producer, Commit, New), Err(Fenced));
        assert_eq!(shard.end(producer, Abort, New).unwrap().producer, with_epoch(producer, 1));
        shard.write_markers();
    }
}

#[test]
fn a_producer_can_initialize_itself_again_after_a_timeout() {
    let mut shard = Shard::new();
    let producer = shard.open();
    shard.time_out().unwrap();
    assert_eq!(shard.init(Some(producer)), Err(Busy));
    shard.write_markers();
    assert_eq!(shard.init(Some(producer)).unwrap().producer, with_epoch(producer, 2));
}

#[test]
fn a_replaced_instance_cannot_get_the_epoch_of_its_successor() {
    let mut shard = Shard::new();
    let replaced = shard.open();
    assert_eq!(shard.init(None).unwrap().last_outcome, Some(Abort));
    for state in [PrepareAbort, Empty] {
        assert_eq!(shard.id().state(), state);
        assert_eq!(shard.end(replaced, Abort, New), Err(Fenced));
        assert_eq!(shard.init(Some(replaced)), Err(Fenced));
        shard.write_markers();
    }
    // The successor tries again if the markers took too long.
    assert_eq!(shard.init(None).unwrap().last_outcome, Some(Abort));
}

#[test]
fn init_reports_a_commit_of_the_former_instance() {
    assert_eq!(shard_in(CompleteCommit, New).init(None).unwrap().last_outcome, Some(Commit));
    assert_eq!(shard_in(Empty, New).init(None).unwrap().last_outcome, None);
}

#[test]
fn a_retry_of_init_gets_the_same_epoch() {
    let mut shard = Shard::new();
    let producer = shard.open();
    let next = shard.init(Some(producer)).unwrap().producer;
    assert_eq!(shard.init(Some(producer)), Err(Busy));
    shard.write_markers();
    assert_eq!(shard.init(Some(producer)).unwrap().producer, next);
    shard.add(next, [1]).unwrap();
    assert_eq!(shard.init(Some(producer)), Err(Fenced));
    assert_eq!(shard.id().state(), Ongoing);
}

#[test]
fn a_request_completes_the_previous_transaction_only_with_its_marker() {
    let mut shard = Shard::new();
    let producer = shard.open();
    shard.written = shard.end(producer, Commit, Old).unwrap().marker;
    assert_eq!(shard.add(producer, [2]).unwrap().number.get(), 2);
    assert_eq!(shard.id().partitions().collect::<Vec<_>>(), partitions([2]));
    shard.end(producer, Commit, Old).unwrap();
    assert_eq!(shard.add(producer, [3]), Err(Busy));
}

#[test]
fn late_commands_do_not_affect_an_id_that_was_forgotten_and_has_returned() {
    let mut shard = Shard::new();
    let forgotten = shard.open();
    let late_abort = shard.abort_command();
    shard.end(forgotten, Commit, Old).unwrap();
    let late_written = shard.written_command();
    shard.write_markers();
    shard.apply(&Command::Expire { before: Timestamp::new(i64::MAX) }).unwrap();
    assert_eq!(shard.add(forgotten, [1]), Err(UnknownProducer));

    let producer = shard.init(Some(forgotten)).unwrap().producer;
    assert!(producer.id != forgotten.id && producer.epoch.get() == 0);
    assert_eq!(shard.init(Some(forgotten)).unwrap().producer, producer);
    assert_eq!(shard.add(producer, [1]).unwrap().number.get(), 1);
    assert_eq!(shard.apply(&late_abort), Ok(None));
    shard.end(producer, Commit, Old).unwrap();
    shard.apply(&late_written).unwrap();
    assert_eq!(shard.id().state(), PrepareCommit);
}

#[test]
fn verification_finds_only_partitions_of_the_open_transaction() {
    for state in STATES {
        let shard = shard_in(state, Old);
        let verify = |producer| shard.state.verify("a", &shard.caller, producer, &partitions([1, 2]));
        let expected = match state {
            Ongoing => (TransactionNumber::new(1), partitions([2])),
            _ => (TransactionNumber::NONE, partitions([1, 2])),
        };
        assert_eq!(verify(shard.id().producer()), Ok(expected));
        assert_eq!(verify(earlier(shard.id().producer(), 1)), Err(Fenced));
    }
}

#[test]
fn an_id_belongs_to_its_first_subject() {
    let mut shard = Shard::new();
    shard.init(None).unwrap();
    shard.caller = subject("alice");
    let producer = shard.open();

    shard.caller = subject("bob");
    assert_eq!(shard.init(None), Err(NotOwner));
    assert_eq!(shard.add(producer, [1]), Err(NotOwner));
    assert_eq!(shard.end(producer, Abort, New), Err(NotOwner));
    assert_eq!(shard.state.verify("a", &shard.caller, producer, &[]), Err(NotOwner));

    shard.caller = Caller { may_use_others: true, ..subject("bob") };
    shard.init(None).unwrap();
    assert_eq!(shard.id().owner(), Some(&"alice".into()));
}

#[test]
fn init_checks_the_name_and_the_timeout() {
    let cases = [
        (NAME_BYTES_MAX, TIMEOUT_MAX, None),
        (0, TIMEOUT_MAX, Some(InvalidName)),
        (NAME_BYTES_MAX + 1, TIMEOUT_MAX, Some(InvalidName)),
        (1, Duration::ZERO, Some(InvalidTimeout)),
        (1, TIMEOUT_MAX + Duration::from_millis(1), Some(InvalidTimeout)),
    ];
    for (length, timeout, error) in cases {
        let mut shard = Shard { name: "x".repeat(length).into(), ..Shard::new() };
        let init = Operation::Init { timeout, current: None, fresh_id: shard.fresh_id() };
        assert_eq!(shard.send(init).err(), error);
    }
}
