//! Offsets in transactions.

use std::collections::BTreeMap;

use proptest::prelude::*;
use varve_groups::{
    Command, CommittingMember, ConsumerGroupError, Generation, GenerationChange, GenerationMember, Groups,
    Heartbeat, NewOffset, Subscription, TRANSACTIONS_MAX, Transaction,
};
use varve_types::TransactionOutcome::{self, Abort, Commit};
use varve_types::{Marker, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TransactionNumber};

use crate::coordinator::fill_shard;

const GROUP: &str = "g";
const NOW: Timestamp = Timestamp::new(10);

/// A transaction of epoch 0.
fn transaction(producer: i64, number: u32) -> Transaction {
    let number = TransactionNumber::new(number);
    Transaction { producer: ProducerId::new(producer), epoch: ProducerEpoch::new(0), number }
}

fn offsets(offsets: &[(u64, u64)]) -> Vec<NewOffset> {
    let new = |&(partition, offset)| NewOffset {
        partition: PartitionId::new(partition),
        offset: Offset::new(offset),
        leader_epoch: -1,
        metadata: "".into(),
    };
    offsets.iter().map(new).collect()
}

fn plain(group: &str, new: &[(u64, u64)]) -> Command {
    Command::Commit { group: group.into(), member: None, offsets: offsets(new), subject: None, now: NOW }
}

fn pending(
    group: &str,
    transaction: Transaction,
    member: Option<(&str, u32)>,
    new: &[(u64, u64)],
) -> Command {
    Command::CommitInTransaction {
        group: group.into(),
        transaction,
        member: member.map(|(id, epoch)| CommittingMember { member: id.into(), epoch, sequence: 0 }),
        offsets: offsets(new),
        subject: None,
        now: NOW,
    }
}

fn end(transaction: Transaction, outcome: TransactionOutcome) -> Command {
    let Transaction { producer, epoch, number } = transaction;
    Command::EndTransaction { marker: Marker { producer, epoch, number, outcome }, now: NOW }
}

/// Applies a command as the log stores it.
fn apply(groups: &mut Groups, command: &Command) -> Result<(), ConsumerGroupError> {
    groups.apply(&Command::decode(&command.encode()).unwrap()).map(drop)
}

/// The committed offset of a partition, and whether it has a pending one.
fn read(groups: &Groups, group: &str, partition: u64) -> (Option<u64>, bool) {
    let Some(group) = groups.get(group) else { return (None, false) };
    let id = PartitionId::new(partition);
    (group.offsets().get(&id).map(|found| found.offset.get()), group.pending_partitions().contains(&id))
}

#[test]
fn fenced_producer_is_told_so_even_if_its_transaction_has_ended() {
    let mut groups = Groups::default();
    let old = transaction(1, 1);
    let new = Transaction { epoch: ProducerEpoch::new(1), ..old };
    apply(&mut groups, &end(new, Abort)).unwrap();
    let refused = apply(&mut groups, &pending(GROUP, old, None, &[(1, 5)]));
    assert!(matches!(refused, Err(ConsumerGroupError::ProducerFenced { .. })), "{refused:?}");
    let refused = apply(&mut groups, &pending(GROUP, new, None, &[(1, 5)]));
    assert!(matches!(refused, Err(ConsumerGroupError::TransactionEnded { .. })), "{refused:?}");
    assert!(groups.is_empty());
}

#[test]
fn commit_that_arrives_after_its_end_was_forgotten_does_not_join_the_next_transaction() {
    for commits_offsets in [false, true] {
        let mut groups = Groups::default();
        apply(&mut groups, &end(transaction(1, 1), Abort)).unwrap();
        let before = Timestamp::new(11);
        assert!(groups.has_transactions_ended_before(before) && !groups.has_transactions_ended_before(NOW));
        apply(&mut groups, &Command::ForgetTransactions { before }).unwrap();
        assert_eq!(groups, Groups::default());

        apply(&mut groups, &pending(GROUP, transaction(1, 1), None, &[(1, 5)])).unwrap();
        assert_eq!(groups.open_transactions(), [(transaction(1, 1), NOW)]);
        if commits_offsets {
            apply(&mut groups, &pending(GROUP, transaction(1, 2), None, &[(2, 6)])).unwrap();
        }
        apply(&mut groups, &end(transaction(1, 2), Commit)).unwrap();
        assert_eq!(read(&groups, GROUP, 1), (None, false));
        assert_eq!(read(&groups, GROUP, 2), (commits_offsets.then_some(6), false));
    }
}

#[test]
fn classic_member_must_have_the_current_generation() {
    let member = GenerationMember {
        instance: None,
        client_id: "".into(),
        client_host: "".into(),
        session_timeout_ms: 0,
        rebalance_timeout_ms: 0,
        metadata: [].into(),
        assignment: [].into(),
    };
    let generation = Generation { id: 3, members: [("a".into(), member)].into(), ..Generation::default() };
    let change = GenerationChange::Start(generation.into());
    let mut groups = Groups::default();
    apply(&mut groups, &Command::ChangeGeneration { group: GROUP.into(), change, subject: None, now: NOW })
        .unwrap();
    let mut commit = |member| apply(&mut groups, &pending(GROUP, transaction(1, 1), member, &[(1, 5)]));
    assert!(matches!(commit(Some(("a", 2))), Err(ConsumerGroupError::StaleEpoch { .. })));
    assert!(matches!(commit(Some(("b", 3))), Err(ConsumerGroupError::UnknownMember { .. })));
    assert_eq!(commit(Some(("a", 3))), Ok(()));
    assert_eq!(commit(None), Ok(()));
}

#[test]
fn member_must_own_all_partitions_of_a_commit() {
    let mut groups = Groups::default();
    let join = Command::Heartbeat(Heartbeat {
        group: GROUP.into(),
        member: "a".into(),
        instance: None,
        epoch: 0,
        subscription: Some(Subscription { topics: vec!["t".into()], ..Subscription::default() }),
        owned: Some(Vec::new()),
        subject: None,
    });
    apply(&mut groups, &join).unwrap();
    let revision = groups.get(GROUP).unwrap().members().revision();
    let assignment = vec![("a".into(), vec![PartitionId::new(1)])];
    apply(&mut groups, &Command::Assign { group: GROUP.into(), revision, assignment }).unwrap();
    apply(&mut groups, &join).unwrap();
    let member = Some(("a", groups.get(GROUP).unwrap().members().get("a").unwrap().epoch));

    let before = groups.clone();
    let refused = apply(&mut groups, &pending(GROUP, transaction(1, 1), member, &[(1, 5), (2, 5)]));
    assert_eq!(refused, Err(ConsumerGroupError::NotOwner { partition: PartitionId::new(2) }));
    assert_eq!(groups, before);
    apply(&mut groups, &pending(GROUP, transaction(1, 1), member, &[(1, 5)])).unwrap();

    // The next owner waits for the outcome, so the transaction may still commit.
    let leave = Command::Leave { group: GROUP.into(), member: "a".into(), keep_assignment: false, now: NOW };
    apply(&mut groups, &leave).unwrap();
    assert_eq!(read(&groups, GROUP, 1), (None, true));
    apply(&mut groups, &end(transaction(1, 1), Commit)).unwrap();
    assert_eq!(read(&groups, GROUP, 1), (Some(5), false));
}

#[test]
fn group_with_pending_offsets_neither_expires_nor_is_deleted() {
    let mut groups = Groups::default();
    let expire = Command::Expire { before: Timestamp::new(1_000) };
    apply(&mut groups, &pending(GROUP, transaction(1, 1), None, &[(1, 5)])).unwrap();
    apply(&mut groups, &expire).unwrap();
    let refused = apply(&mut groups, &Command::DeleteGroup { group: GROUP.into() });
    assert_eq!(refused, Err(ConsumerGroupError::InTransaction));
    assert_eq!(groups.deleted_partitions(|_| true), [PartitionId::new(1)]);

    apply(&mut groups, &end(transaction(1, 1), Abort)).unwrap();
    apply(&mut groups, &expire).unwrap();
    assert!(groups.is_empty());
    assert_eq!(groups.size_bytes(), 0);
}

#[test]
fn restored_offset_does_not_supersede_a_pending_one() {
    let mut groups = Groups::default();
    apply(&mut groups, &pending(GROUP, transaction(1, 1), None, &[(1, 5)])).unwrap();
    let restore = Command::RestoreOffsets { group: GROUP.into(), offsets: offsets(&[(1, 2)]), now: NOW };
    apply(&mut groups, &restore).unwrap();
    assert_eq!(read(&groups, GROUP, 1), (Some(2), true));
    apply(&mut groups, &end(transaction(1, 1), Commit)).unwrap();
    assert_eq!(read(&groups, GROUP, 1), (Some(5), false));
}

#[test]
fn full_shard_accepts_markers_and_offsets_of_known_partitions() {
    let mut groups = Groups::default();
    apply(&mut groups, &pending(GROUP, transaction(1, 1), None, &[(1, 5)])).unwrap();
    fill_shard(&mut groups);
    apply(&mut groups, &end(transaction(1, 1), Commit)).unwrap();
    apply(&mut groups, &pending(GROUP, transaction(1, 2), None, &[(1, 6)])).unwrap();
    let refused = apply(&mut groups, &pending(GROUP, transaction(1, 2), None, &[(2, 6)]));
    assert!(matches!(refused, Err(ConsumerGroupError::LimitReached { .. })), "{refused:?}");
    apply(&mut groups, &end(transaction(1, 2), Commit)).unwrap();
    assert_eq!(read(&groups, GROUP, 1), (Some(6), false));
}

#[test]
fn open_and_ended_transactions_are_bounded() {
    let max = i64::try_from(TRANSACTIONS_MAX).unwrap();
    let mut groups = Groups::default();
    let open = |producer| pending(GROUP, transaction(producer, 1), None, &[]);
    for producer in 0..max {
        groups.apply(&open(producer)).unwrap();
    }
    assert!(matches!(groups.apply(&open(max)), Err(ConsumerGroupError::LimitReached { .. })));
    for producer in 0..=max {
        groups.apply(&end(transaction(producer, 1), Abort)).unwrap();
    }
    assert!(groups.apply(&open(max)).is_err(), "the newest end is remembered");
    assert!(groups.apply(&open(0)).is_ok(), "the oldest end is forgotten");
}

const GROUPS: [&str; 2] = ["g", "h"];
const PARTITIONS: u64 = 3;

/// `age` is 0 for a producer's current transaction, and higher for a late or repeated message of an ended one.
#[derive(Clone, Debug)]
enum Step {
    Plain { group: &'static str, partition: u64 },
    Pending { group: &'static str, partition: u64, producer: i64, age: u32 },
    End { producer: i64, age: u32, outcome: TransactionOutcome },
    DeleteOffset { group: &'static str, partition: u64 },
    DeleteTopic { partition: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    let target = || (prop::sample::select(&GROUPS[..]), 0..PARTITIONS);
    let sender = || (0..3_i64, prop::sample::select(&[0_u32, 0, 0, 1, 2][..]));
    prop_oneof![
        2 => target().prop_map(|(group, partition)| Step::Plain { group, partition }),
        12 => (target(), sender())
            .prop_map(|((group, partition), (producer, age))| Step::Pending { group, partition, producer, age }),
        6 => (sender(), prop::sample::select(&[Commit, Abort][..]))
            .prop_map(|((producer, age), outcome)| Step::End { producer, age, outcome }),
        1 => target().prop_map(|(group, partition)| Step::DeleteOffset { group, partition }),
        1 => (0..PARTITIONS).prop_map(|partition| Step::DeleteTopic { partition }),
    ]
}

/// An accepted commit or deletion, with the producer and the number of its transaction.
struct Write {
    group: &'static str,
    partition: u64,
    offset: Option<u64>,
    transaction: Option<(i64, u32)>,
}

/// Keeps the whole history, and computes the offsets from it.
#[derive(Default)]
struct Model {
    writes: Vec<Write>,
    outcomes: BTreeMap<(i64, u32), TransactionOutcome>,
}

impl Model {
    /// The number of a producer's transaction. Numbers begin at 1.
    fn number(&self, producer: i64, age: u32) -> u32 {
        let ended = self.outcomes.keys().filter(|(id, _)| *id == producer).count();
        (u32::try_from(ended).unwrap() + 1).saturating_sub(age)
    }

    fn run(&mut self, groups: &mut Groups, step: &Step, offset: u64) {
        match *step {
            Step::Plain { group, partition } => {
                apply(groups, &plain(group, &[(partition, offset)])).unwrap();
                self.writes.push(Write { group, partition, offset: Some(offset), transaction: None });
            }
            Step::Pending { group, partition, producer, age } => {
                let number = self.number(producer, age);
                let command = pending(group, transaction(producer, number), None, &[(partition, offset)]);
                assert_eq!(apply(groups, &command).is_ok(), age == 0);
                if age == 0 {
                    let transaction = Some((producer, number));
                    self.writes.push(Write { group, partition, offset: Some(offset), transaction });
                }
            }
            Step::End { producer, age, outcome } => {
                let number = self.number(producer, age);
                let size_before = groups.size_bytes();
                apply(groups, &end(transaction(producer, number), outcome)).unwrap();
                assert!(groups.size_bytes() <= size_before);
                if age == 0 {
                    self.outcomes.insert((producer, number), outcome);
                }
            }
            Step::DeleteOffset { group, partition } => {
                let topics = [("t".into(), vec![PartitionId::new(partition)])].into();
                let deleted = apply(groups, &Command::DeleteOffsets { group: group.into(), topics });
                assert_eq!(deleted.is_ok(), groups.get(group).is_some());
                self.writes.push(Write { group, partition, offset: None, transaction: None });
            }
            Step::DeleteTopic { partition } => {
                let partitions = vec![PartitionId::new(partition)];
                apply(groups, &Command::ForgetPartitions { partitions }).unwrap();
                self.writes.extend(GROUPS.map(|group| Write {
                    group,
                    partition,
                    offset: None,
                    transaction: None,
                }));
            }
        }
    }

    /// The last write that has taken effect, and whether a later one still may.
    fn read(&self, group: &str, partition: u64) -> (Option<u64>, bool) {
        let mut is_pending = false;
        for write in
            self.writes.iter().rev().filter(|write| (write.group, write.partition) == (group, partition))
        {
            match write.transaction.map_or(Some(&Commit), |transaction| self.outcomes.get(&transaction)) {
                Some(Commit) => return (write.offset, is_pending),
                Some(Abort) => {}
                None => is_pending = true,
            }
        }
        (None, is_pending)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn last_commit_in_the_log_wins_whatever_the_order_of_markers(steps in prop::collection::vec(step(), 1..80)) {
        let mut groups = Groups::default();
        let mut model = Model::default();
        for (step, offset) in steps.iter().zip(0..) {
            model.run(&mut groups, step, offset);
            for group in GROUPS {
                for partition in 0..PARTITIONS {
                    prop_assert_eq!(read(&groups, group, partition), model.read(group, partition));
                }
            }
            prop_assert_eq!(&Groups::decode(&groups.encode()).unwrap(), &groups);
        }
    }
}
