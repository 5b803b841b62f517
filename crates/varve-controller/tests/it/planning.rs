//! Tests of the planner.

use crate::world::{World, create, id, ids, lose, replicate, set};
use std::collections::BTreeSet;
use varve_controller::{CHANGES_IN_FLIGHT_MAX, Command, Health, Liveness};
use varve_types::{NodeId, PartitionId};

/// A cluster with one topic, after all changes have completed.
fn settled(nodes: usize, partitions: u32, factor: u32) -> World {
    let mut world = World::with_nodes(nodes);
    world.apply_ok(create("t", partitions, factor, &[]));
    world.run();
    world.check_settled();
    world
}

fn replicas(world: &World, partition: u64) -> BTreeSet<NodeId> {
    let placement = world.metadata.placement(PartitionId::new(partition)).unwrap();
    placement.replicas.iter().copied().collect()
}

fn hosted(world: &World, node: u64) -> usize {
    world.hosted_by(id(node)).count()
}

/// Whether all partitions are available with all possible replicas, and all nodes are alive.
fn is_good(health: &Health) -> bool {
    let lists = [&health.leaderless, &health.under_replicated, &health.damaged];
    health.failed.is_empty() && health.lost.is_empty() && lists.iter().all(|list| list.count == 0)
}

#[test]
fn new_partitions_are_not_moved() {
    for (nodes, factor) in [(1, 1), (3, 3), (4, 3), (5, 2), (7, 3), (6, 5)] {
        let mut world = World::with_nodes(nodes);
        for topic in 0..20 {
            world.apply_ok(create(&format!("t{topic}"), topic % 7 + 1, factor, &[]));
        }
        assert_eq!(world.run(), 0, "{nodes} nodes, factor {factor}");
    }
}

#[test]
fn partitions_grow_from_one_to_three_replicas_in_one_change() {
    let mut world = settled(1, 4, 3);
    world.join("n2", "");
    world.run();
    assert!(
        (1..=4).all(|id| replicas(&world, id).len() == 1),
        "two replicas tolerate no more failures than one"
    );
    world.join("n3", "");
    assert_eq!(world.plan().len(), 4);
    world.run();
    world.check_settled();
    assert_eq!(replicas(&world, 1), set(&[1, 2, 3]));
    world.check_replay();
}

#[test]
fn replicas_follow_the_replication_factor_of_the_topic() {
    let mut world = settled(5, 8, 1);
    for (factor, replicas_wanted) in [(3, 3), (7, 5), (4, 4), (1, 1), (2, 2), (1, 1)] {
        world.apply_ok(replicate("t", factor));
        assert_eq!(world.round(), 8, "one change for each partition");
        world.run();
        world.check_settled();
        assert!((1..=8).all(|id| replicas(&world, id).len() == replicas_wanted), "factor {factor}");
    }
    world.check_replay();
}

#[test]
fn a_leader_keeps_its_replica() {
    let mut world = settled(3, 1, 3);
    let partition = PartitionId::new(1);
    // The preferred leader fails, and another one takes over.
    let preferred = world.metadata.placement(partition).unwrap().replicas[0];
    world.fail(preferred);
    world.settle(partition);
    world.revive(preferred);
    let leader = world.metadata.placement(partition).unwrap().leader.unwrap();
    assert_ne!(leader, preferred);
    world.apply_ok(replicate("t", 1));
    world.run();
    assert_eq!(replicas(&world, 1), [leader].into());
}

#[test]
fn failed_surplus_replicas_are_removed_first_and_not_replaced() {
    let mut world = settled(7, 1, 5);
    let members: Vec<NodeId> = replicas(&world, 1).into_iter().collect();
    let (failed, kept) = members.split_at(2);
    world.apply_ok(lose(failed[0]));
    world.fail(failed[0]);
    world.fail(failed[1]);
    world.apply_ok(replicate("t", 3));
    world.round();
    assert_eq!(replicas(&world, 1), kept.iter().copied().collect());
    world.run();
    assert_eq!(replicas(&world, 1), kept.iter().copied().collect());
}

#[test]
fn surplus_replicas_are_removed_from_racks_with_many() {
    let mut world = World::with_racks(&["a", "a", "b", "b", "c"]);
    world.apply_ok(create("t", 10, 5, &[]));
    world.run();
    world.apply_ok(replicate("t", 3));
    world.round();
    for (_, placement) in world.metadata.placements() {
        assert_eq!((placement.replicas.len(), world.rack_score(&placement.replicas)), (3, 3));
    }
    world.run();
    world.check_settled();
}

#[test]
fn a_topic_can_shrink_while_a_new_replica_waits_for_a_failed_node() {
    let mut world = settled(3, 1, 1);
    let member = *replicas(&world, 1).first().unwrap();
    world.apply_ok(replicate("t", 3));
    world.round();
    let new_node = (1..=3).map(id).find(|id| *id != member).unwrap();
    world.fail_for_long(new_node);
    world.apply_ok(replicate("t", 1));
    world.run();
    assert_eq!(replicas(&world, 1), [member].into());
    assert!(world.metadata.placement(PartitionId::new(1)).unwrap().is_settled());
}

#[test]
fn concurrent_changes_are_limited() {
    let mut world = settled(1, 500, 3);
    world.join("n2", "");
    world.join("n3", "");
    assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
    assert_eq!(world.plan(), [], "no change has completed yet");
    world.settle(PartitionId::new(1));
    assert_eq!(world.round(), 1);
    world.run();
    world.check_settled();
}

#[test]
fn a_new_node_gets_its_share_of_replicas_and_leaderships() {
    let mut world = settled(3, 40, 3);
    world.join("n4", "");
    world.run();
    world.check_settled();
    assert!(hosted(&world, 4) >= 28, "{}", hosted(&world, 4));
    let leaderships = world.leaderships_per_node();
    assert!(leaderships.values().all(|count| (9..=11).contains(count)), "{leaderships:?}");
}

/// The preferred leaders of other partitions change instead.
#[test]
fn a_preferred_leader_that_an_operator_has_chosen_remains() {
    let mut world = settled(3, 3, 3);
    let partition = PartitionId::new(1);
    let placement = world.metadata.placement(partition).unwrap();
    let mut replicas = placement.replicas.clone();
    let generation = placement.generation;
    replicas.swap(0, 1);
    let chosen = replicas[0];
    world.apply_ok(Command::PlaceReplicas { partition, replicas, generation });
    assert!(world.run() > 0);
    world.check_settled();
    assert_eq!(world.metadata.placement(partition).unwrap().preferred_leader(), Some(chosen));
}

#[test]
fn a_full_disk_gets_no_more_replicas_and_gives_some_to_others() {
    let mut world = settled(3, 40, 3);
    world.join("n4", "");
    world.liveness.full = set(&[4]);
    assert_eq!(world.run(), 0);
    world.liveness.full = set(&[1, 2, 3]);
    world.run();
    world.check_settled();
    assert!(hosted(&world, 4) >= 28, "{}", hosted(&world, 4));
}

#[test]
fn a_draining_node_loses_its_replicas_and_is_removed() {
    let mut world = settled(4, 20, 3);
    world.voters = set(&[1]);
    world.drain(1);
    world.run();
    assert_eq!(hosted(&world, 1), 0);
    assert!(world.metadata.node(id(1)).is_some(), "it still votes");
    world.voters = set(&[2]);
    world.run();
    assert!(world.metadata.was_removed(id(1)));
    world.check_settled();
}

#[test]
fn a_draining_node_is_removed_even_if_no_other_node_can_replace_it() {
    let mut world = settled(3, 5, 3);
    world.drain(3);
    world.run();
    assert!(world.metadata.was_removed(id(3)));
    // An intact replica is not removed just to make the number odd.
    assert_eq!(replicas(&world, 1), set(&[1, 2]));
    world.join("n4", "");
    world.run();
    world.check_settled();
}

#[test]
fn a_draining_node_is_removed_even_if_a_failed_node_cannot_be_replaced() {
    let mut world = settled(4, 1, 4);
    world.fail_for_long(id(1));
    world.drain(2);
    world.run();
    assert_eq!(replicas(&world, 1), set(&[1, 3, 4]));
    assert!(world.metadata.was_removed(id(2)));
}

#[test]
fn a_failed_node_is_replaced_only_after_a_long_time() {
    let mut world = settled(4, 8, 3);
    world.fail(id(1));
    assert_eq!(world.run(), 0);
    world.fail_for_long(id(1));
    world.run();
    assert_eq!(hosted(&world, 1), 0);
    assert!(world.metadata.node(id(1)).is_some(), "it may return");
    world.revive(id(1));
    world.run();
    world.check_settled();
    assert!(hosted(&world, 1) > 3);
}

#[test]
fn a_failed_node_keeps_its_replicas_if_no_other_node_can_replace_it() {
    let mut world = settled(3, 4, 3);
    world.fail_for_long(id(1));
    assert_eq!(world.run(), 0);
}

#[test]
fn a_lost_node_is_replaced_without_delay() {
    let mut world = settled(3, 6, 3);
    world.join("n2", "");
    world.run();
    assert!(world.metadata.was_removed(id(2)));
    assert_eq!(replicas(&world, 1), set(&[1, 3, 4]));
    world.check_settled();
}

#[test]
fn partitions_without_a_majority_are_not_changed() {
    let mut world = settled(6, 1, 3);
    let mut members = replicas(&world, 1).into_iter();
    world.fail_for_long(members.next().unwrap());
    world.fail_for_long(members.next().unwrap());
    assert_eq!(world.plan(), []);
    let health = world.metadata.health(&world.liveness);
    assert_eq!((health.under_replicated.count, health.failed.len()), (1, 2));
}

#[test]
fn a_damaged_replica_is_removed_and_created_again() {
    let mut world = settled(3, 1, 3);
    let partition = PartitionId::new(1);
    world.damage(partition, id(2));
    assert_eq!(world.metadata.health(&world.liveness).damaged.first, [partition]);
    world.round();
    assert_eq!(replicas(&world, 1), set(&[1, 3]));
    assert_eq!(world.plan(), [], "the old replica is still a member of the group");
    world.settle(partition);
    world.round();
    assert_eq!(replicas(&world, 1), set(&[1, 2, 3]));
    world.run();
    world.check_settled();
    assert!(is_good(&world.metadata.health(&world.liveness)));
}

#[test]
fn a_damaged_replica_without_others_is_kept() {
    let mut world = settled(3, 1, 1);
    let node = *replicas(&world, 1).first().unwrap();
    world.damage(PartitionId::new(1), node);
    assert_eq!(world.run(), 0);
}

/// Both replicas had to acknowledge each record.
#[test]
fn a_group_of_two_continues_without_a_damaged_or_lost_replica() {
    let damage = |world: &mut World, node| world.damage(PartitionId::new(1), node);
    let declare_lost = |world: &mut World, node| drop(world.apply_ok(lose(node)));
    let decommission_failed = |world: &mut World, node: NodeId| {
        world.fail_for_long(node);
        world.drain(node.get());
    };
    let faults: [fn(&mut World, NodeId); 3] = [damage, declare_lost, decommission_failed];
    for fault in faults {
        let mut world = settled(3, 1, 2);
        let members: Vec<NodeId> = replicas(&world, 1).into_iter().collect();
        fault(&mut world, members[0]);
        world.round();
        assert_eq!(replicas(&world, 1), [members[1]].into());
        world.run();
        world.check_settled();
        assert!(replicas(&world, 1).len() == 2 && replicas(&world, 1).contains(&members[1]));
    }
}

/// The other replica was needed for each record, and still is after the change.
#[test]
fn a_group_of_two_continues_after_the_loss_of_a_replica_that_is_being_moved() {
    let mut world = settled(3, 1, 2);
    let members: Vec<NodeId> = replicas(&world, 1).into_iter().collect();
    world.drain(members[0].get());
    world.round();
    assert!(!replicas(&world, 1).contains(&members[0]));
    world.fail_for_long(members[0]);
    world.round();
    assert_eq!(replicas(&world, 1), [members[1]].into());
    world.run();
    world.check_settled();
    assert!(replicas(&world, 1).len() == 2 && replicas(&world, 1).contains(&members[1]));
}

#[test]
fn an_operator_decides_whether_one_of_three_replicas_continues_alone() {
    let mut world = settled(3, 1, 3);
    let partition = PartitionId::new(1);
    world.damage(partition, id(1));
    world.damage(partition, id(2));
    assert_eq!(world.run(), 0, "the damaged replicas may have had records that the third one lacks");
    let generation = world.metadata.placement(partition).unwrap().generation;
    let replica = id(3);
    let non_voters = ids(&[1, 2]);
    world.apply_ok(Command::RecoverPartition { partition, replica, non_voters, generation });
    world.run();
    world.check_settled();
    assert_eq!(replicas(&world, 1), set(&[1, 2, 3]));
    assert!(is_good(&world.metadata.health(&world.liveness)));
}

#[test]
fn a_change_is_redirected_if_its_new_node_fails() {
    let mut world = settled(4, 1, 3);
    let partition = PartitionId::new(1);
    let member = *replicas(&world, 1).first().unwrap();
    world.drain(member.get());
    world.round();
    let new_node = (1..=4).map(id).find(|id| !world.groups[&partition].members.contains(id)).unwrap();
    assert!(replicas(&world, 1).contains(&new_node));
    world.fail(new_node);
    world.settle(partition);
    assert_eq!(world.plan(), [], "the new node may return");
    world.fail_for_long(new_node);
    let other = world.join("n5", "").id;
    world.run();
    assert!(replicas(&world, 1).contains(&other) && !replicas(&world, 1).contains(&new_node));
    assert_eq!(hosted(&world, member.get()), 0);
}

#[test]
fn a_change_is_reverted_or_redirected_if_the_disk_of_its_new_node_is_full() {
    let mut world = settled(4, 1, 3);
    let members = replicas(&world, 1);
    let member = *members.first().unwrap();
    world.drain(member.get());
    world.round();
    let new_node = *replicas(&world, 1).difference(&members).next().unwrap();
    world.liveness.full.insert(new_node);
    world.run();
    assert_eq!(replicas(&world, 1), members, "no other node has space");
    world.liveness.full.clear();
    world.round();
    assert!(replicas(&world, 1).contains(&new_node));
    world.liveness.full.insert(new_node);
    let other = world.join("n5", "").id;
    world.round();
    assert!(replicas(&world, 1).contains(&other) && !replicas(&world, 1).contains(&new_node));
    world.run();
    assert_eq!(hosted(&world, member.get()), 0);
}

/// Otherwise, two small disks would be filled again and again.
#[test]
fn a_change_is_reverted_if_the_only_other_node_had_a_full_disk() {
    let mut world = settled(4, 1, 3);
    let members = replicas(&world, 1);
    world.drain(members.first().unwrap().get());
    world.round();
    let new_node = *replicas(&world, 1).difference(&members).next().unwrap();
    world.liveness.full.insert(new_node);
    let other = world.join("n5", "").id;
    world.liveness.avoided.insert(other);
    world.round();
    assert_eq!(replicas(&world, 1), members);
}

/// The disk of its node may be too slow, or cannot be used.
#[test]
fn a_change_is_reverted_or_redirected_if_its_new_replica_has_stalled() {
    let mut world = settled(4, 1, 3);
    let partition = PartitionId::new(1);
    let members = replicas(&world, 1);
    world.drain(members.first().unwrap().get());
    world.round();
    let new_node = *replicas(&world, 1).difference(&members).next().unwrap();
    world.stall(partition, new_node);
    world.round();
    assert_eq!(replicas(&world, 1), members, "no other node can take the replica");
    world.settle(partition);
    world.round();
    assert!(replicas(&world, 1).contains(&new_node));
    world.stall(partition, new_node);
    let other = world.join("n5", "").id;
    world.round();
    assert!(replicas(&world, 1).contains(&other) && !replicas(&world, 1).contains(&new_node));
    world.run();
    world.check_replay();
}

#[test]
fn stalled_replicas_without_an_alternative_do_not_block_other_changes() {
    let mut world = settled(3, 2 * CHANGES_IN_FLIGHT_MAX as u32, 3);
    let new_node = world.join("n3", "").id;
    assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
    assert_eq!(world.plan(), []);
    let changing: Vec<PartitionId> = world.hosted_by(new_node).map(|(id, _)| id).collect();
    changing.into_iter().for_each(|partition| world.stall(partition, new_node));
    assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
}

#[test]
fn a_change_is_reverted_if_the_new_replica_is_damaged() {
    let mut world = settled(2, 1, 1);
    let partition = PartitionId::new(1);
    let member = *replicas(&world, 1).first().unwrap();
    world.drain(member.get());
    world.round();
    let new_node = *replicas(&world, 1).first().unwrap();
    world.damage(partition, new_node);
    world.round();
    assert_eq!(replicas(&world, 1), [member].into(), "the change is reverted");
    world.run();
    assert_eq!(replicas(&world, 1), [new_node].into(), "the change is tried again");
    world.check_settled();
}

#[test]
fn a_lost_new_node_is_replaced_by_the_node_with_a_damaged_replica() {
    let mut world = settled(3, 1, 3);
    let partition = PartitionId::new(1);
    world.damage(partition, id(2));
    let new_node = world.join("n4", "").id;
    world.round();
    assert_eq!(replicas(&world, 1), set(&[1, 3, 4]));
    world.apply_ok(lose(new_node));
    world.run();
    assert_eq!(replicas(&world, 1), set(&[1, 2, 3]));
    world.check_settled();
}

#[test]
fn changes_that_wait_for_a_full_disk_do_not_block_others() {
    let mut world = settled(1, 500, 1);
    let small = world.join("n2", "").id;
    assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
    world.liveness.full.insert(small);
    world.join("n3", "");
    assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
    assert_eq!(world.plan(), [], "the number of changes remains limited");
}

#[test]
fn changes_that_wait_for_a_failed_node_do_not_block_others() {
    // Node 1 has the only copies, and node 2 gets the new ones.
    for failed in [1, 2] {
        let mut world = settled(2, 4 * CHANGES_IN_FLIGHT_MAX as u32, 1);
        world.drain(1);
        assert_eq!(world.round(), CHANGES_IN_FLIGHT_MAX);
        world.fail(id(failed));
        world.join("n3", "");
        assert!(!world.plan().is_empty(), "node {failed} has failed");
    }
}

#[test]
fn a_disk_that_was_full_gets_missing_replicas_but_no_intact_ones() {
    let mut world = settled(3, 40, 3);
    world.join("n4", "");
    world.liveness.avoided = set(&[4]);
    assert_eq!(world.run(), 0);
    world.drain(1);
    assert_eq!(world.run(), 0);
    world.fail_for_long(id(1));
    world.run();
    assert_eq!(hosted(&world, 4), 40);
}

#[test]
fn replicas_are_moved_to_new_racks() {
    let mut world = World::with_racks(&["a", "a", "a"]);
    world.apply_ok(create("t", 10, 3, &[]));
    for (name, rack) in [("n4", "b"), ("n5", "b"), ("n6", "c"), ("n7", "c")] {
        world.join(name, rack);
    }
    world.run();
    world.check_settled();
    for (_, placement) in world.metadata.placements() {
        assert_eq!(world.rack_score(&placement.replicas), 3, "{placement:?}");
    }
}

#[test]
fn health_reports_partitions_with_too_few_nodes_for_their_factor() {
    let small = settled(2, 4, 3).metadata;
    let health = small.health(&Liveness { alive: [id(1), id(2)].into(), ..Liveness::default() });
    assert_eq!((health.below_replication_factor, health.under_replicated.count), (4, 0));
    assert!(is_good(&health), "no node can host more replicas");
    let large = settled(3, 4, 3);
    assert_eq!(large.metadata.health(&large.liveness).below_replication_factor, 0);
}

#[test]
fn new_replicas_count_once_they_are_copied() {
    let mut world = settled(1, 4, 3);
    world.join("n2", "");
    world.join("n3", "");
    world.round();
    let health = world.metadata.health(&world.liveness);
    assert_eq!((health.moving.count, health.under_replicated.count), (4, 4));
    world.run();
    assert!(is_good(&world.metadata.health(&world.liveness)));
}

#[test]
fn partitions_remain_healthy_while_intact_replicas_are_moved() {
    let mut world = settled(4, 1, 3);
    world.drain(replicas(&world, 1).first().unwrap().get());
    world.round();
    let health = world.metadata.health(&world.liveness);
    assert!(health.moving.count == 1 && is_good(&health), "{health:?}");
}

#[test]
fn health_reports_problems() {
    let mut world = settled(4, 10, 3);
    assert!(is_good(&world.metadata.health(&world.liveness)));
    world.fail(id(1));
    world.drain(2);
    let health = world.metadata.health(&world.liveness);
    assert_eq!((health.nodes, health.partitions), (4, 10));
    assert_eq!((health.failed, health.draining), (ids(&[1]), ids(&[2])));
    assert!(health.leaderless.count > 0 && health.under_replicated.count > 0 && health.moving.count == 0);
    world.round();
    assert!(world.metadata.health(&world.liveness).moving.count > 0);
    world.apply_ok(lose(id(2)));
    let health = world.metadata.health(&world.liveness);
    assert_eq!((health.nodes, health.lost), (3, ids(&[2])));
    assert!(!is_good(&world.metadata.health(&world.liveness)));
}
