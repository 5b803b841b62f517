//! Tests of the placement of replicas, and of its changes.

use crate::world::{World, alter, create, id, ids, lose, set};
use std::collections::{BTreeMap, BTreeSet};
use varve_controller::{
    Command, LedPartition, MetadataError, Placement, REPORT_ENTRIES_MAX, Response, Topic,
};
use varve_types::{NodeId, PartitionId, Term, Timestamp};

fn replicas(world: &World, topic: &str) -> Vec<Vec<NodeId>> {
    let partitions = &world.metadata.topic(topic).unwrap().partitions;
    partitions.iter().map(|id| world.metadata.placement(*id).unwrap().replicas.clone()).collect()
}

fn sizes(nodes: usize, factor: u32) -> usize {
    let mut world = World::with_nodes(nodes);
    world.apply_ok(create("t", 1, factor, &[]));
    replicas(&world, "t")[0].len()
}

fn place(partition: PartitionId, replicas: &[u64], generation: u64) -> Command {
    Command::PlaceReplicas { partition, replicas: ids(replicas), generation }
}

fn report(node: u64, partition: PartitionId, term: u64, settled: Option<u64>) -> Command {
    let leading = vec![LedPartition { partition, term: Term::new(term), settled, stalled: None }];
    Command::Report { node: id(node), leading, damaged: Vec::new() }
}

fn damage(node: u64, partition: PartitionId) -> Command {
    Command::Report { node: id(node), leading: Vec::new(), damaged: vec![partition] }
}

fn recover(partition: PartitionId, node: u64, non_voters: &[u64], generation: u64) -> Command {
    Command::RecoverPartition { partition, replica: id(node), non_voters: ids(non_voters), generation }
}

fn placement(world: &World, partition: PartitionId) -> Placement {
    world.metadata.placement(partition).unwrap().clone()
}

/// A cluster with `nodes` nodes, and a partition with replicas on the first three.
fn with_three_replicas(nodes: usize) -> (World, PartitionId) {
    let mut world = World::with_nodes(nodes);
    world.apply_ok(create("t", 1, 3, &ids(&[1, 2, 3])));
    (world, PartitionId::new(1))
}

#[test]
fn too_few_nodes_give_an_odd_number_of_replicas() {
    let found: Vec<usize> = (1..=5).map(|nodes| sizes(nodes, 3)).collect();
    assert_eq!(found, [1, 1, 3, 3, 3]);
    let found: Vec<usize> = (1..=5).map(|nodes| sizes(nodes, 4)).collect();
    assert_eq!(found, [1, 1, 3, 4, 4]);
    assert_eq!([sizes(1, 2), sizes(2, 2), sizes(6, 7), sizes(7, 7)], [1, 2, 5, 7]);
}

#[test]
fn consumer_groups_survive_the_loss_of_two_of_five_nodes() {
    let replicas_of_shard = |nodes| {
        let mut world = World::with_nodes(nodes);
        let create = Command::CreateInternalTopic {
            kind: varve_controller::TopicKind::Groups,
            created_ms: Timestamp::new(0),
            alive: Vec::new(),
        };
        world.apply_ok(create);
        replicas(&world, Topic::GROUPS)[0].len()
    };
    assert_eq!([1, 2, 3, 4, 5, 7].map(replicas_of_shard), [1, 1, 3, 3, 5, 5]);
}

#[test]
fn a_topic_needs_a_node_and_has_at_most_seven_replicas() {
    let mut world = World::default();
    assert_eq!(world.apply(create("t", 1, 1, &[])), Err(MetadataError::NoNodes));
    world.join("a", "");
    assert_eq!(world.apply(create("t", 1, 8, &[])), Err(MetadataError::ReplicaCount { wanted: 8 }));
}

#[test]
fn replicas_and_leaders_of_a_topic_are_distributed_evenly() {
    let mut world = World::with_nodes(6);
    world.apply_ok(create("t", 12, 3, &[]));
    world.apply_ok(create("u", 6, 3, &[]));
    let replicas = world.replicas_per_node();
    let leaderships = world.leaderships_per_node();
    assert!(replicas.values().all(|count| *count == 9), "{replicas:?}");
    assert!(leaderships.values().all(|count| *count == 3), "{leaderships:?}");
    // Each node shares its partitions with more than two others. Otherwise these two would take over all its load.
    for node in world.active() {
        let with = world.hosted_by(node).flat_map(|(_, placement)| placement.replicas.clone());
        assert!(with.collect::<BTreeSet<_>>().len() > 3);
    }
}

#[test]
fn a_new_topic_is_distributed_evenly_even_if_a_node_is_empty() {
    let mut world = World::with_nodes(3);
    world.apply_ok(create("t", 30, 1, &[]));
    world.join("n4", "");
    world.apply_ok(create("u", 8, 1, &[]));
    let mut each: BTreeMap<NodeId, usize> = BTreeMap::new();
    replicas(&world, "u").iter().for_each(|replicas| *each.entry(replicas[0]).or_default() += 1);
    assert_eq!(each.values().copied().collect::<Vec<_>>(), [2, 2, 2, 2]);
}

#[test]
fn additional_partitions_balance_the_existing_ones() {
    let mut world = World::with_nodes(4);
    world.apply_ok(create("t", 2, 1, &[]));
    world.apply_ok(alter("t", 4));
    let leaders: BTreeSet<NodeId> = replicas(&world, "t").iter().map(|replicas| replicas[0]).collect();
    assert_eq!(leaders, set(&[1, 2, 3, 4]));
}

#[test]
fn racks_are_more_important_than_loads() {
    let mut world = World::with_racks(&["a", "a", "a", "b", "c"]);
    world.apply_ok(create("t", 20, 3, &[]));
    for replicas in replicas(&world, "t") {
        assert_eq!(world.rack_score(&replicas), 3, "{replicas:?}");
    }
}

#[test]
fn live_nodes_are_preferred_and_are_a_majority() {
    let mut world = World::with_nodes(5);
    world.apply_ok(create("three", 4, 3, &ids(&[2, 4, 5])));
    for replicas in replicas(&world, "three") {
        assert_eq!(replicas.into_iter().collect::<BTreeSet<_>>(), set(&[2, 4, 5]));
    }
    world.apply_ok(create("two", 4, 3, &ids(&[2, 4])));
    for replicas in replicas(&world, "two") {
        assert!(replicas.len() == 3 && replicas.contains(&id(2)) && replicas.contains(&id(4)));
        assert!(replicas[0] == id(2) || replicas[0] == id(4), "the leader is not alive: {replicas:?}");
    }
    world.apply_ok(create("one", 1, 3, &ids(&[3])));
    assert_eq!(replicas(&world, "one"), [ids(&[3])]);
    world.apply_ok(create("strange", 1, 3, &ids(&[99])));
    assert_eq!(replicas(&world, "strange")[0].len(), 3, "unknown nodes are ignored");
}

#[test]
fn new_partitions_avoid_full_disks() {
    let mut world = World::with_nodes(4);
    world.liveness.full = set(&[4]);
    assert_eq!(world.liveness.preferred_for_replicas(), ids(&[1, 2, 3]));
    world.liveness.full = set(&[1, 4]);
    assert_eq!(world.liveness.preferred_for_replicas(), ids(&[1, 2, 3, 4]), "too few disks have space");
}

#[test]
fn draining_and_lost_nodes_get_no_replicas() {
    let mut world = World::with_nodes(5);
    world.drain(1);
    world.apply_ok(lose(id(2)));
    world.apply_ok(create("t", 5, 5, &[]));
    for replicas in replicas(&world, "t") {
        assert_eq!(replicas.into_iter().collect::<BTreeSet<_>>(), set(&[3, 4, 5]));
    }
}

#[test]
fn former_replicas_are_kept_until_the_change_is_settled() {
    let (mut world, partition) = with_three_replicas(5);
    world.apply_ok(report(1, partition, 1, Some(0)));
    world.apply_ok(place(partition, &[4, 1, 2], 0));
    let changed = placement(&world, partition);
    assert_eq!((&changed.replicas, &changed.leaving), (&ids(&[4, 1, 2]), &ids(&[3])));
    assert!(changed.generation == 1 && !changed.is_settled() && changed.hosts(id(3)));
    assert_eq!(world.hosted_by(id(3)).count(), 1);
    // A report of the previous generation has no effect.
    world.apply_ok(report(1, partition, 2, Some(0)));
    assert!(!placement(&world, partition).is_settled());
    // Node 3 becomes a replica again, so it is no longer leaving.
    world.apply_ok(place(partition, &[1, 3, 5], 1));
    let changed = placement(&world, partition);
    assert_eq!((&changed.replicas, &changed.leaving), (&ids(&[1, 3, 5]), &ids(&[4, 2])));
    world.apply_ok(report(1, partition, 2, Some(2)));
    let settled = placement(&world, partition);
    assert!(settled.is_settled() && settled.leaving.is_empty() && settled.leader == Some(id(1)));
}

#[test]
fn the_first_settled_report_clears_the_initial_voters() {
    let (mut world, partition) = with_three_replicas(3);
    assert_eq!(placement(&world, partition).initial.len(), 3);
    world.apply_ok(report(1, partition, 1, None));
    assert_eq!(placement(&world, partition).initial.len(), 3);
    world.apply_ok(report(1, partition, 1, Some(0)));
    assert!(placement(&world, partition).initial.is_empty());
}

#[test]
fn the_leader_is_that_of_the_highest_term() {
    let (mut world, partition) = with_three_replicas(4);
    let leader = |world: &World| (placement(world, partition).leader, placement(world, partition).term.get());
    world.apply_ok(report(2, partition, 3, None));
    world.apply_ok(report(1, partition, 2, None));
    assert_eq!(leader(&world), (Some(id(2)), 3));
    world.apply_ok(report(4, partition, 9, None));
    assert_eq!(leader(&world), (Some(id(2)), 3), "node 4 has no replica");
    world.apply_ok(report(3, partition, 4, None));
    assert_eq!(leader(&world), (Some(id(3)), 4));
    // The leader is cleared when it is no longer a member.
    world.apply_ok(place(partition, &[1, 2, 4], 0));
    world.apply_ok(report(3, partition, 4, Some(1)));
    assert_eq!(leader(&world), (None, 4));
}

#[test]
fn removing_a_replica_clears_its_damage() {
    let (mut world, partition) = with_three_replicas(4);
    world.apply_ok(damage(3, partition));
    world.apply_ok(damage(4, partition));
    assert_eq!(placement(&world, partition).damaged, set(&[3]), "node 4 has no replica");
    world.apply_ok(place(partition, &[1, 2, 4], 0));
    assert_eq!(placement(&world, partition).damaged, set(&[3]));
    world.apply_ok(report(1, partition, 1, Some(1)));
    assert_eq!(placement(&world, partition).damaged, set(&[]));
}

#[test]
fn a_replica_continues_alone_only_if_the_others_cannot_elect_a_leader() {
    let (mut world, partition) = with_three_replicas(5);
    world.apply_ok(report(1, partition, 1, Some(0)));
    let refused = |node| Err(MetadataError::NotRecoverable { partition, node: id(node) });
    assert_eq!(world.apply(recover(partition, 1, &[], 0)), refused(1), "the others have a majority");
    let recover = |node, generation| recover(partition, node, &[2], generation);
    world.apply_ok(damage(2, partition));
    assert_eq!(world.apply(recover(2, 0)), refused(2), "it is damaged");
    assert_eq!(world.apply(recover(4, 0)), refused(4), "it has no replica");
    let stale = MetadataError::StaleGeneration { partition, generation: 1, current: 0 };
    assert_eq!(world.apply(recover(1, 1)), Err(stale));
    world.apply_ok(recover(1, 0));
    let recovering = placement(&world, partition);
    assert!(recovering.recovering && !recovering.is_settled());
    assert_eq!((&recovering.replicas, &recovering.leaving), (&ids(&[1]), &ids(&[2, 3])));
    assert_eq!(world.apply(recover(3, 1)), refused(3), "node 1 may have begun to lead");
    let revision = world.metadata.revision();
    world.apply_ok(recover(1, 1));
    assert_eq!(world.metadata.revision(), revision, "the request was repeated");
    world.apply_ok(report(1, partition, 9, Some(1)));
    let settled = placement(&world, partition);
    assert!(settled.is_settled() && !settled.recovering && settled.leaving.is_empty());
    world.check_replay();
}

/// The controller has begun to replace the first damaged replica before it knew of the second one.
#[test]
fn a_replica_continues_alone_although_another_node_has_begun_to_copy_it() {
    let (mut world, partition) = with_three_replicas(4);
    world.apply_ok(report(1, partition, 1, Some(0)));
    world.apply_ok(damage(2, partition));
    world.apply_ok(place(partition, &[1, 3, 4], 0));
    world.apply_ok(damage(3, partition));
    let refused = Err(MetadataError::NotRecoverable { partition, node: id(1) });
    assert_eq!(world.apply(recover(partition, 1, &[2], 1)), refused, "nodes 3 and 4 may have a majority");
    world.apply_ok(recover(partition, 1, &[2, 3], 1));
    assert!(placement(&world, partition).recovering);
}

/// An operator selects the one with the newest records: node 3 may have replaced node 1.
#[test]
fn a_moving_replica_or_its_copy_continues_after_the_loss_of_the_only_other_replica() {
    let mut world = World::with_nodes(3);
    world.apply_ok(create("t", 1, 2, &ids(&[1, 2])));
    let partition = PartitionId::new(1);
    world.apply_ok(report(1, partition, 1, Some(0)));
    world.apply_ok(place(partition, &[3, 2], 0));
    let refused = Err(MetadataError::NotRecoverable { partition, node: id(1) });
    assert_eq!(world.apply(recover(partition, 1, &[], 1)), refused, "nodes 2 and 3 may have a majority");
    world.apply_ok(lose(id(2)));
    assert_eq!(world.plan(), []);
    for replica in [1, 3] {
        world.metadata.clone().apply(&recover(partition, replica, &[], 1)).unwrap();
    }
}

/// Nodes 1 and 2 are lost, and the replica of node 3 is damaged.
#[test]
fn a_partition_without_an_intact_replica_starts_again_in_a_later_term() {
    let (mut world, partition) = with_three_replicas(4);
    let recreate = |node, non_voters: &[u64]| {
        let replica = id(node);
        let non_voters = ids(non_voters);
        Command::RecreatePartition { partition, replica, non_voters, generation: 0 }
    };
    let refused = |node| Err(MetadataError::NotRecoverable { partition, node: id(node) });
    world.apply_ok(report(1, partition, 7, Some(0)));
    world.apply_ok(lose(id(1)));
    assert_eq!(world.apply(recreate(4, &[])), refused(4), "nodes 2 and 3 may have a majority");
    world.apply_ok(lose(id(2)));
    world.apply_ok(damage(3, partition));
    assert_eq!(world.apply(recreate(2, &[3])), refused(2), "it is lost");
    world.apply_ok(recreate(3, &[3]));
    // Node 3 has not closed its former replica yet.
    world.apply_ok(damage(3, partition));
    let recreated = placement(&world, partition);
    assert_eq!((&recreated.initial, &recreated.replicas), (&ids(&[3]), &ids(&[3])));
    assert!(recreated.damaged.is_empty() && recreated.first_term > Some(Term::new(1000)));
    world.apply_ok(report(3, partition, 8, Some(1)));
    assert!(!placement(&world, partition).is_settled(), "it is a leader of the former group");
    world.apply_ok(report(3, partition, 3000, Some(1)));
    let settled = placement(&world, partition);
    assert!(settled.is_settled() && settled.first_term.is_none() && settled.leaving.is_empty());
    world.check_replay();
}

/// Two replicas are a majority only together, so the others cannot elect a leader.
#[test]
fn one_of_two_replicas_continues_alone_during_a_change_that_keeps_it() {
    let mut world = World::with_nodes(4);
    world.apply_ok(create("t", 1, 2, &ids(&[1, 2])));
    let partition = PartitionId::new(1);
    world.apply_ok(report(1, partition, 1, Some(0)));
    world.apply_ok(place(partition, &[1, 3], 0));
    let refused = |node| Err(MetadataError::NotRecoverable { partition, node: id(node) });
    assert_eq!(world.apply(recover(partition, 2, &[], 1)), refused(2), "node 3 may have replaced it");
    let mut redirected = world.metadata.clone();
    redirected.apply(&place(partition, &[1, 4], 1)).unwrap();
    let answer = redirected.apply(&recover(partition, 1, &[], 2));
    assert_eq!(answer, refused(1), "the group may have changed its members several times");
    world.apply_ok(recover(partition, 1, &[], 1));
    assert!(placement(&world, partition).recovering);
    world.check_replay();
}

#[test]
fn repeated_reports_and_unknown_partitions_change_nothing() {
    let (mut world, partition) = with_three_replicas(3);
    world.apply_ok(report(1, partition, 1, Some(0)));
    world.apply_ok(damage(3, partition));
    let revision = world.metadata.revision();
    let unknown = PartitionId::new(77);
    for command in [
        report(1, partition, 1, Some(0)),
        report(1, unknown, 1, Some(0)),
        damage(3, partition),
        damage(3, unknown),
    ] {
        assert_eq!(world.apply(command), Ok(Response::Done));
    }
    assert_eq!(world.metadata.revision(), revision);
}

#[test]
fn invalid_changes_are_rejected() {
    let (mut world, partition) = with_three_replicas(8);
    world.drain(7);
    world.apply_ok(lose(id(8)));
    let none = PartitionId::new(9);
    let cases = [
        (place(none, &[1], 0), MetadataError::PartitionNotFound(none)),
        (place(partition, &[1], 1), MetadataError::StaleGeneration { partition, generation: 1, current: 0 }),
        (place(partition, &[], 0), MetadataError::ReplicaCount { wanted: 0 }),
        (place(partition, &[1, 2, 1], 0), MetadataError::ReplicaTwice { partition, node: id(1) }),
        (place(partition, &[1, 2, u64::MAX], 0), MetadataError::NodeNotFound(id(u64::MAX))),
        (place(partition, &[1, 2, 7], 0), MetadataError::NodeDraining(id(7))),
        (place(partition, &[1, 2, 8], 0), MetadataError::NodeLost(id(8))),
        (place(partition, &[1, 2, 3, 4, 5, 6, 7, 8], 0), MetadataError::ReplicaCount { wanted: 8 }),
    ];
    for (command, error) in cases {
        assert_eq!(world.apply(command), Err(error));
    }
    let leading = LedPartition { partition, term: Term::new(1), settled: None, stalled: None };
    let entries = REPORT_ENTRIES_MAX + 1;
    let long = Command::Report { node: id(1), leading: vec![leading; entries], damaged: Vec::new() };
    assert_eq!(world.apply(long), Err(MetadataError::ReportTooLong { entries }));
}
