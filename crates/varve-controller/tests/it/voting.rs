//! Tests of the selection of the controller's voters.

use crate::world::{World, id, lose, set};
use std::collections::BTreeSet;
use varve_controller::controller_voters;
use varve_types::NodeId;

/// Selects new voters. The last one in `current` leads.
fn voters(world: &World, current: &[u64]) -> Option<BTreeSet<NodeId>> {
    let leader = id(current.last().copied().unwrap_or_default());
    controller_voters(&world.metadata, &world.liveness, &set(current), leader)
}

#[test]
fn voters_are_added_in_pairs() {
    let selected = |nodes, current: &[u64]| voters(&World::with_nodes(nodes), current);
    assert_eq!(selected(1, &[1]), None);
    assert_eq!(selected(2, &[1]), None);
    assert_eq!(selected(3, &[1]), Some(set(&[1, 2, 3])));
    assert_eq!(selected(4, &[2, 3, 4]), None);
    assert_eq!(selected(5, &[2, 3, 4]), Some(set(&[1, 2, 3, 4, 5])));
    assert_eq!(selected(7, &[2, 3, 4, 5, 6]), None);
    assert_eq!(selected(7, &[7]), Some(set(&[1, 2, 3, 4, 7])), "several pairs are added at once");
    assert_eq!(selected(4, &[1, 2]), Some(set(&[1, 2, 3])), "an even number is corrected");
}

#[test]
fn a_failed_node_does_not_become_a_voter() {
    let mut world = World::with_nodes(3);
    world.fail(id(3));
    assert_eq!(voters(&world, &[1]), None);
}

#[test]
fn voters_are_distributed_over_racks() {
    let world = World::with_racks(&["a", "a", "b", "a", "c"]);
    let all = voters(&world, &[1]).unwrap();
    assert_eq!(all.len(), 5);
    let world = World::with_racks(&["a", "a", "b", "c"]);
    assert_eq!(voters(&world, &[1]), Some(set(&[1, 3, 4])));
}

#[test]
fn voters_move_to_racks_with_fewer_of_them() {
    let mut world = World::with_racks(&["a", "b", "c", "a"]);
    assert_eq!(voters(&world, &[2, 4, 1]), Some(set(&[1, 2, 3])));
    assert_eq!(voters(&world, &[1, 2, 4]), Some(set(&[2, 3, 4])), "the leader remains a voter");
    world.liveness.full.insert(id(3));
    assert_eq!(voters(&world, &[1, 2, 4]), None, "the new voter has a full disk or is in maintenance");
    world.liveness.full.clear();
    world.fail(id(2));
    assert_eq!(voters(&world, &[1, 2, 4]), None, "a voter is down");

    let world = World::with_racks(&["a", "a", "a", "b", "b", "b", "c", "c", "c"]);
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[1, 2, 3, 4, 7])));
    assert_eq!(voters(&world, &[1, 2, 4, 7, 3]), Some(set(&[1, 3, 4, 5, 7])), "then one voter moves");
    assert_eq!(voters(&world, &[1, 4, 5, 7, 3]), None);
}

#[test]
fn a_voter_is_replaced_only_after_a_long_failure() {
    let mut world = World::with_nodes(4);
    world.fail(id(2));
    assert_eq!(voters(&world, &[1, 2, 3]), None, "it may return");
    world.fail_for_long(id(2));
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[1, 3, 4])));
    world.fail(id(4));
    assert_eq!(voters(&world, &[1, 2, 3]), None, "no other node is alive");
}

#[test]
fn draining_and_lost_nodes_are_replaced() {
    let mut world = World::with_nodes(4);
    world.drain(1);
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[2, 3, 4])));
    world.apply_ok(lose(id(3)));
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[2])), "two voters tolerate no more failures than one");
    let new_node = world.join("n5", "").id;
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[2, 4, new_node.get()])));
}

#[test]
fn the_selection_waits_for_a_node_that_may_return_soon() {
    let mut world = World::with_nodes(3);
    let new = world.join("n3", "").id;
    world.fail(new);
    assert_eq!(voters(&world, &[1, 2, 3]), None);
    world.revive(new);
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[1, 2, 4])));
    world.fail_for_long(new);
    assert_eq!(voters(&world, &[1, 2, 3]), Some(set(&[1])));
}

#[test]
fn without_a_majority_the_voters_do_not_change() {
    let mut world = World::with_nodes(6);
    world.fail_for_long(id(1));
    world.fail_for_long(id(2));
    assert_eq!(voters(&world, &[1, 2, 3]), None);
    assert_eq!(voters(&world, &[]), None);
}
