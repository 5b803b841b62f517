//! Tests of commands for nodes.

use crate::world::{World, create, id, ids, lose, register, replace};
use varve_controller::{
    ADDRESS_BYTES_MAX, Command, DecodeError, FeatureLevel, Metadata, MetadataError, NODE_NAME_BYTES_MAX,
    NODES_MAX, Node, NodeState, RACK_BYTES_MAX, REMOVED_NAMES_MAX, Response,
};
use varve_types::{PartitionId, Timestamp};

fn update(node: u64, addr: &str, rack: &str) -> Command {
    let rpc_addr = addr.to_owned();
    let gossip_addr = addr.to_owned();
    let rack = rack.to_owned();
    let feature_level = FeatureLevel::FIRST;
    Command::UpdateNode { node: id(node), rpc_addr, gossip_addr, rack, feature_level }
}

/// A start of the node with a version that supports this feature level.
fn upgrade(world: &World, node: u64, level: u32) -> Command {
    let Node { id, rpc_addr, gossip_addr, rack, .. } = world.metadata.node(id(node)).unwrap().clone();
    Command::UpdateNode { node: id, rpc_addr, gossip_addr, rack, feature_level: FeatureLevel::new(level) }
}

fn drain(node: u64, drain: bool) -> Command {
    Command::DrainNode { node: id(node), drain }
}

fn remove(node: u64) -> Command {
    Command::RemoveNode { node: id(node) }
}

#[test]
fn a_node_that_registers_an_existing_name_gets_a_new_id() {
    let mut world = World::default();
    let first = world.join("a", "r1");
    let second = world.join("b", "r2");
    assert_eq!([first.id, second.id], [id(1), id(2)]);
    assert_eq!((first.rpc_addr.as_str(), first.gossip_addr.as_str()), ("a:7171", "a:7172"));
    let again = world.join("a", "r3");
    assert_eq!((again.id, again.state), (id(3), NodeState::Active));
    assert_eq!(world.metadata.node(id(1)).unwrap().state, NodeState::Lost);
    assert_eq!(world.metadata.node_by_name("a").unwrap().id, id(3));
    assert_eq!(world.metadata.nodes().count(), 3);
    world.drain(2);
    world.join("b", "r2");
    assert_eq!(world.metadata.node(id(2)).unwrap().state, NodeState::Lost, "also while it is draining");
}

#[test]
fn a_concurrent_registration_does_not_replace_the_first() {
    let mut world = World::with_nodes(1);
    let first = world.join("same", "");
    let taken = |node| MetadataError::NodeNameTaken { name: "same".to_owned(), node };
    assert_eq!(world.apply(register("same", "")), Err(taken(first.id)));
    // Both replace the same node.
    let second = world.join("same", "");
    assert_eq!(world.apply(replace("same", "", Some(first.id))), Err(taken(second.id)));
    assert_eq!(world.metadata.node_by_name("same").unwrap().id, second.id);
}

#[test]
fn the_feature_level_rises_when_all_nodes_support_it_and_never_decreases() {
    let mut world = World::with_nodes(3);
    let level = |world: &World| world.metadata.feature_level().get();
    world.apply_ok(upgrade(&world, 1, 3));
    world.apply_ok(upgrade(&world, 2, 2));
    world.run();
    assert_eq!(level(&world), 1, "node 3 supports only the first level");
    let raise = Command::RaiseFeatureLevel { level: FeatureLevel::new(2) };
    let refused = MetadataError::LevelNotSupported { level: FeatureLevel::new(2), node: id(3) };
    assert_eq!(world.apply(raise), Err(refused));
    // Lost nodes are ignored.
    world.apply_ok(lose(id(3)));
    world.run();
    assert_eq!(level(&world), 2);

    let too_old = MetadataError::NodeTooOld { cluster: FeatureLevel::new(2), node: FeatureLevel::FIRST };
    assert_eq!(world.apply(register("old", "")), Err(too_old.clone()));
    assert_eq!(world.apply(upgrade(&world, 2, 1)), Err(too_old));
    // An older version may start if it supports the cluster's level.
    world.apply_ok(upgrade(&world, 1, 2));
    world.run();
    assert_eq!(level(&world), 2);
}

#[test]
fn metadata_with_an_unsupported_feature_level_are_rejected() {
    let mut world = World::with_nodes(1);
    world.apply_ok(upgrade(&world, 1, FeatureLevel::SUPPORTED.get() + 1));
    assert_eq!(Metadata::decode(&world.metadata.encode()).unwrap(), world.metadata);
    world.run();
    let refused = Metadata::decode(&world.metadata.encode()).unwrap_err();
    assert!(matches!(refused, DecodeError::FeatureLevel { .. }), "{refused}");
}

#[test]
fn removed_and_unknown_nodes_are_distinguished() {
    let mut world = World::with_nodes(2);
    world.drain(2);
    world.apply_ok(remove(2));
    let removed = |node| world.metadata.was_removed(id(node));
    assert_eq!([removed(0), removed(1), removed(2), removed(3)], [false, false, true, false]);
    assert_eq!(world.apply(update(2, "h:1", "")), Err(MetadataError::NodeRemoved(id(2))));
    assert_eq!(world.apply(update(3, "h:1", "")), Err(MetadataError::NodeNotFound(id(3))));
    assert_eq!(world.join("n2", "").id, id(3));
}

#[test]
fn a_name_that_an_operator_has_removed_registers_only_after_it_is_readmitted() {
    for removal in [vec![drain(2, true), remove(2)], vec![lose(id(2))]] {
        let mut world = World::with_nodes(2);
        let readmit = || Command::ReadmitNode { name: "n2".to_owned() };
        assert_eq!(world.apply(readmit()), Err(MetadataError::NodeNameNotRemoved("n2".to_owned())));
        for command in removal {
            world.apply_ok(command);
        }
        // The second one has begun to join before the removal.
        for replaces in [None, Some(id(2))] {
            let refused = world.apply(replace("n2", "", replaces));
            assert_eq!(refused, Err(MetadataError::NodeNameRemoved("n2".to_owned())));
        }
        world.apply_ok(readmit());
        // This removes the lost node, which must not undo the readmission.
        world.run();
        assert!(world.metadata.was_removed(id(2)));
        world.apply_ok(register("n2", ""));
        world.check_replay();
    }
}

#[test]
fn a_node_can_lose_its_disk_again_and_again() {
    let mut world = World::with_nodes(2);
    world.apply_ok(replace("n2", "", Some(id(2))));
    world.apply_ok(remove(2));
    world.apply_ok(replace("n2", "", Some(id(3))));
}

#[test]
fn only_the_newest_removed_names_are_kept() {
    let mut metadata = World::with_nodes(1).metadata;
    for node in (2..).take(REMOVED_NAMES_MAX + 1) {
        for command in [register(&format!("n{node}"), ""), drain(node, true), remove(node)] {
            metadata.apply(&command).unwrap();
        }
    }
    assert_eq!(["n2", "n3"].map(|name| metadata.is_node_name_removed(name)), [false, true]);
}

#[test]
fn the_address_and_rack_of_a_node_can_change() {
    let mut world = World::with_nodes(1);
    world.apply_ok(update(1, "other:1", "r"));
    let node = world.metadata.node(id(1)).unwrap();
    assert_eq!((node.rpc_addr.as_str(), node.rack.as_str()), ("other:1", "r"));
    let revision = world.metadata.revision();
    world.apply_ok(update(1, "other:1", "r"));
    assert_eq!(world.metadata.revision(), revision, "an equal update changes nothing");
}

#[test]
fn a_lost_node_cannot_return() {
    let mut world = World::with_nodes(2);
    world.apply_ok(lose(id(1)));
    for command in [update(1, "h:1", ""), drain(1, false), drain(1, true)] {
        assert_eq!(world.apply(command), Err(MetadataError::NodeLost(id(1))));
    }
    let report = Command::Report { node: id(1), leading: Vec::new(), damaged: Vec::new() };
    assert_eq!(world.apply(report), Err(MetadataError::NodeLost(id(1))));
}

#[test]
fn the_last_active_node_cannot_be_drained() {
    let mut world = World::with_nodes(2);
    world.drain(1);
    assert_eq!(world.apply(drain(2, true)), Err(MetadataError::LastActiveNode(id(2))));
    assert_eq!(world.apply(remove(2)), Err(MetadataError::NodeActive(id(2))));
    world.apply_ok(drain(1, false));
    world.apply_ok(drain(2, true));
}

/// Nodes 1 and 3 are lost, and have committed commands that node 2 lacks.
#[test]
fn ids_that_lost_commands_may_have_assigned_are_not_used_again() {
    let mut world = World::with_nodes(3);
    world.drain(2);
    let recover = |lost: &[u64]| Command::RecoverController { lost: ids(lost) };
    assert_eq!(world.apply(recover(&[1, 2, 3])), Err(MetadataError::NoNodes));
    world.apply_ok(create("old", 1, 1, &ids(&[2])));
    world.apply_ok(recover(&[1, 3, 9]));
    let states: Vec<NodeState> = world.metadata.nodes().map(|node| node.state).collect();
    assert_eq!(states, [NodeState::Lost, NodeState::Active, NodeState::Lost]);
    assert!(world.metadata.was_removed(id(4)), "it has joined without the knowledge of node 2");
    assert!(world.join("n4", "").id > id(NODES_MAX as u64));
    let allocate = Command::AllocateProducerIds { count: 1, secret: varve_controller::Secret::new("s") };
    let Ok(Response::ProducerIds(first)) = world.apply(allocate) else { panic!("there are free ids") };
    assert!(first.get() >= 1_000_000);
    world.apply_ok(create("new", 1, 1, &[]));
    assert!(world.metadata.topic("new").unwrap().partitions[0].get() > 1_000_000);
    world.check_replay();
}

/// A node may have their only records.
#[test]
fn partitions_that_lost_commands_may_have_created_do_not_count_as_deleted() {
    let mut world = World::with_nodes(1);
    for topic in ["a", "b"] {
        world.apply_ok(create(topic, 1, 1, &[]));
        world.apply_ok(Command::RecoverController { lost: Vec::new() });
    }
    for topic in ["a", "b"] {
        world.apply_ok(Command::DeleteTopic { topic: topic.to_owned() });
    }
    let deleted = |id| world.metadata.was_deleted(PartitionId::new(id));
    let ids = [1, 2, 1_000_001, 1_000_002, 1_000_003];
    assert_eq!(ids.map(deleted), [true, false, false, true, false]);
    world.check_replay();
}

#[test]
fn maintenance_ends_after_its_time_or_when_the_node_is_drained() {
    let mut world = World::with_nodes(2);
    let maintain =
        |duration_ms| Command::MaintainNode { node: id(1), started_ms: Timestamp::new(5), duration_ms };
    let end_at = |world: &World, now| {
        let end = world.metadata.node(id(1)).unwrap().maintenance_end(Timestamp::new(now));
        end.map(Timestamp::get)
    };
    world.apply_ok(maintain(u64::MAX));
    assert_eq!(end_at(&world, 5), Some(i64::MAX));
    world.apply_ok(maintain(10));
    assert_eq!((end_at(&world, 14), end_at(&world, 15)), (Some(15), None));
    world.drain(1);
    assert_eq!(end_at(&world, 14), None);
    world.apply_ok(drain(1, false));
    world.apply_ok(maintain(0));
    assert_eq!(end_at(&world, 14), None);
    world.check_replay();
}

#[test]
fn a_node_with_replicas_cannot_be_removed() {
    let mut world = World::with_nodes(3);
    world.apply_ok(create("t", 2, 3, &[]));
    world.drain(1);
    assert_eq!(world.apply(remove(1)), Err(MetadataError::NodeInUse { node: id(1), replicas: 2 }));
    // The same holds for a former replica that may still be a member of its group.
    let partition = world.metadata.topic("t").unwrap().partitions[0];
    let replicas = vec![id(2), id(3)];
    world.apply_ok(Command::PlaceReplicas { partition, replicas, generation: 0 });
    assert_eq!(world.apply(remove(1)), Err(MetadataError::NodeInUse { node: id(1), replicas: 2 }));
    world.run();
    assert!(world.metadata.was_removed(id(1)), "the planner removes it");
}

#[test]
fn names_addresses_and_the_number_of_nodes_are_limited() {
    let mut world = World::with_nodes(1);
    let long = |max: usize| "x".repeat(max + 1);
    let named = |name: &str| register(name, "");
    let refused = [
        named(""),
        named("a b"),
        named("n\u{e4}me"),
        named("a\nb"),
        named(&long(NODE_NAME_BYTES_MAX)),
        register("a", &long(RACK_BYTES_MAX)),
        register("a", "r 1"),
        update(1, "", ""),
        update(1, &long(ADDRESS_BYTES_MAX), ""),
    ];
    for command in refused {
        assert!(matches!(world.apply(command.clone()), Err(MetadataError::NodeText { .. })), "{command:?}");
    }
    let mut metadata = Metadata::default();
    for node in 0..NODES_MAX {
        metadata.apply(&named(&format!("n{node}"))).unwrap();
    }
    assert_eq!(metadata.apply(&named("more")), Err(MetadataError::TooManyNodes));
    metadata.apply(&lose(id(5))).unwrap();
    assert_eq!(metadata.apply(&remove(5)), Ok(Response::Done));
    metadata.apply(&named("more")).unwrap();
}
