//! Tests of groups that use the protocol of KIP-848.

use std::sync::Arc;

use varve_groups::{
    Assignor, Command, CommittingMember, ConsumerGroupError, Groups, Heartbeat, NewOffset, Response,
    SHARD_BYTES_MAX, Subscription,
};
use varve_types::{Offset, PartitionId, Timestamp};

use crate::coordinator::{fill_shard, large_commit};

/// A group that subscribes to topic `t`, whose partitions are numbered from 1 on.
struct Tester {
    groups: Groups,
    partitions: Vec<PartitionId>,
}

impl Tester {
    fn new(partitions: u64) -> Self {
        Self { groups: Groups::default(), partitions: (1..=partitions).map(PartitionId::new).collect() }
    }

    fn apply(&mut self, command: &Command) -> Result<Response, ConsumerGroupError> {
        // What the log stores must decode to the same command.
        self.groups.apply(&Command::decode(&command.encode()).unwrap())
    }

    fn heartbeat(
        &mut self,
        member: &str,
        epoch: u32,
        owned: Option<&[u64]>,
    ) -> Result<(u32, Vec<u64>), ConsumerGroupError> {
        self.heartbeat_of(member, None, epoch, owned)
    }

    fn heartbeat_of(
        &mut self,
        member: &str,
        instance: Option<&str>,
        epoch: u32,
        owned: Option<&[u64]>,
    ) -> Result<(u32, Vec<u64>), ConsumerGroupError> {
        let subscription = Subscription { topics: vec!["t".into()], ..Subscription::default() };
        let heartbeat = Heartbeat {
            group: "g".into(),
            member: member.into(),
            instance: instance.map(Arc::from),
            epoch,
            subscription: (epoch == 0).then_some(subscription),
            owned: owned.map(|owned| owned.iter().copied().map(PartitionId::new).collect()),
            subject: None,
        };
        if self.groups.would_change(&heartbeat)? {
            self.apply(&Command::Heartbeat(heartbeat))?;
        }
        let member = self.groups.get("g").unwrap().members().get(member).unwrap();
        Ok((member.epoch, member.owned.keys().map(|id| id.get()).collect()))
    }

    /// Joins, gets an assignment, and returns the answer to the next heartbeat.
    fn join(&mut self, member: &str) -> (u32, Vec<u64>) {
        self.heartbeat(member, 0, Some(&[])).unwrap();
        self.assign();
        self.heartbeat(member, 0, Some(&[])).unwrap()
    }

    fn assign(&mut self) {
        let members = self.groups.get("g").unwrap().members();
        let topics = [("t", self.partitions.as_slice())].into();
        let assignment = Assignor::Uniform.assign(&members.subscribers(), &topics);
        let revision = members.revision();
        self.apply(&Command::Assign { group: "g".into(), revision, assignment }).unwrap();
    }

    fn leave(&mut self, member: &str, keep_assignment: bool) -> Result<Response, ConsumerGroupError> {
        let now = Timestamp::new(5);
        self.apply(&Command::Leave { group: "g".into(), member: member.into(), keep_assignment, now })
    }

    fn commit(
        &mut self,
        member: Option<(&str, u32, u64)>,
        partition: u64,
        offset: u64,
    ) -> Result<Response, ConsumerGroupError> {
        let member =
            member.map(|(id, epoch, sequence)| CommittingMember { member: id.into(), epoch, sequence });
        let offset = NewOffset {
            partition: PartitionId::new(partition),
            offset: Offset::new(offset),
            leader_epoch: -1,
            metadata: "".into(),
        };
        self.apply(&Command::Commit {
            group: "g".into(),
            member,
            offsets: vec![offset],
            subject: None,
            now: Timestamp::new(1),
        })
    }

    fn committed(&self, partition: u64) -> Option<u64> {
        Some(self.groups.get("g")?.offsets().get(&PartitionId::new(partition))?.offset.get())
    }
}

/// The first heartbeat of a member.
fn join(member: &str, instance: Option<&str>) -> Heartbeat {
    Heartbeat {
        group: "g".into(),
        member: member.into(),
        instance: instance.map(Arc::from),
        epoch: 0,
        subscription: Some(Subscription { topics: vec!["t".into()], ..Subscription::default() }),
        owned: None,
        subject: None,
    }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_released_it() {
    let mut group = Tester::new(2);
    let (first, owned) = group.join("a");
    assert_eq!(owned, [1, 2]);
    // The second member gets nothing yet.
    let (waiting, owned) = group.join("b");
    assert!(owned.is_empty());
    let (revoked, kept) = group.heartbeat("a", first, Some(&[1, 2])).unwrap();
    assert_eq!((revoked > first, kept.len()), (true, 1));
    assert_eq!(group.heartbeat("b", waiting, Some(&[])).unwrap(), (waiting, vec![]));
    // A heartbeat without a list, or one that was sent before the answer, confirms nothing.
    group.heartbeat("a", revoked, None).unwrap();
    group.heartbeat("a", first, Some(&[])).unwrap();
    assert_eq!(group.heartbeat("b", waiting, Some(&[])).unwrap(), (waiting, vec![]));
    group.heartbeat("a", revoked, Some(&kept)).unwrap();
    let (epoch, taken) = group.heartbeat("b", waiting, Some(&[])).unwrap();
    assert_eq!((epoch > waiting, taken.len()), (true, 1));
    assert_ne!(taken, kept);
}

#[test]
fn members_that_wait_for_a_free_partition_are_reported() {
    let mut group = Tester::new(2);
    let (first, _) = group.join("a");
    group.join("b");
    let (epoch, kept) = group.heartbeat("a", first, Some(&[1, 2])).unwrap();
    let heartbeat = Heartbeat {
        group: "g".into(),
        member: "a".into(),
        instance: None,
        epoch,
        subscription: None,
        owned: Some(kept.into_iter().map(PartitionId::new).collect()),
        subject: None,
    };
    assert_eq!(group.apply(&Command::Heartbeat(heartbeat)).unwrap().ready, ["b".into()]);
}

#[test]
fn commits_of_a_removed_member_are_rejected() {
    let mut group = Tester::new(1);
    let (epoch, _) = group.join("a");
    group.commit(Some(("a", epoch, 1)), 1, 10).unwrap();
    group.leave("a", false).unwrap();
    let unknown = ConsumerGroupError::UnknownMember { member: "a".to_owned() };
    assert_eq!(group.commit(Some(("a", epoch, 2)), 1, 11), Err(unknown.clone()));
    assert_eq!(group.heartbeat("a", epoch, Some(&[1])), Err(unknown));
    assert_eq!(group.committed(1), Some(10));
}

#[test]
fn a_member_can_commit_until_it_has_released_a_partition() {
    let mut group = Tester::new(1);
    let (first, _) = group.join("a");
    group.partitions.clear();
    group.assign();
    let (revoked, owned) = group.heartbeat("a", first, Some(&[1])).unwrap();
    assert!(owned.is_empty());
    assert!(group.commit(Some(("a", first, 1)), 1, 5).unwrap().refused.is_empty());
    assert!(group.commit(Some(("a", revoked, 2)), 1, 6).unwrap().refused.is_empty());
    group.heartbeat("a", revoked, Some(&[])).unwrap();
    let refused = group.commit(Some(("a", revoked, 3)), 1, 7).unwrap().refused;
    assert_eq!(
        refused,
        [(PartitionId::new(1), ConsumerGroupError::NotOwner { partition: PartitionId::new(1) })]
    );
    assert_eq!(group.committed(1), Some(6));
}

#[test]
fn a_delayed_commit_does_not_replace_a_newer_one() {
    let mut group = Tester::new(1);
    let (epoch, _) = group.join("a");
    group.commit(Some(("a", epoch, 2)), 1, 20).unwrap();
    assert_eq!(group.commit(Some(("a", epoch, 1)), 1, 10), Err(ConsumerGroupError::Superseded));
    assert_eq!(group.committed(1), Some(20));
    // A retry, and a newer commit with a lower offset.
    group.commit(Some(("a", epoch, 2)), 1, 20).unwrap();
    group.commit(Some(("a", epoch, 3)), 1, 10).unwrap();
    assert_eq!(group.committed(1), Some(10));
}

#[test]
fn a_static_member_gets_its_partitions_again() {
    let mut group = Tester::new(4);
    group.heartbeat_of("a1", Some("a"), 0, Some(&[])).unwrap();
    group.heartbeat_of("b1", Some("b"), 0, Some(&[])).unwrap();
    group.assign();
    let (_, owned) = group.heartbeat_of("a1", Some("a"), 0, Some(&[])).unwrap();
    let revision = group.groups.get("g").unwrap().members().revision();
    group.leave("a1", true).unwrap();
    assert_eq!(group.heartbeat_of("a2", Some("a"), 0, Some(&[])).unwrap().1, owned);
    // The same without leaving, as after a crash. The former process is fenced.
    assert_eq!(group.heartbeat_of("a3", Some("a"), 0, Some(&[])).unwrap().1, owned);
    assert_eq!(group.groups.get("g").unwrap().members().revision(), revision, "no rebalance");
    let replaced = ConsumerGroupError::InstanceReplaced { instance: "a".to_owned() };
    assert_eq!(group.heartbeat_of("a2", Some("a"), 2, Some(&owned)), Err(replaced));
}

#[test]
fn only_members_change_the_offsets_of_a_group() {
    let mut group = Tester::new(2);
    group.commit(None, 1, 7).unwrap();
    group.join("a");
    assert_eq!(group.commit(None, 1, 0), Err(ConsumerGroupError::NotEmpty { members: 1 }));
    let topics = [("t".into(), vec![PartitionId::new(1)])].into();
    let delete = Command::DeleteOffsets { group: "g".into(), topics };
    assert_eq!(group.apply(&delete), Err(ConsumerGroupError::NotEmpty { members: 1 }));
    let delete_group = Command::DeleteGroup { group: "g".into() };
    assert_eq!(group.apply(&delete_group), Err(ConsumerGroupError::NotEmpty { members: 1 }));
    group.leave("a", false).unwrap();
    group.commit(None, 1, 0).unwrap();
    assert_eq!(group.committed(1), Some(0));
    group.apply(&delete_group).unwrap();
    assert_eq!(group.groups, Groups::default());
    assert_eq!(group.apply(&delete_group), Err(ConsumerGroupError::GroupNotFound));
}

#[test]
fn groups_expire_once_they_are_unused() {
    let mut group = Tester::new(1);
    let (epoch, _) = group.join("a");
    group.commit(Some(("a", epoch, 1)), 1, 7).unwrap();
    let expire = |before| Command::Expire { before: Timestamp::new(before) };
    assert!(group.groups.expired(Timestamp::new(i64::MAX)).is_empty());
    group.apply(&expire(i64::MAX)).unwrap();
    group.leave("a", false).unwrap();
    assert!(group.groups.expired(Timestamp::new(5)).is_empty());
    assert_eq!(group.groups.expired(Timestamp::new(6)), ["g".into()]);
    group.apply(&expire(5)).unwrap();
    assert_eq!(group.committed(1), Some(7));
    group.apply(&expire(6)).unwrap();
    assert!(group.groups.is_empty());
}

#[test]
fn offsets_of_deleted_partitions_are_deleted() {
    let mut group = Tester::new(2);
    group.commit(None, 1, 7).unwrap();
    group.commit(None, 2, 8).unwrap();
    let deleted = group.groups.deleted_partitions(|partition| partition.get() == 1);
    assert_eq!(deleted, [PartitionId::new(1)]);
    group.apply(&Command::ForgetPartitions { partitions: deleted }).unwrap();
    assert_eq!((group.committed(1), group.committed(2)), (None, Some(8)));
}

#[test]
fn commit_of_the_greatest_offset_deletes_the_stored_one() {
    let mut group = Tester::new(1);
    group.commit(None, 1, 7).unwrap();
    group.commit(None, 1, Offset::MAX.get()).unwrap();
    assert_eq!(group.committed(1), None);
    assert_eq!(Groups::decode(&group.groups.encode()).unwrap(), group.groups, "its size is subtracted");
}

#[test]
fn an_outdated_assignment_is_rejected() {
    let mut group = Tester::new(1);
    group.join("a");
    let revision = group.groups.get("g").unwrap().members().revision();
    group.heartbeat("b", 0, Some(&[])).unwrap();
    let assign = Command::Assign { group: "g".into(), revision, assignment: Vec::new() };
    assert_eq!(group.apply(&assign), Err(ConsumerGroupError::StaleAssignment));
}

/// The partitions of the former id would have no owner until the group changes again.
#[test]
fn an_assignment_from_before_a_static_member_has_returned_is_rejected() {
    let mut group = Tester::new(2);
    group.heartbeat_of("a1", Some("a"), 0, Some(&[])).unwrap();
    group.heartbeat("b", 0, Some(&[])).unwrap();
    let revision = group.groups.get("g").unwrap().members().revision();
    let assignment = vec![("a1".into(), vec![PartitionId::new(1)]), ("b".into(), vec![PartitionId::new(2)])];
    group.heartbeat_of("a2", Some("a"), 0, Some(&[])).unwrap();
    let assign = Command::Assign { group: "g".into(), revision, assignment };
    assert_eq!(group.apply(&assign), Err(ConsumerGroupError::StaleAssignment));
    group.assign();
    assert_eq!(group.heartbeat_of("a2", Some("a"), 0, Some(&[])).unwrap().1.len(), 1);
}

#[test]
fn malformed_commands_and_snapshots_are_errors() {
    let mut group = Tester::new(3);
    let (epoch, _) = group.join("a");
    group.commit(Some(("a", epoch, 1)), 1, 7).unwrap();
    let bytes = group.groups.encode();
    assert_eq!(Groups::decode(&bytes).unwrap(), group.groups);
    for len in 0..bytes.len() {
        assert!(Groups::decode(&bytes[..len]).is_err(), "cut at {len}");
    }
    let mut newer = bytes.clone();
    newer[0] += 1;
    assert!(Groups::decode(&newer).is_err());
    let command = Command::DeleteGroup { group: "g".into() }.encode();
    for len in 0..command.len() {
        assert!(Command::decode(&command[..len]).is_err(), "cut at {len}");
    }
}

/// An assignment names every member, and must fit into the shard's log.
#[test]
fn long_ids_leave_room_for_fewer_members() {
    let mut group = Tester::new(1);
    let joined = (0..10_000).take_while(|number| group.heartbeat(&format!("{number:0300}"), 0, None).is_ok());
    let joined = joined.count();
    assert_eq!(joined, varve_groups::MEMBER_IDS_BYTES_MAX / 300);
    let more = join(&"x".repeat(300), None);
    assert!(group.groups.would_change(&more).is_err(), "it is refused without a command");
    assert!(group.apply(&Command::Heartbeat(more)).is_err());
    let topics = [("t", group.partitions.as_slice())].into();
    let members = group.groups.get("g").unwrap().members().subscribers();
    let assignment = Assignor::Uniform.assign(&members, &topics);
    assert!(Command::Assign { group: "g".into(), revision: 0, assignment }.encode().len() < 1024 * 1024);
}

/// A log whose state is too large for a snapshot keeps all commands.
#[test]
fn assignments_leave_room_for_a_snapshot() {
    let mut groups = Groups::default();
    let names: Vec<Arc<str>> = (0..30).map(|number| format!("g{number}").into()).collect();
    for name in &names {
        groups.apply(&Command::Heartbeat(Heartbeat { group: Arc::clone(name), ..join("a", None) })).unwrap();
    }
    let assign = |groups: &mut Groups, name: &Arc<str>, partitions: std::ops::Range<u64>| {
        let revision = groups.get(name).unwrap().members().revision();
        let assignment = vec![("a".into(), partitions.map(PartitionId::new).collect())];
        groups.apply(&Command::Assign { group: Arc::clone(name), revision, assignment })
    };
    let mut refused = 0;
    for name in &names {
        match assign(&mut groups, name, 100_000..200_000) {
            Ok(_) => {}
            Err(ConsumerGroupError::LimitReached { .. }) => refused += 1,
            Err(error) => panic!("{error}"),
        }
        let epoch = groups.get(name).unwrap().members().get("a").unwrap().epoch;
        let next = Heartbeat { group: Arc::clone(name), epoch, subscription: None, ..join("a", None) };
        groups.apply(&Command::Heartbeat(next)).unwrap();
    }
    assert!((1..names.len()).contains(&refused), "{refused}");
    assert!(groups.encode().len() < 16 * 1024 * 1024);
    assign(&mut groups, &names[0], 100_000..150_000).unwrap();
}

/// Otherwise, a shard could become too large for a snapshot. Clients can choose the greatest offsets and epochs.
#[test]
fn offsets_take_no_more_than_their_counted_size() {
    let offset = |partition| NewOffset {
        partition: PartitionId::new(partition),
        offset: Offset::new(Offset::MAX.get() - 1),
        leader_epoch: i32::MAX,
        metadata: "x".repeat(200).into(),
    };
    let offsets = (1_000_000..1_001_000).map(offset).collect();
    let group = "g".into();
    let now = Timestamp::new(1_800_000_000_000);
    let mut groups = Groups::default();
    groups.apply(&Command::Commit { group, member: None, offsets, subject: None, now }).unwrap();
    let stored = groups.encode().len();
    let counted = groups.size_bytes();
    assert!(stored <= counted, "{stored} bytes count as {counted}");
}

/// An owner that is not reported takes its partition with its next heartbeat, up to 30 seconds later.
#[test]
fn a_replaced_static_member_and_the_next_owner_of_its_revoked_partition_are_reported() {
    let mut group = Tester::new(2);
    group.heartbeat_of("old", Some("worker"), 0, Some(&[])).unwrap();
    group.assign();
    let (epoch, owned) = group.heartbeat_of("old", Some("worker"), 0, Some(&[])).unwrap();
    assert_eq!(owned, [1, 2]);
    let (waiting, _) = group.join("next");
    let (_, kept) = group.heartbeat_of("old", Some("worker"), epoch, Some(&[1, 2])).unwrap();
    assert_eq!(kept.len(), 1, "the other partition is being revoked");
    let restart = join("new", Some("worker"));
    let ready = group.apply(&Command::Heartbeat(restart)).unwrap().ready;
    assert_eq!(ready, ["old".into(), "next".into()]);
    assert_eq!(group.heartbeat("next", waiting, Some(&[])).unwrap().1.len(), 1);
}

#[test]
fn a_member_that_repeats_its_subscription_gets_partitions_in_a_full_shard() {
    let mut group = Tester::new(2);
    group.heartbeat("a", 0, Some(&[])).unwrap();
    group.assign();
    fill_shard(&mut group.groups);
    assert_eq!(group.heartbeat("a", 0, Some(&[])).unwrap().1, [1, 2]);
    assert!(group.heartbeat("b", 0, Some(&[])).is_err(), "new members are refused");
}

#[test]
fn one_subject_cannot_fill_a_shard() {
    let mut groups = Groups::default();
    let commit = |number| large_commit(&format!("evil-{number}"), Some("evil"), number);
    let accepted = (0..1_000).take_while(|number| groups.apply(&commit(*number)).is_ok()).count();
    assert!(accepted > 0 && groups.size_bytes() < SHARD_BYTES_MAX / 2, "{accepted} commits");
    let mut groups = Groups::decode(&groups.encode()).unwrap();
    let join_as =
        |name: &str| Command::Heartbeat(Heartbeat { subject: Some(name.into()), ..join(name, None) });
    assert!(matches!(groups.apply(&join_as("evil")), Err(ConsumerGroupError::LimitReached { .. })));
    groups.apply(&commit(0)).expect("offsets that take no more space are accepted");

    groups.apply(&join_as("good")).unwrap();
    groups.apply(&large_commit("shared", Some("good"), 0)).unwrap();
    assert!(groups.apply(&large_commit("shared", Some("evil"), 1)).is_err(), "it cannot use another share");

    groups.apply(&Command::DeleteGroup { group: "evil-0".into() }).unwrap();
    groups.apply(&join_as("evil")).unwrap();
    assert_eq!(Groups::decode(&groups.encode()).unwrap(), groups);
}

fn restore(group: &str, offsets: &[(u64, u64)]) -> Command {
    let new = |&(partition, offset): &(u64, u64)| NewOffset {
        partition: PartitionId::new(partition),
        offset: Offset::new(offset),
        leader_epoch: -1,
        metadata: "".into(),
    };
    let offsets = offsets.iter().map(new).collect();
    Command::RestoreOffsets { group: group.into(), offsets, now: Timestamp::new(5) }
}

#[test]
fn restore_only_adds_offsets_also_while_the_group_has_members() {
    let mut tester = Tester::new(2);
    tester.apply(&restore("g", &[(1, 10)])).unwrap();
    tester.heartbeat("a", 0, None).unwrap();
    tester.apply(&restore("g", &[(1, 3), (2, 20)])).unwrap();
    let offsets = tester.groups.get("g").unwrap().offsets().values();
    assert_eq!(offsets.map(|stored| stored.offset.get()).collect::<Vec<_>>(), [10, 20]);
}

#[test]
fn full_shard_refuses_a_restore() {
    let mut groups = Groups::default();
    fill_shard(&mut groups);
    let refused = groups.apply(&restore("new", &[(1, 10)])).unwrap_err();
    assert!(matches!(refused, ConsumerGroupError::LimitReached { .. }), "{refused}");
}
