//! Random events in a cluster.

use crate::world::{World, alter, create, lose, replicate};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeSet;
use varve_controller::{Command, controller_voters};
use varve_types::{NodeId, PartitionId};

/// An event. Nodes, topics and partitions are selected by number.
#[derive(Clone, Debug)]
enum Event {
    Join {
        name: u8,
        rack: u8,
    },
    Drain {
        node: usize,
        drain: bool,
    },
    Lose {
        node: usize,
    },
    Remove {
        node: usize,
    },
    Fail {
        node: usize,
    },
    FailForLong {
        node: usize,
    },
    Revive {
        node: usize,
    },
    /// The disk of a node becomes full, or has space again.
    Fill {
        node: usize,
        is_full: bool,
    },
    Create {
        topic: u8,
        partitions: u32,
        factor: u32,
    },
    Alter {
        topic: u8,
        partitions: u32,
    },
    Replicate {
        topic: u8,
        factor: u32,
    },
    Delete {
        topic: u8,
    },
    Damage {
        partition: usize,
        replica: usize,
    },
    /// The planner runs once.
    Plan,
    /// Some groups change their members as planned: those of partition n if bit n modulo 64 of the mask is set.
    Settle {
        mask: u64,
    },
    /// The controller's voters change.
    SelectVoters,
    /// The planner and the groups run to the end.
    Run,
}

fn event() -> impl Strategy<Value = Event> {
    let node = 0..16usize;
    prop_oneof![
        3 => (0..12u8, 0..3u8).prop_map(|(name, rack)| Event::Join { name, rack }),
        2 => (node.clone(), any::<bool>()).prop_map(|(node, drain)| Event::Drain { node, drain }),
        1 => node.clone().prop_map(|node| Event::Lose { node }),
        1 => node.clone().prop_map(|node| Event::Remove { node }),
        2 => node.clone().prop_map(|node| Event::Fail { node }),
        2 => node.clone().prop_map(|node| Event::FailForLong { node }),
        4 => node.clone().prop_map(|node| Event::Revive { node }),
        2 => (node, any::<bool>()).prop_map(|(node, is_full)| Event::Fill { node, is_full }),
        3 => (0..6u8, 0..12u32, 0..9u32)
            .prop_map(|(topic, partitions, factor)| Event::Create { topic, partitions, factor }),
        1 => (0..6u8, 0..20u32).prop_map(|(topic, partitions)| Event::Alter { topic, partitions }),
        2 => (0..6u8, 0..9u32).prop_map(|(topic, factor)| Event::Replicate { topic, factor }),
        1 => (0..6u8).prop_map(|topic| Event::Delete { topic }),
        1 => (0..64usize, 0..7usize).prop_map(|(partition, replica)| Event::Damage { partition, replica }),
        4 => Just(Event::Plan),
        4 => any::<u64>().prop_map(|mask| Event::Settle { mask }),
        2 => Just(Event::SelectVoters),
        1 => Just(Event::Run),
    ]
}

fn nth_node(world: &World, node: usize) -> Option<NodeId> {
    let nodes: Vec<_> = world.metadata.nodes().map(|node| node.id).collect();
    nodes.get(node % nodes.len().max(1)).copied()
}

fn run_event(world: &mut World, event: &Event, racks: bool) {
    let topic_name = |topic: u8| format!("t{topic}");
    // Commands may be rejected. `World::apply` checks that they then change nothing.
    match *event {
        Event::Join { name, rack } => {
            let rack = if racks { format!("r{rack}") } else { String::new() };
            world.join(&format!("n{name}"), &rack);
        }
        Event::Drain { node, drain } => {
            if let Some(node) = nth_node(world, node) {
                let _ = world.apply(Command::DrainNode { node, drain });
            }
        }
        Event::Lose { node } => {
            if let Some(node) = nth_node(world, node)
                && world.apply(lose(node)).is_ok()
            {
                world.fail(node);
            }
        }
        Event::Remove { node } => {
            if let Some(node) = nth_node(world, node) {
                let _ = world.apply(Command::RemoveNode { node });
            }
        }
        Event::Fail { node } => nth_node(world, node).into_iter().for_each(|node| world.fail(node)),
        Event::FailForLong { node } => {
            nth_node(world, node).into_iter().for_each(|node| world.fail_for_long(node))
        }
        Event::Revive { node } => nth_node(world, node).into_iter().for_each(|node| world.revive(node)),
        Event::Fill { node, is_full } => {
            if let Some(node) = nth_node(world, node) {
                if is_full {
                    world.liveness.full.insert(node)
                } else {
                    world.liveness.full.remove(&node)
                };
            }
        }
        Event::Create { topic, partitions, factor } => {
            let alive: Vec<_> = world.liveness.alive.iter().copied().collect();
            let _ = world.apply(create(&topic_name(topic), partitions, factor, &alive));
        }
        Event::Alter { topic, partitions } => {
            let _ = world.apply(alter(&topic_name(topic), partitions));
        }
        Event::Replicate { topic, factor } => {
            let _ = world.apply(replicate(&topic_name(topic), factor));
        }
        Event::Delete { topic } => {
            let _ = world.apply(Command::DeleteTopic { topic: topic_name(topic) });
        }
        Event::Damage { partition, replica } => {
            let partitions: Vec<PartitionId> = world.groups.keys().copied().collect();
            if let Some(partition) = partitions.get(partition % partitions.len().max(1)) {
                let replicas = &world.metadata.placement(*partition).unwrap().replicas;
                if let Some(node) = replicas.get(replica % replicas.len().max(1)).copied() {
                    world.damage(*partition, node);
                }
            }
        }
        Event::Plan => drop(world.round()),
        Event::Settle { mask } => {
            let moves = |partition: &PartitionId| mask >> (partition.get() % 64) & 1 == 1;
            for partition in world.groups.keys().copied().filter(moves).collect::<Vec<_>>() {
                world.settle(partition);
            }
        }
        Event::SelectVoters => select_voters(world),
        Event::Run => drop(world.run()),
    }
}

/// Changes the controller's voters until no more changes are due.
fn select_voters(world: &mut World) {
    if world.voters.is_empty() {
        world.voters.extend(world.metadata.nodes().find(|node| node.is_active()).map(|node| node.id));
    }
    // The first change corrects their number. Then up to four of five voters move to other racks, one after another.
    for _ in 0..6 {
        let before = world.voters.clone();
        let leader = before.first().copied().unwrap_or_default();
        let selected = controller_voters(&world.metadata, &world.liveness, &before, leader);
        let Some(voters) = selected else { return };
        assert!(voters.len() % 2 == 1 && voters.len() <= 5, "{voters:?}");
        for voter in &voters {
            assert!(world.metadata.node(*voter).unwrap().is_active(), "{voter} is not active");
            assert!(before.contains(voter) || world.liveness.is_alive(*voter), "{voter} is not alive");
        }
        let has_quorum = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|id| world.liveness.is_alive(**id)).count() * 2 > voters.len()
        };
        assert!(has_quorum(&before) && has_quorum(&voters), "{before:?} to {voters:?}");
        world.voters = voters;
    }
    panic!("the selection is not stable: {:?}", world.voters);
}

/// Starts all nodes with space on their disks, and checks the cluster after all changes have completed.
fn recover(world: &mut World) {
    for node in world.metadata.nodes().map(|node| node.id).collect::<Vec<_>>() {
        world.revive(node);
    }
    world.liveness.full.clear();
    select_voters(world);
    world.run();
    world.check_settled();
    world.check_replay();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn planning_terminates_after_any_events(racks: bool, events in vec(event(), 1..80)) {
        let mut world = World::default();
        for event in &events {
            run_event(&mut world, event, racks);
        }
        recover(&mut world);
    }

    #[test]
    fn planning_terminates_again_after_more_events(
        racks: bool,
        nodes in 1..8u8,
        events in vec(event(), 1..30),
    ) {
        let mut world = World::default();
        for name in 0..nodes {
            run_event(&mut world, &Event::Join { name, rack: name % 3 }, racks);
        }
        run_event(&mut world, &Event::Create { topic: 0, partitions: 30, factor: 3 }, racks);
        recover(&mut world);
        for event in &events {
            run_event(&mut world, event, racks);
        }
        recover(&mut world);
    }
}
