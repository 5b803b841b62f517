//! Tests of classic groups from the view of Kafka's clients.

use std::time::Duration;

use varve_groups::{
    ClassicEffect, ClassicGroupError, ClassicGroups, ClassicState, Command, ConsumerGroupError,
    GENERATION_BYTES_MAX, GROUP_NAME_BYTES_MAX, Groups, Heartbeat, JoinGroup, JoinedGroup, MemberIdentity,
    RequestId, Subscription, SyncGroup, encode_assignment,
};
use varve_types::Timestamp;

use crate::coordinator::{
    Coordinator, GROUP, assignments, consumer, dynamic, fill_shard, protocol, static_member, subscription,
};

const SECOND: Duration = Duration::from_secs(1);

/// Creates a stable group with these members in generation 1. Member `a` is the leader, and the assignment of each
/// member is its own id.
fn stable(members: &[&str]) -> Coordinator {
    let mut group = Coordinator::new();
    let joins = members.iter().map(|id| consumer("", id)).collect::<Vec<_>>();
    stabilize(&mut group, &joins);
    group
}

/// Joins members to a group at the same time, and assigns each its own id. Returns the answers to their JoinGroup
/// requests.
fn stabilize(group: &mut Coordinator, joins: &[JoinGroup]) -> Vec<JoinedGroup> {
    let requests: Vec<RequestId> = joins.iter().map(|join| group.join(join)).collect();
    group.advance(SECOND);
    let joined: Vec<JoinedGroup> =
        requests.into_iter().map(|request| group.joined(request).unwrap().unwrap()).collect();
    let members: Vec<(&str, &str)> = joined.iter().map(|joined| (&*joined.member, &*joined.member)).collect();
    for (join, joined) in joins.iter().zip(&joined) {
        let identity =
            MemberIdentity { member: joined.member.clone(), instance: join.identity.instance.clone() };
        let assignments = if joined.leader == joined.member { assignments(&members) } else { Vec::new() };
        let sync = SyncGroup { assignments, ..sync_of(identity, joined.generation) };
        group.sync(&sync);
    }
    assert_eq!(group.classic.state(GROUP), ClassicState::Stable);
    joined
}

fn sync_of(identity: MemberIdentity, generation: i32) -> SyncGroup {
    SyncGroup { group: GROUP.into(), identity, generation, ..SyncGroup::default() }
}

/// Fetches the assignment of a member with SyncGroup.
fn assignment(group: &mut Coordinator, identity: MemberIdentity, generation: i32) -> Vec<u8> {
    let request = group.sync(&sync_of(identity, generation));
    group.synced(request).unwrap().unwrap().assignment.to_vec()
}

#[test]
fn a_new_member_joins_again_with_its_assigned_id() {
    let mut group = Coordinator::new();
    let first = group.join(&JoinGroup { requires_id: true, ..consumer("", "a") });
    let required = ClassicGroupError::MemberIdRequired { member: "a".into() };
    assert_eq!(group.joined(first), Some(Err(required)));
    let second = group.join(&JoinGroup { requires_id: true, ..consumer("a", "unused") });
    group.advance(SECOND);
    let joined = group.joined(second).unwrap().unwrap();
    assert_eq!((&*joined.member, &*joined.leader, joined.generation), ("a", "a", 1));
    // The id expires with the session timeout.
    group.join(&JoinGroup { requires_id: true, ..consumer("", "b") });
    group.advance(11 * SECOND);
    let late = group.join(&consumer("b", "unused"));
    assert_eq!(group.joined(late), Some(Err(ClassicGroupError::UnknownMember)));
}

/// They contain the name of the application, which is also that of the group.
#[test]
fn client_ids_of_kafka_streams_are_accepted() {
    let uuid = "00000000-0000-0000-0000-000000000000";
    let client_id = format!("{}-{uuid}-StreamThread-100-consumer", "a".repeat(GROUP_NAME_BYTES_MAX));
    let mut group = Coordinator::new();
    let member = consumer("", &format!("{client_id}-{uuid}"));
    stabilize(&mut group, &[JoinGroup { client_id: client_id.into(), ..member }]);
}

#[test]
fn the_first_generation_waits_for_more_members() {
    let mut group = Coordinator::new();
    let first = group.join(&consumer("", "a"));
    group.advance(Duration::from_millis(400));
    let second = group.join(&consumer("", "b"));
    group.advance(Duration::from_millis(400));
    assert!(group.joined(first).is_none());
    group.advance(Duration::from_millis(100));
    let joined = group.joined(first).unwrap().unwrap();
    assert_eq!((joined.generation, joined.members.len()), (1, 2));
    assert_eq!(group.joined(second).unwrap().unwrap().generation, 1);
}

#[test]
fn the_first_generation_starts_even_if_members_keep_joining() {
    let mut group = Coordinator::new();
    let first = group.join(&consumer("", "a"));
    for id in 0..200 {
        group.advance(Duration::from_millis(300));
        group.join(&consumer("", &format!("b{id}")));
    }
    assert!(group.joined(first).is_some());
}

#[test]
fn a_join_waits_until_all_members_have_joined_again() {
    let mut group = stable(&["a", "b"]);
    let new = group.join(&consumer("", "c"));
    let rejoin = group.join(&consumer("a", ""));
    group.advance(5 * SECOND);
    assert!(group.joined(new).is_none() && group.joined(rejoin).is_none());
    group.join(&consumer("b", ""));
    assert_eq!(group.joined(new).unwrap().unwrap().generation, 2);
    assert_eq!(group.joined(rejoin).unwrap().unwrap().members.len(), 3);
}

#[test]
fn a_member_that_does_not_join_again_in_time_is_removed() {
    let mut group = stable(&["a", "b"]);
    let new = group.join(&consumer("", "c"));
    group.join(&consumer("a", ""));
    for _ in 0..59 {
        assert_eq!(group.heartbeat(&dynamic("b"), 1), Err(ClassicGroupError::RebalanceInProgress));
        group.advance(SECOND);
    }
    assert!(group.joined(new).is_none());
    group.advance(SECOND);
    assert!(group.joined(new).is_some());
    assert_eq!(group.heartbeat(&dynamic("b"), 1), Err(ClassicGroupError::UnknownMember));
}

#[test]
fn a_rebalance_does_not_wait_for_members_that_leave_or_fail() {
    for leaves in [true, false] {
        let mut group = stable(&["a", "b"]);
        let new = group.join(&consumer("", "c"));
        group.join(&consumer("a", ""));
        if leaves {
            group.leave(&[dynamic("b")]);
        } else {
            group.advance(11 * SECOND);
        }
        assert_eq!(group.joined(new).unwrap().unwrap().generation, 2, "leaves: {leaves}");
    }
    // The same holds for a member that never used its assigned id.
    let mut group = stable(&["a"]);
    group.join(&JoinGroup { requires_id: true, ..consumer("", "b") });
    let rejoin = group.join(&consumer("a", ""));
    assert!(group.joined(rejoin).is_none());
    group.leave(&[dynamic("b")]);
    assert!(group.joined(rejoin).is_some());
}

#[test]
fn only_the_leader_gets_the_list_of_members() {
    let mut group = Coordinator::new();
    let joined = stabilize(&mut group, &[consumer("", "a"), consumer("", "b")]);
    let ids: Vec<&str> = joined[0].members.iter().map(|member| &*member.identity.member).collect();
    assert_eq!(ids, ["a", "b"]);
    assert_eq!(*joined[0].members[0].metadata, *subscription(&["t"], b""));
    assert!(joined[1].members.is_empty() && joined[1].leader == joined[0].member);
}

#[test]
fn the_members_vote_for_a_protocol_that_all_support() {
    let supporting = |id: &str, names: &[&str]| {
        let protocols = names.iter().map(|name| protocol(name, b"")).collect();
        JoinGroup { protocols, ..consumer("", id) }
    };
    let mut group = Coordinator::new();
    let joins = [
        supporting("a", &["x", "range", "sticky"]),
        supporting("b", &["sticky", "range"]),
        supporting("c", &["y", "sticky", "range"]),
    ];
    let joined = stabilize(&mut group, &joins);
    assert!(joined.iter().all(|joined| *joined.protocol == *"sticky"));
    let inconsistent = Some(Err(ClassicGroupError::InconsistentProtocol));
    for refused in [
        supporting("d", &["x", "y"]),
        supporting("d", &[]),
        JoinGroup { protocol_type: "connect".into(), ..supporting("d", &["range"]) },
    ] {
        let request = group.join(&refused);
        assert_eq!(group.joined(request), inconsistent);
    }
    let other = SyncGroup { protocol: Some("range".into()), ..sync_of(dynamic("a"), 1) };
    let request = group.sync(&other);
    assert_eq!(group.synced(request), Some(Err(ClassicGroupError::InconsistentProtocol)));
}

#[test]
fn a_follower_that_joins_again_unchanged_gets_the_current_generation() {
    let mut group = stable(&["a", "b"]);
    let request = group.join(&consumer("b", ""));
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 1);
    assert_eq!(assignment(&mut group, dynamic("b"), 1), b"b");
    assert_eq!(group.heartbeat(&dynamic("a"), 1), Ok(()));
}

#[test]
fn the_leader_and_changed_members_cause_a_rebalance() {
    let changed = JoinGroup { protocols: vec![protocol("range", b"other")], ..consumer("b", "") };
    for join in [consumer("a", ""), changed] {
        let mut group = stable(&["a", "b"]);
        let request = group.join(&join);
        assert!(group.joined(request).is_none());
        assert_eq!(group.heartbeat(&dynamic("a"), 1), Err(ClassicGroupError::RebalanceInProgress));
    }
}

#[test]
fn a_sync_waits_for_the_leader() {
    let mut group = Coordinator::new();
    for id in ["a", "b", "c"] {
        group.join(&consumer("", id));
    }
    group.advance(SECOND);
    let follower = group.sync(&sync_of(dynamic("b"), 1));
    for _ in 0..30 {
        group.advance(SECOND);
        assert_eq!(group.heartbeat(&dynamic("a"), 1), Ok(()));
        assert_eq!(group.heartbeat(&dynamic("c"), 1), Ok(()));
    }
    assert!(group.synced(follower).is_none());
    let assignments = assignments(&[("a", "1"), ("b", "2"), ("stranger", "3")]);
    group.is_log_paused = true;
    let leader = group.sync(&SyncGroup { assignments, ..sync_of(dynamic("a"), 1) });
    assert!(group.synced(leader).is_none() && group.synced(follower).is_none(), "it is not stored yet");
    group.apply_next();
    assert_eq!(*group.synced(leader).unwrap().unwrap().assignment, *b"1");
    assert_eq!(*group.synced(follower).unwrap().unwrap().assignment, *b"2");
    // The leader's assignment does not contain `c`.
    assert_eq!(assignment(&mut group, dynamic("c"), 1), encode_assignment([]));
}

#[test]
fn a_member_that_does_not_sync_is_removed() {
    let mut group = Coordinator::new();
    for id in ["a", "b"] {
        group.join(&consumer("", id));
    }
    group.advance(SECOND);
    let follower = group.sync(&sync_of(dynamic("b"), 1));
    for _ in 0..60 {
        drop(group.heartbeat(&dynamic("a"), 1));
        group.advance(SECOND);
    }
    assert_eq!(group.synced(follower), Some(Err(ClassicGroupError::RebalanceInProgress)));
    assert_eq!(group.heartbeat(&dynamic("a"), 1), Err(ClassicGroupError::UnknownMember));
}

#[test]
fn a_heartbeat_reports_rebalances_and_removed_members() {
    let mut group = stable(&["a", "b"]);
    assert_eq!(group.heartbeat(&dynamic("a"), 1), Ok(()));
    assert_eq!(group.heartbeat(&dynamic("a"), 0), Err(ClassicGroupError::IllegalGeneration));
    assert_eq!(group.heartbeat(&dynamic("c"), 1), Err(ClassicGroupError::UnknownMember));
    // `b` sends no heartbeat for its session timeout.
    for _ in 0..10 {
        assert_eq!(group.heartbeat(&dynamic("a"), 1), Ok(()));
        group.advance(SECOND);
    }
    assert_eq!(group.heartbeat(&dynamic("b"), 1), Err(ClassicGroupError::UnknownMember));
    assert_eq!(group.heartbeat(&dynamic("a"), 1), Err(ClassicGroupError::RebalanceInProgress));
}

#[test]
fn session_timeouts_have_kafkas_limits() {
    let mut group = Coordinator::new();
    for (session_timeout_ms, is_valid) in
        [(5_999, false), (6_000, true), (1_800_000, true), (1_800_001, false)]
    {
        let request = group.join(&JoinGroup { session_timeout_ms, ..consumer("", "a") });
        let refused = group.joined(request) == Some(Err(ClassicGroupError::InvalidSessionTimeout));
        assert_eq!(refused, !is_valid, "{session_timeout_ms}");
        group = Coordinator::new();
    }
}

/// A consumer with an instance id.
fn static_consumer(id: &str, new_id: &str, instance: &str) -> JoinGroup {
    JoinGroup { identity: static_member(id, instance), requires_id: true, ..consumer(id, new_id) }
}

#[test]
fn a_static_member_returns_without_a_rebalance() {
    let mut group = Coordinator::new();
    stabilize(&mut group, &[static_consumer("", "a1", "a"), static_consumer("", "b1", "b")]);
    // The partitions that a process owned before are part of its metadata.
    let metadata = subscription(&["t"], b"owned before");
    let back = JoinGroup { protocols: vec![protocol("range", &metadata)], ..static_consumer("", "b2", "b") };
    group.is_log_paused = true;
    let request = group.join(&back);
    assert!(group.joined(request).is_none(), "the new id is not stored yet");
    group.apply_next();
    let joined = group.joined(request).unwrap().unwrap();
    assert_eq!((&*joined.member, joined.generation, &*joined.leader), ("b2", 1, "a1"));
    assert_eq!(assignment(&mut group, static_member("b2", "b"), 1), b"b1");
    assert_eq!(group.heartbeat(&static_member("a1", "a"), 1), Ok(()));
    // The former process is fenced, also by the next leader.
    for _ in 0..2 {
        let former = static_member("b1", "b");
        assert_eq!(group.heartbeat(&former, 1), Err(ClassicGroupError::FencedInstance));
        assert_eq!(group.commit(&former, 1, 1, 1), Err(ClassicGroupError::FencedInstance));
        assert_eq!(group.heartbeat(&static_member("b2", "b"), 1), Ok(()));
        group.fail_over();
    }
}

#[test]
fn a_static_leader_that_returns_keeps_the_assignment() {
    for may_skip_assignment in [true, false] {
        let mut group = Coordinator::new();
        stabilize(&mut group, &[static_consumer("", "a1", "a"), static_consumer("", "b1", "b")]);
        let request = group.join(&JoinGroup { may_skip_assignment, ..static_consumer("", "a2", "a") });
        let joined = group.joined(request).unwrap().unwrap();
        assert_eq!(joined.skips_assignment, may_skip_assignment);
        assert_eq!(joined.leader == joined.member, may_skip_assignment);
        assert_eq!(joined.members.len(), if may_skip_assignment { 2 } else { 0 });
        assert_eq!(assignment(&mut group, static_member("a2", "a"), 1), b"a1");
        // It is still the leader: when it joins again, it starts a rebalance.
        group.join(&static_consumer("a2", "", "a"));
        assert_eq!(group.classic.state(GROUP), ClassicState::PreparingRebalance);
    }
}

#[test]
fn a_static_member_that_returns_with_other_topics_causes_a_rebalance() {
    let mut group = Coordinator::new();
    stabilize(&mut group, &[static_consumer("", "a1", "a"), static_consumer("", "b1", "b")]);
    let protocols = vec![protocol("range", &subscription(&["t", "u"], b""))];
    let request = group.join(&JoinGroup { protocols, ..static_consumer("", "b2", "b") });
    group.join(&static_consumer("a1", "", "a"));
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 2);
}

/// The change of the generation that keeps its assignment would be too large for the log.
#[test]
fn a_static_member_that_returns_with_much_more_metadata_causes_a_rebalance() {
    let mut group = Coordinator::new();
    group.join(&static_consumer("", "a1", "a"));
    group.advance(SECOND);
    let large = "x".repeat(GENERATION_BYTES_MAX - 1_000);
    let sync = sync_of(static_member("a1", "a"), 1);
    let request = group.sync(&SyncGroup { assignments: assignments(&[("a1", &large)]), ..sync });
    assert!(group.synced(request).unwrap().is_ok());
    let metadata = subscription(&["t"], &vec![0; GENERATION_BYTES_MAX / 2 - 1_000]);
    let back = JoinGroup { protocols: vec![protocol("range", &metadata)], ..static_consumer("", "a2", "a") };
    let request = group.join(&back);
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 2);
    let sync = sync_of(static_member("a2", "a"), 2);
    let request = group.sync(&SyncGroup { assignments: assignments(&[("a2", "1")]), ..sync });
    assert_eq!(*group.synced(request).unwrap().unwrap().assignment, *b"1");
    let stored = group.groups.get(GROUP).unwrap().generation();
    assert!(stored.id == 2 && stored.members.keys().all(|id| **id == *"a2"));
}

#[test]
fn malformed_metadata_is_compared_as_a_whole() {
    let metadata: [&[u8]; 5] =
        [b"", b"\0", b"\0\0\0\0", b"\0\0\xff\xff\xff\xff\0\x01t", b"\0\0\0\0\0\x01\0\x05t"];
    for metadata in metadata {
        let join = |new_id: &str, metadata: &[u8]| JoinGroup {
            protocols: vec![protocol("range", metadata)],
            ..static_consumer("", new_id, "a")
        };
        let mut group = Coordinator::new();
        stabilize(&mut group, &[join("a1", metadata), consumer("", "b")]);
        let request = group.join(&join("a2", metadata));
        assert_eq!(group.joined(request).unwrap().unwrap().generation, 1);
        let request = group.join(&join("a3", &[metadata, b"\0"].concat()));
        assert!(group.joined(request).is_none());
    }
}

#[test]
fn a_static_member_that_returns_before_the_assignment_causes_a_rebalance() {
    let mut group = Coordinator::new();
    group.join(&static_consumer("", "a1", "a"));
    group.join(&static_consumer("", "b1", "b"));
    group.advance(SECOND);
    let former = group.sync(&sync_of(static_member("b1", "b"), 1));
    let request = group.join(&static_consumer("", "b2", "b"));
    assert_eq!(group.synced(former), Some(Err(ClassicGroupError::FencedInstance)));
    // The leader does not know the new id.
    let leader = group.sync(&sync_of(static_member("a1", "a"), 1));
    assert_eq!(group.synced(leader), Some(Err(ClassicGroupError::RebalanceInProgress)));
    group.join(&static_consumer("a1", "", "a"));
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 2);
}

/// The new coordinator would take the member for a process that was replaced, and its client would stop.
#[test]
fn a_static_member_that_returns_in_a_rebalance_is_not_fenced_by_a_new_coordinator() {
    // The new process may also join after the session of the former one has expired.
    for has_expired in [false, true] {
        let mut group = Coordinator::new();
        stabilize(&mut group, &[static_consumer("", "a1", "a"), static_consumer("", "b1", "b")]);
        let leader = group.join(&static_consumer("a1", "", "a"));
        group.is_log_paused = true;
        if has_expired {
            group.advance(11 * SECOND);
        }
        let request = group.join(&static_consumer("", "b2", "b"));
        assert!(group.joined(leader).is_none() && group.joined(request).is_none(), "b1 is still stored");
        group.apply_next();
        assert_eq!(group.joined(leader).unwrap().unwrap().generation, 2);
        assert_eq!(&*group.joined(request).unwrap().unwrap().member, "b2");
        group.fail_over();
        let sync = group.sync(&sync_of(static_member("b2", "b"), 2));
        let expected =
            if has_expired { ClassicGroupError::UnknownMember } else { ClassicGroupError::IllegalGeneration };
        assert_eq!(group.synced(sync), Some(Err(expected)), "it joins again");
    }
}

#[test]
fn a_static_member_keeps_its_place_until_its_session_ends() {
    let mut group = Coordinator::new();
    let b = JoinGroup { session_timeout_ms: 40_000, ..static_consumer("", "b1", "b") };
    stabilize(&mut group, &[consumer("", "a"), b]);
    let new = group.join(&consumer("", "c"));
    let leader = group.join(&consumer("a", ""));
    group.advance(30 * SECOND);
    drop(group.heartbeat(&static_member("b1", "b"), 1));
    group.advance(30 * SECOND);
    assert!(group.joined(new).is_some());
    assert_eq!(group.joined(leader).unwrap().unwrap().members.len(), 3);
    let sync =
        group.sync(&SyncGroup { assignments: assignments(&[("b1", "1")]), ..sync_of(dynamic("a"), 2) });
    assert!(group.synced(sync).unwrap().is_ok());
    let back = group.join(&static_consumer("", "b2", "b"));
    assert_eq!(group.joined(back).unwrap().unwrap().generation, 2);
    assert_eq!(assignment(&mut group, static_member("b2", "b"), 2), b"1");
}

#[test]
fn an_administrator_removes_a_static_member_by_its_instance_id() {
    let mut group = Coordinator::new();
    stabilize(&mut group, &[static_consumer("", "a1", "a"), consumer("", "b")]);
    let members = [static_member("", "a"), static_member("", "a"), static_member("b", "a"), dynamic("c")];
    let request = group.leave(&members);
    let unknown = Err(ClassicGroupError::UnknownMember);
    let results = group.left(request).unwrap();
    assert_eq!(results, [Ok(()), unknown.clone(), unknown.clone(), unknown]);
    assert_eq!(group.heartbeat(&dynamic("b"), 1), Err(ClassicGroupError::RebalanceInProgress));
}

#[test]
fn members_of_the_current_generation_commit() {
    let mut group = stable(&["a", "b"]);
    group.commit(&dynamic("a"), 1, 1, 10).unwrap();
    assert_eq!(group.commit(&dynamic("a"), 0, 1, 9), Err(ClassicGroupError::IllegalGeneration));
    assert_eq!(group.commit(&dynamic("c"), 1, 1, 9), Err(ClassicGroupError::UnknownMember));
    assert_eq!(group.commit(&dynamic(""), -1, 1, 9), Err(ClassicGroupError::UnknownMember));
    // In a rebalance members commit what they have processed, until they have joined the next generation.
    group.join(&consumer("a", ""));
    group.commit(&dynamic("b"), 1, 1, 11).unwrap();
    let delayed = group.check_commit(&dynamic("b"), 1, &[(1, 12)]).unwrap();
    group.join(&consumer("b", ""));
    assert_eq!(group.commit(&dynamic("b"), 1, 1, 9), Err(ClassicGroupError::IllegalGeneration));
    assert_eq!(group.commit(&dynamic("b"), 2, 1, 9), Err(ClassicGroupError::RebalanceInProgress));
    let request = group.sync(&sync_of(dynamic("a"), 2));
    assert!(group.synced(request).unwrap().is_ok());
    let stale = ConsumerGroupError::StaleEpoch { member: "b".to_owned(), epoch: 1, current: 2 };
    assert_eq!(group.apply(&delayed), Err(stale));
    assert_eq!(group.committed(1), Some(11));
}

#[test]
fn clients_without_a_group_commit_while_it_has_no_members() {
    let mut group = Coordinator::new();
    group.commit(&dynamic(""), -1, 1, 5).unwrap();
    assert_eq!(group.commit(&dynamic("a"), 1, 1, 6), Err(ClassicGroupError::UnknownMember));
    stabilize(&mut group, &[consumer("", "a")]);
    assert_eq!(group.commit(&dynamic(""), -1, 1, 6), Err(ClassicGroupError::UnknownMember));
    group.leave(&[dynamic("a")]);
    group.commit(&dynamic(""), -1, 1, 7).unwrap();
    assert_eq!(group.committed(1), Some(7));
}

#[test]
fn a_new_coordinator_causes_no_rebalance() {
    let mut group = stable(&["a", "b"]);
    group.advance(9 * SECOND);
    group.fail_over();
    group.advance(9 * SECOND);
    for id in ["a", "b"] {
        assert_eq!(group.heartbeat(&dynamic(id), 1), Ok(()));
        assert_eq!(assignment(&mut group, dynamic(id), 1), id.as_bytes());
    }
    // The replicated state has only the metadata of the chosen protocol.
    let protocols = vec![protocol("sticky", b""), protocol("range", &subscription(&["t"], b""))];
    let request = group.join(&JoinGroup { protocols, ..consumer("b", "") });
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 1);
    group.advance(11 * SECOND);
    assert_eq!(group.classic.state(GROUP), ClassicState::Empty);
}

#[test]
fn a_new_coordinator_ends_the_rebalance_after_a_member_has_left() {
    let mut group = stable(&["a", "b"]);
    group.leave(&[dynamic("b")]);
    group.fail_over();
    assert_eq!(group.heartbeat(&dynamic("a"), 1), Err(ClassicGroupError::RebalanceInProgress));
    let request = group.join(&consumer("a", ""));
    assert_eq!(group.joined(request).unwrap().unwrap().members.len(), 1);
}

#[test]
fn a_new_coordinator_does_not_take_a_delayed_assignment() {
    let mut group = stable(&["a", "b"]);
    let rejoin = |group: &mut Coordinator| {
        let request = group.join(&consumer("a", ""));
        group.join(&consumer("b", ""));
        group.joined(request).unwrap().unwrap().generation
    };
    let announced = rejoin(&mut group);
    group.fail_over();
    let current = rejoin(&mut group);
    assert_ne!(announced, current);
    let delayed = group.sync(&sync_of(dynamic("a"), announced));
    assert_eq!(group.synced(delayed), Some(Err(ClassicGroupError::IllegalGeneration)));
}

#[test]
fn leave_group_is_answered_after_the_member_is_removed() {
    let mut group = stable(&["a"]);
    group.is_log_paused = true;
    let request = group.leave(&[dynamic("a")]);
    assert!(group.left(request).is_none());
    let delete = Command::DeleteGroup { group: GROUP.into() };
    assert_eq!(group.apply(&delete), Err(ConsumerGroupError::NotEmpty { members: 1 }));
    group.apply_next();
    assert_eq!(group.left(request), Some(vec![Ok(())]));
    group.apply(&delete).unwrap();
    assert!(group.groups.is_empty());
    assert_eq!(group.classic.next_deadline(), None);
}

#[test]
fn members_change_while_the_assignment_is_stored() {
    let mut group = Coordinator::new();
    for id in ["a", "b"] {
        group.join(&consumer("", id));
    }
    group.advance(SECOND);
    group.is_log_paused = true;
    let sync = group.sync(&sync_of(dynamic("a"), 1));
    let leave = group.leave(&[dynamic("b")]);
    assert_eq!(group.synced(sync), Some(Err(ClassicGroupError::RebalanceInProgress)));
    group.apply_next();
    assert_eq!(group.groups.get(GROUP).unwrap().member_count(), 2);
    assert!(group.left(leave).is_none());
    group.apply_next();
    assert_eq!(group.groups.get(GROUP).unwrap().member_count(), 1);
    assert_eq!(group.left(leave), Some(vec![Ok(())]));
}

#[test]
fn a_rebalance_ignores_a_new_member_that_has_disconnected() {
    let mut group = stable(&["b"]);
    let gone = group.join(&JoinGroup { session_timeout_ms: 45_000, ..consumer("", "a") });
    group.cancel(gone);
    let request = group.join(&consumer("b", ""));
    group.advance(2 * SECOND);
    assert!(group.joined(request).is_none(), "the client may come back");
    group.advance(2 * SECOND);
    let joined = group.joined(request).unwrap().unwrap();
    assert_eq!((&*joined.leader, joined.members.len()), ("b", 1));
    assert!(group.joined(gone).is_none());
}

/// With a cooperative assignor, it processes records while it joins again.
#[test]
fn a_disconnected_member_keeps_its_place_for_its_session_timeout() {
    let mut group = stable(&["a", "b"]);
    let gone = group.join(&JoinGroup { session_timeout_ms: 6_000, ..consumer("a", "") });
    group.cancel(gone);
    let request = group.join(&consumer("b", ""));
    let joined = group.joined(request).unwrap().unwrap();
    assert_eq!((&*joined.leader, joined.members.len()), ("b", 2));
    group.advance(5 * SECOND);
    assert_eq!(group.classic.member_count(GROUP), 2);
    group.advance(SECOND);
    assert_eq!(group.classic.member_count(GROUP), 1);
}

/// The member keeps its place, even if it does not join again.
#[test]
fn a_rebalance_does_not_wait_for_a_disconnected_static_member() {
    let mut group = Coordinator::new();
    stabilize(&mut group, &[consumer("", "a"), static_consumer("", "b1", "b")]);
    let protocols = vec![protocol("range", &subscription(&["t", "u"], b""))];
    let gone = group.join(&JoinGroup { protocols, ..static_consumer("b1", "", "b") });
    group.cancel(gone);
    let request = group.join(&consumer("a", ""));
    assert_eq!(group.joined(request).unwrap().unwrap().members.len(), 2);
}

#[test]
fn a_repeated_request_replaces_the_first() {
    let mut group = stable(&["a", "b"]);
    let first = group.join(&consumer("a", ""));
    let second = group.join(&consumer("a", ""));
    assert_eq!(group.joined(first), Some(Err(ClassicGroupError::RebalanceInProgress)));
    group.join(&consumer("b", ""));
    assert!(group.joined(second).unwrap().is_ok());
    // Its answer was lost: the same generation again, with the members for the leader.
    let third = group.join(&consumer("a", ""));
    let joined = group.joined(third).unwrap().unwrap();
    assert_eq!((joined.generation, joined.members.len()), (2, 2));
}

#[test]
fn an_empty_group_changes_its_protocol_and_keeps_its_offsets() {
    let heartbeat = Command::Heartbeat(Heartbeat {
        group: GROUP.into(),
        member: "native".into(),
        instance: None,
        epoch: 0,
        subscription: Some(Subscription::default()),
        owned: None,
        subject: None,
    });
    let mut group = stable(&["a"]);
    group.commit(&dynamic("a"), 1, 1, 10).unwrap();
    assert_eq!(group.apply(&heartbeat), Err(ConsumerGroupError::OtherProtocol { members: 1 }));
    group.leave(&[dynamic("a")]);
    group.apply(&heartbeat).unwrap();
    let request = group.join(&consumer("", "b"));
    assert_eq!(group.joined(request), Some(Err(ClassicGroupError::InconsistentProtocol)));
    let member = "native".into();
    let now = Timestamp::new(1);
    group.apply(&Command::Leave { group: GROUP.into(), member, keep_assignment: false, now }).unwrap();
    stabilize(&mut group, &[consumer("", "b")]);
    assert_eq!(group.committed(1), Some(10));
}

#[test]
fn a_member_of_the_other_protocol_may_come_first() {
    let mut group = Coordinator::new();
    group.join(&consumer("", "a"));
    group.advance(SECOND);
    let subscription = Some(Subscription::default());
    let group_name = GROUP.into();
    let member = "native".into();
    let heartbeat = Heartbeat {
        group: group_name,
        member,
        instance: None,
        epoch: 0,
        subscription,
        owned: None,
        subject: None,
    };
    group.apply(&Command::Heartbeat(heartbeat)).unwrap();
    let request = group.sync(&sync_of(dynamic("a"), 1));
    assert_eq!(group.synced(request), Some(Err(ClassicGroupError::InconsistentProtocol)));
}

#[test]
fn classic_groups_expire_once_they_are_unused() {
    let mut group = stable(&["a"]);
    group.commit(&dynamic("a"), 1, 1, 10).unwrap();
    assert!(group.groups.expired(Timestamp::new(i64::MAX)).is_empty());
    group.advance(11 * SECOND);
    let left_at = group.groups.get(GROUP).unwrap().unused_since().unwrap();
    assert_eq!(left_at, Timestamp::new(111_000));
    assert!(group.groups.expired(left_at).is_empty());
    group.apply(&Command::Expire { before: Timestamp::new(left_at.get() + 1) }).unwrap();
    assert!(group.groups.is_empty() && group.groups.size_bytes() == 0);
}

#[test]
fn metadata_and_assignments_are_limited() {
    let with_metadata = |id: &str, bytes: usize| {
        let protocols = vec![protocol("range", &vec![0; bytes])];
        JoinGroup { protocols, ..consumer("", id) }
    };
    let is_limit = |error: &ClassicGroupError| matches!(error, ClassicGroupError::LimitReached { .. });
    let mut group = Coordinator::new();
    let half = GENERATION_BYTES_MAX / 2;
    group.join(&with_metadata("a", half - 1_000));
    let refused = group.join(&with_metadata("b", 1_000));
    assert!(is_limit(&group.joined(refused).unwrap().unwrap_err()));
    group.advance(SECOND);
    let large = "x".repeat(half + 1_000);
    let sync = SyncGroup { assignments: assignments(&[("a", &large)]), ..sync_of(dynamic("a"), 1) };
    let request = group.sync(&sync);
    assert!(is_limit(&group.synced(request).unwrap().unwrap_err()));
    // The member may try again.
    let request = group.join(&with_metadata("", 0));
    assert_eq!(
        group.joined(request),
        Some(Err(ClassicGroupError::UnknownMember)),
        "the request has no new id"
    );
    let again = JoinGroup { identity: dynamic("a"), ..with_metadata("", 10) };
    let request = group.join(&again);
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 2);
    let request = group.sync(&sync_of(dynamic("a"), 2));
    assert!(group.synced(request).unwrap().is_ok());
    let stored = group.groups.size_bytes();
    assert!((10..1_000).contains(&stored), "{stored}");
}

#[test]
fn members_in_a_full_shard_get_the_partitions_of_one_that_has_left() {
    let mut group = stable(&["a", "b"]);
    fill_shard(&mut group.groups);
    group.leave(&[dynamic("b")]);
    let request = group.join(&consumer("a", ""));
    assert_eq!(group.joined(request).unwrap().unwrap().generation, 2);
    let assignments = assignments(&[("a", "a and b")]);
    let request = group.sync(&SyncGroup { assignments, ..sync_of(dynamic("a"), 2) });
    assert_eq!(*group.synced(request).unwrap().unwrap().assignment, *b"a and b");
    let new = group.join(&consumer("", "c"));
    assert!(matches!(group.joined(new), Some(Err(ClassicGroupError::LimitReached { .. }))));
}

/// A client could otherwise get ids in many groups first, and then join all of them with large metadata.
#[test]
fn memory_is_limited_for_members_that_have_an_id() {
    let metadata = vec![0; GENERATION_BYTES_MAX / 2 - 1_000];
    // 16 MB.
    let protocols: Vec<_> = (0..32).map(|number| protocol(&number.to_string(), &metadata)).collect();
    let groups = Groups::default();
    let mut classic = ClassicGroups::new(SECOND, &groups);
    let mut refused = 0;
    for id in ["", "a"] {
        for number in 0..20 {
            let group = format!("g{number}").into();
            let protocols = protocols.clone();
            let join = JoinGroup { group, requires_id: true, protocols, ..consumer(id, "a") };
            let effects = classic.join(SECOND, &groups, RequestId(number), &join);
            let limit = |effect: &ClassicEffect| {
                let ClassicEffect::Joined { result, .. } = effect else { return false };
                matches!(result, Err(ClassicGroupError::LimitReached { .. }))
            };
            refused += usize::from(effects.iter().any(limit));
        }
    }
    assert!((10..20).contains(&refused), "{refused} of 20 members were refused");
}

#[test]
fn one_subject_cannot_take_all_memory_for_members() {
    let mut group = Coordinator::new();
    let protocols = vec![protocol("range", &vec![0; 400_000])];
    let mut is_refused = |subject: &str, number: usize| {
        let request = group.join(&JoinGroup {
            group: format!("{subject}-{number}").into(),
            subject: Some(subject.into()),
            protocols: protocols.clone(),
            ..consumer("", "a")
        });
        matches!(group.joined(request), Some(Err(ClassicGroupError::LimitReached { .. })))
    };
    let accepted = (0..100).take_while(|number| !is_refused("evil", *number)).count();
    assert!((40..60).contains(&accepted), "{accepted} members");
    assert!(!is_refused("good", 0));
}

#[test]
fn a_generation_counts_for_the_subject_of_its_members() {
    let mut group = Coordinator::new();
    stabilize(&mut group, &[JoinGroup { subject: Some("alice".into()), ..consumer("", "a") }]);
    assert_eq!(group.groups.get(GROUP).unwrap().subject(), Some(&"alice".into()));
}
