//! Epochs that run out, and producers that change their protocol.

use varve_transactions::Protocol::{New, Old};
use varve_transactions::TransactionError::Fenced;
use varve_types::TransactionOutcome::{Abort, Commit};

use crate::shard::{Shard, with_epoch};

const LAST: i16 = 32_766;

#[test]
fn the_new_protocol_continues_with_another_producer_id() {
    let mut shard = Shard::at_epoch(32_760);
    let mut producer = shard.id().producer();
    for (number, epoch) in (1..).zip((32_761..=LAST).chain(0..3)) {
        assert_eq!(shard.add(producer, [1]).unwrap().number.get(), number);
        let ended = shard.end(producer, Commit, New).unwrap();
        let marker = ended.marker.unwrap();
        assert_eq!((marker.producer, marker.epoch.get()), (producer.id, producer.epoch.get() + 1));
        assert_eq!(ended.producer.epoch.get(), epoch);
        assert_eq!(ended.producer.id != producer.id, epoch == 0);
        assert!(shard.state.find_active(producer.id).is_some());

        assert_eq!(shard.end(producer, Commit, New), Ok(ended));
        shard.write_markers();
        assert_eq!(shard.end(producer, Commit, New).unwrap().producer, ended.producer);
        assert_eq!(shard.add(producer, [1]), Err(Fenced));
        producer = ended.producer;
    }
}

#[test]
fn the_old_protocol_continues_with_another_producer_id_but_not_with_epoch_zero() {
    let mut shard = Shard::at_epoch(32_760);
    let mut producer = shard.id().producer();
    for epoch in (32_761..=LAST).chain(1..3) {
        shard.add(producer, [1]).unwrap();
        let ended = shard.end(producer, Commit, Old).unwrap();
        assert_eq!((ended.producer, ended.marker.unwrap().epoch), (producer, producer.epoch));
        shard.write_markers();

        let next = shard.init(Some(producer)).unwrap().producer;
        assert_eq!((next.epoch.get(), next.id != producer.id), (epoch, epoch == 1));
        assert_eq!(shard.init(Some(producer)).unwrap().producer, next);
        assert_eq!(shard.end(producer, Commit, Old), Err(Fenced));
        producer = next;
    }
}

#[test]
fn the_marker_fences_the_last_epoch_of_the_old_producer_id() {
    let aborts: [fn(&mut Shard); 2] = [|shard| _ = shard.time_out(), |shard| _ = shard.init(None)];
    for abort in aborts {
        let mut shard = Shard::at_epoch(LAST);
        let producer = shard.id().producer();
        shard.add(producer, [1]).unwrap();
        abort(&mut shard);
        let marker = shard.id().marker().unwrap();
        assert_eq!((marker.producer, marker.epoch.get(), marker.outcome), (producer.id, i16::MAX, Abort));
        assert!(shard.state.find_active(shard.id().producer().id).is_none());
        shard.write_markers();

        assert_eq!(shard.end(producer, Commit, New), Err(Fenced));
        assert_eq!(shard.add(with_epoch(producer, i16::MAX), [1]), Err(Fenced));
        let next = shard.init(None).unwrap().producer;
        assert!(next.id != producer.id && next.epoch.get() > 0);
        assert_eq!(shard.end(producer, Abort, New), Err(Fenced));
    }
}

#[test]
fn a_producer_may_change_its_protocol_between_transactions() {
    let mut shard = Shard::at_epoch(LAST - 1);
    let mut producer = shard.id().producer();
    for (protocol, epoch) in [(Old, LAST - 1), (New, LAST), (Old, LAST), (New, 0), (Old, 0), (New, 1)] {
        shard.add(producer, [1]).unwrap();
        let ended = shard.end(producer, Commit, protocol).unwrap();
        assert_eq!(shard.end(producer, Commit, protocol), Ok(ended));
        assert_eq!(ended.producer.epoch.get(), epoch);
        shard.written = ended.marker;
        producer = ended.producer;
    }
}
