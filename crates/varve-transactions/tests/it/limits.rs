//! Full shards, and ids that expire.

use std::sync::Arc;

use varve_transactions::TransactionError::Full;
use varve_transactions::{
    Caller, Command, NAME_BYTES_MAX, PARTITIONS_MAX, Protocol, SHARD_BYTES_MAX, SUBJECT_SHARE_BYTES_MAX,
};
use varve_types::{Timestamp, TransactionOutcome};

use crate::shard::{Shard, subject};

/// Long names fill a shard with few commands. Later ones come first in the alphabet.
fn long_name(index: usize) -> Arc<str> {
    format!("{:x<NAME_BYTES_MAX$}", 999_999 - index).into()
}

/// Adds an open, an ending and an idle id, in this order.
fn add_one_of_each(shard: &mut Shard) {
    shard.name = "open".into();
    shard.open();
    shard.name = "ending".into();
    shard.open();
    shard.time_out();
    shard.name = "idle".into();
    shard.init(None).unwrap();
}

/// Adds idle ids until three of them were forgotten, and checks that these are the first ones.
fn overfill(shard: &mut Shard) {
    for index in 0.. {
        shard.name = long_name(index);
        shard.init(None).unwrap();
        if index > 2 && shard.state.get(&long_name(2)).is_none() {
            break;
        }
    }
    let are_known = [0, 1, 2, 3].map(|index| shard.state.get(&long_name(index)).is_some());
    assert_eq!(are_known, [false, false, false, true]);
}

#[test]
fn a_full_shard_forgets_the_ids_that_have_been_idle_longest() {
    let mut shard = Shard { caller: subject("alice"), ..Shard::new() };
    add_one_of_each(&mut shard);
    shard.caller = Caller::default();
    overfill(&mut shard);
    assert!((SHARD_BYTES_MAX - 1_000..=SHARD_BYTES_MAX).contains(&shard.state.size_bytes()));
    assert!(shard.state.get("idle").is_none());
    assert_eq!(shard.state.active().count(), 2);
}

#[test]
fn a_subject_beyond_its_share_loses_only_its_own_ids() {
    let mut shard = Shard { caller: subject("alice"), ..Shard::new() };
    add_one_of_each(&mut shard);
    let of_alice = shard.state.size_bytes();
    shard.caller = subject("bob");
    overfill(&mut shard);
    assert!(shard.state.size_bytes() - of_alice <= SUBJECT_SHARE_BYTES_MAX);
    assert!(shard.state.get("idle").is_some());
}

#[test]
fn open_transactions_of_one_subject_cannot_fill_the_shard() {
    let mut shard = Shard { caller: subject("bob"), ..Shard::new() };
    let all = 1..=PARTITIONS_MAX as u64;
    let refusal = (0..100).find_map(|index| {
        shard.name = index.to_string().into();
        let producer = shard.open();
        shard.add(producer, all.clone()).err()
    });
    assert!(matches!(refusal, Some(Full { max: SUBJECT_SHARE_BYTES_MAX, .. })));
    let refused = Arc::clone(&shard.name);

    let mut other = Shard { name: "other".into(), caller: subject("alice"), ..shard.clone() };
    let producer = other.open();
    other.add(producer, all.clone()).unwrap();

    shard.name = "0".into();
    shard.end(shard.id().producer(), TransactionOutcome::Commit, Protocol::New).unwrap();
    shard.write_markers();
    shard.name = refused;
    shard.add(shard.id().producer(), all).unwrap();
}

#[test]
fn too_many_partitions_are_refused_together() {
    let mut shard = Shard::new();
    let producer = shard.open();
    assert!(matches!(shard.add(producer, 0..=PARTITIONS_MAX as u64), Err(Full { max: PARTITIONS_MAX, .. })));
    assert_eq!(shard.id().partitions().count(), 1);
}

#[test]
fn only_idle_ids_expire_and_a_thousand_at_a_time() {
    let mut shard = Shard::new();
    add_one_of_each(&mut shard);
    for index in 0..=1_000 {
        shard.name = index.to_string().into();
        shard.init(None).unwrap();
    }
    let before = Timestamp::new(shard.clock);
    for left in [4, 3] {
        assert!(shard.state.has_expired(before));
        shard.apply(&Command::Expire { before }).unwrap();
        assert_eq!(shard.state.len(), left);
    }
    assert!(!shard.state.has_expired(before));
    assert!(["open", "ending", "1000"].iter().all(|name| shard.state.get(name).is_some()));
}
