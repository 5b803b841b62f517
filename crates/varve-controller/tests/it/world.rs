//! A cluster with real metadata and simulated Raft groups, which change their members like real ones.

use std::collections::{BTreeMap, BTreeSet};
use varve_controller::{
    Command, FeatureLevel, LedPartition, Liveness, Metadata, MetadataError, Node, Placement, Response,
    SettingsChange, TopicSettings, plan,
};
use varve_types::{NodeId, PartitionId, Term, Timestamp};

/// More rounds than any plan needs in these tests.
const ROUNDS_MAX: usize = 400;

/// A partition's group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The members of its committed configuration.
    pub(crate) members: BTreeSet<NodeId>,
    leader: Option<NodeId>,
    term: u64,
}

#[derive(Debug, Default)]
pub(crate) struct World {
    pub(crate) metadata: Metadata,
    /// All commands, including rejected ones.
    log: Vec<Command>,
    pub(crate) liveness: Liveness,
    pub(crate) groups: BTreeMap<PartitionId, Group>,
    damaged: BTreeSet<(PartitionId, NodeId)>,
    pub(crate) voters: BTreeSet<NodeId>,
    ids: BTreeSet<NodeId>,
}

pub(crate) fn id(node: u64) -> NodeId {
    NodeId::new(node)
}

pub(crate) fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

pub(crate) fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

pub(crate) fn register(name: &str, rack: &str) -> Command {
    replace(name, rack, None)
}

/// Registers a node that replaces another one with the same name.
pub(crate) fn replace(name: &str, rack: &str, replaces: Option<NodeId>) -> Command {
    Command::RegisterNode {
        name: name.to_owned(),
        rpc_addr: format!("{name}:7171"),
        gossip_addr: format!("{name}:7172"),
        rack: rack.to_owned(),
        feature_level: FeatureLevel::FIRST,
        replaces,
    }
}

/// Declares a node lost, without a node that replaces it. Later nodes and partitions get much higher ids.
pub(crate) fn lose(node: NodeId) -> Command {
    Command::RecoverController { lost: vec![node] }
}

pub(crate) fn create(topic: &str, partitions: u32, replication_factor: u32, alive: &[NodeId]) -> Command {
    Command::CreateTopic {
        topic: topic.to_owned(),
        partitions,
        replication_factor,
        created_ms: Timestamp::new(0),
        settings: TopicSettings::default(),
        alive: alive.to_vec(),
    }
}

pub(crate) fn alter(topic: &str, partitions: u32) -> Command {
    let topic = topic.to_owned();
    let partitions = Some(partitions);
    let settings = SettingsChange::default();
    Command::AlterTopic { topic, partitions, replication_factor: None, settings, alive: Vec::new() }
}

/// Changes the number of replicas of a topic.
pub(crate) fn replicate(topic: &str, factor: u32) -> Command {
    let topic = topic.to_owned();
    let replication_factor = Some(factor);
    let settings = SettingsChange::default();
    Command::AlterTopic { topic, partitions: None, replication_factor, settings, alive: Vec::new() }
}

impl World {
    /// Creates a cluster with a live node in each of these racks. Ids start at 1.
    pub(crate) fn with_racks(racks: &[&str]) -> Self {
        let mut world = Self::default();
        for (index, rack) in racks.iter().enumerate() {
            world.join(&format!("n{}", index + 1), rack);
        }
        world
    }

    /// Creates a cluster with this number of live nodes without racks.
    pub(crate) fn with_nodes(nodes: usize) -> Self {
        Self::with_racks(&vec![""; nodes])
    }

    /// Applies a command, and checks that a rejected one changes nothing.
    pub(crate) fn apply(&mut self, command: Command) -> Result<Response, MetadataError> {
        let before = self.metadata.clone();
        let answer = self.metadata.apply(&command);
        if answer.is_err() {
            assert_eq!(self.metadata, before, "a rejected command has changed something: {command:?}");
        }
        let changed = self.metadata != before;
        assert_eq!(self.metadata.revision() - before.revision(), u64::from(changed), "{command:?}");
        if changed
            && let Command::RecoverPartition { partition, replica, .. }
            | Command::RecreatePartition { partition, replica, .. } = &command
        {
            let group = self.groups.get_mut(partition).unwrap();
            *group = Group { members: [*replica].into(), leader: None, term: group.term };
        }
        self.log.push(command);
        self.update_groups();
        answer
    }

    pub(crate) fn apply_ok(&mut self, command: Command) -> Response {
        self.apply(command).unwrap()
    }

    pub(crate) fn join(&mut self, name: &str, rack: &str) -> Node {
        if self.metadata.is_node_name_removed(name) {
            self.apply_ok(Command::ReadmitNode { name: name.to_owned() });
        }
        let before = self.metadata.node_by_name(name).map(|node| node.id);
        match self.apply_ok(replace(name, rack, before)) {
            Response::Node(node) => {
                assert!(self.ids.insert(node.id), "id {} was used before", node.id);
                self.liveness.alive.insert(node.id);
                if let Some(before) = before {
                    self.fail(before);
                }
                node
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn drain(&mut self, node: u64) {
        self.apply_ok(Command::DrainNode { node: id(node), drain: true });
    }

    /// Stops a node.
    pub(crate) fn fail(&mut self, node: NodeId) {
        self.liveness.alive.remove(&node);
    }

    /// Stops a node for so long that its replicas are replaced.
    pub(crate) fn fail_for_long(&mut self, node: NodeId) {
        self.fail(node);
        self.liveness.absent.insert(node);
    }

    pub(crate) fn revive(&mut self, node: NodeId) {
        if self.metadata.node(node).is_some_and(|node| !node.is_lost()) {
            self.liveness.absent.remove(&node);
            self.liveness.alive.insert(node);
        }
    }

    /// Damages the replica of a node, which reports it.
    pub(crate) fn damage(&mut self, partition: PartitionId, node: NodeId) {
        let hosts = self.metadata.placement(partition).is_some_and(|placement| placement.hosts(node));
        if hosts && self.liveness.is_alive(node) {
            self.damaged.insert((partition, node));
            self.apply_ok(Command::Report { node, leading: Vec::new(), damaged: vec![partition] });
        }
    }

    /// Lets a group report that its new replica on a node does not catch up.
    pub(crate) fn stall(&mut self, partition: PartitionId, new_node: NodeId) {
        let group = &self.groups[&partition];
        let term = Term::new(group.term);
        let stalled = Some(new_node);
        let node = group.members.iter().copied().find(|node| self.is_intact(partition, *node)).unwrap();
        let leading = LedPartition { partition, term, settled: None, stalled };
        self.apply_ok(Command::Report { node, leading: vec![leading], damaged: Vec::new() });
        assert_eq!(self.metadata.placement(partition).unwrap().stalled, stalled);
    }

    /// Creates the groups of new partitions, and removes those of deleted ones.
    fn update_groups(&mut self) {
        self.groups.retain(|id, _| self.metadata.placement(*id).is_some());
        for (id, placement) in self.metadata.placements() {
            let members = placement.initial.iter().copied().collect();
            self.groups.entry(id).or_insert(Group { members, leader: None, term: 0 });
        }
        self.liveness.alive.retain(|id| self.metadata.node(*id).is_some_and(|node| !node.is_lost()));
    }

    /// The partitions whose files a node keeps.
    pub(crate) fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = (PartitionId, &Placement)> {
        self.metadata.placements().filter(move |(_, placement)| placement.hosts(node))
    }

    pub(crate) fn is_intact(&self, partition: PartitionId, node: NodeId) -> bool {
        self.liveness.is_alive(node) && !self.damaged.contains(&(partition, node))
    }

    /// Whether a group with these members can elect a leader and commit.
    pub(crate) fn has_quorum(&self, partition: PartitionId, members: &BTreeSet<NodeId>) -> bool {
        members.iter().filter(|node| self.is_intact(partition, **node)).count() * 2 > members.len()
    }

    /// Simulates a group: it elects a leader, changes its members to match the metadata, and reports the result.
    pub(crate) fn settle(&mut self, partition: PartitionId) {
        let Some(placement) = self.metadata.placement(partition).cloned() else { return };
        let mut group = self.groups[&partition].clone();
        if !self.has_quorum(partition, &group.members) {
            return;
        }
        let leads = |node: &NodeId| group.members.contains(node) && self.is_intact(partition, *node);
        if !group.leader.as_ref().is_some_and(leads) {
            group.leader = group.members.iter().copied().find(leads);
            group.term += 1;
        }
        self.change_members(partition, &placement, &mut group);
        let wanted: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
        let settled = (group.members == wanted).then_some(placement.generation);
        let leading = LedPartition { partition, term: Term::new(group.term), settled, stalled: None };
        let node = group.leader.unwrap();
        self.groups.insert(partition, group);
        self.apply_ok(Command::Report { node, leading: vec![leading], damaged: Vec::new() });
        self.damaged.retain(|(id, node)| {
            *id != partition || self.metadata.placement(partition).is_some_and(|p| p.hosts(*node))
        });
    }

    /// Changes the members if all new ones are intact and have space, and both the old and the new configuration have a
    /// quorum.
    fn change_members(&self, partition: PartitionId, placement: &Placement, group: &mut Group) {
        let wanted: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
        let can_copy_to =
            |node: &NodeId| self.is_intact(partition, *node) && !self.liveness.full.contains(node);
        let caught_up = wanted.difference(&group.members).all(can_copy_to);
        if caught_up && self.has_quorum(partition, &wanted) {
            group.members = wanted;
        }
    }

    pub(crate) fn plan(&self) -> Vec<Command> {
        plan(&self.metadata, &self.liveness, &self.voters)
    }

    /// Runs one planning round, and applies its commands. All of them must succeed. Returns their number.
    pub(crate) fn round(&mut self) -> usize {
        let commands = self.plan();
        for command in &commands {
            self.check_change(command);
            self.apply_ok(command.clone());
        }
        commands.len()
    }

    /// Runs the planner and the groups until there are no more changes. Returns the number of commands.
    pub(crate) fn run(&mut self) -> usize {
        let mut commands = 0;
        for _ in 0..ROUNDS_MAX {
            for partition in self.groups.keys().copied().collect::<Vec<_>>() {
                self.settle(partition);
            }
            match self.round() {
                0 => return commands,
                some => commands += some,
            }
        }
        panic!("planning does not terminate: {:?}", self.plan());
    }

    /// Checks a planned command.
    fn check_change(&self, command: &Command) {
        if let Command::RecoverPartition { partition, replica, .. } = command {
            let members = &self.groups[partition].members;
            assert!(members.contains(replica) && self.is_intact(*partition, *replica), "{command:?}");
            assert_eq!(members.len(), 2, "the replica may lack committed entries: {command:?}");
            return;
        }
        let Command::PlaceReplicas { partition, replicas, generation } = command else {
            let is_allowed =
                matches!(command, Command::RemoveNode { .. } | Command::RaiseFeatureLevel { .. });
            assert!(is_allowed, "{command:?}");
            return;
        };
        let placement = self.metadata.placement(*partition).unwrap();
        let group = &self.groups[partition];
        let distinct: BTreeSet<NodeId> = replicas.iter().copied().collect();
        assert_eq!(distinct.len(), replicas.len(), "a node occurs twice: {command:?}");
        assert_eq!(*generation, placement.generation);
        for node in replicas.iter().filter(|node| !placement.replicas.contains(node)) {
            assert!(self.liveness.is_alive(*node), "{node} is not alive: {command:?}");
            let accepts = self.metadata.node(*node).unwrap().is_active() || placement.leaving.contains(node);
            assert!(accepts, "{node} accepts no replicas: {command:?}");
        }
        if placement.is_settled() {
            let removed = placement.replicas.iter().filter(|node| !replicas.contains(node)).count();
            let surplus = placement.replicas.len().saturating_sub(self.factor(*partition));
            let removed_max = (placement.replicas.len().saturating_sub(1) / 2).max(1).max(surplus);
            assert!(removed <= removed_max, "too many replicas are removed: {command:?}");
            let wanted: BTreeSet<NodeId> = placement.replicas.iter().copied().collect();
            assert_eq!(group.members, wanted, "the partition is settled, but the group has other members");
            assert!(self.has_quorum(*partition, &wanted), "no quorum for {command:?}");
        } else {
            let has_stalled = |node: &NodeId| {
                !group.members.contains(node)
                    && (self.liveness.full.contains(node) || placement.stalled == Some(*node))
            };
            let is_stuck =
                placement.replicas.iter().any(|node| !self.is_intact(*partition, *node) || has_stalled(node));
            assert!(is_stuck, "another change is in progress: {command:?}");
        }
        assert!(self.has_quorum(*partition, &distinct), "no quorum after {command:?}");
    }

    /// Checks that the encoded commands give the same state again, and that the state can be encoded and decoded.
    pub(crate) fn check_replay(&self) {
        let mut replayed = Metadata::default();
        for command in &self.log {
            let _ = replayed.apply(&Command::decode(&command.encode()).unwrap());
        }
        assert_eq!(replayed, self.metadata);
        assert_eq!(Metadata::decode(&replayed.encode()).unwrap(), self.metadata);
    }
}
