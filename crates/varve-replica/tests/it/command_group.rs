//! A command log with several members.

use crate::cluster::{retry, until};
use crate::command_log::{Sum, TOO_LARGE};
use crate::fixture::{env_without_threads, within};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use varve_env::disk::{CrashMode, FaultyDisk};
use varve_env::{Env, SeededEntropy};
use varve_replica::{
    COMMAND_BYTES_MAX, CommandLog, CommandLogSettings, MemoryNetwork, Peers, ProduceError, RaftGroupError,
    RaftSettings, RaftTiming,
};
use varve_storage::{Storage, StorageConfig};
use varve_types::{NodeId, PartitionId};

const ID: PartitionId = PartitionId::new(0);

struct Node {
    disk: FaultyDisk,
    log: CommandLog<Sum>,
    _storage: Storage,
}

struct Nodes {
    network: MemoryNetwork,
    nodes: BTreeMap<NodeId, Node>,
    voters: BTreeSet<NodeId>,
}

impl Nodes {
    async fn new(count: u64) -> Self {
        let network = MemoryNetwork::new(Arc::new(SeededEntropy::new(3)));
        let voters: BTreeSet<NodeId> = (1..=count).map(NodeId::new).collect();
        let mut nodes = Self { network, nodes: BTreeMap::new(), voters: voters.clone() };
        for node in voters {
            nodes.start(node, FaultyDisk::new(node.get())).await;
        }
        nodes
    }

    async fn start(&mut self, node: NodeId, disk: FaultyDisk) {
        let env = env_without_threads(&disk);
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let peers = Peers::new(node, self.network.of(node), Arc::clone(&env.clock));
        self.network.connect(&peers);
        let timing = RaftTiming { heartbeat_ms: 50, election_ms: 300 };
        let group = RaftSettings { timing, voters: self.voters.clone(), ..RaftSettings::default() };
        let settings = CommandLogSettings::default();
        let log = CommandLog::join(&env, &storage, ID, &peers, &group, Sum::default(), settings);
        let log = within(log).await.unwrap();
        drop(self.nodes.insert(node, Node { disk, log, _storage: storage }));
    }

    async fn cut_power(&mut self, node: NodeId) -> FaultyDisk {
        let dead = self.nodes.remove(&node).unwrap();
        self.network.disconnect(node);
        let disk = dead.disk.crash(CrashMode::SyncedOnly);
        within(dead.log.stop()).await;
        disk
    }

    async fn leader(&self) -> NodeId {
        until("a leader is known", || self.nodes.values().find_map(|node| node.log.progress().leader)).await
    }

    /// Adds a running node to the group as a learner.
    async fn add_learner(&self, learner: NodeId) {
        let leader = self.leader().await;
        within(self.nodes[&leader].log.partition().add_learner(learner)).await.unwrap();
    }

    /// What prevents a node from continuing alone without the lost ones.
    async fn objections(&self, node: NodeId, lost: &BTreeSet<NodeId>) -> BTreeMap<NodeId, String> {
        within(self.nodes[&node].log.check_loss(lost, &BTreeSet::new())).await
    }

    /// Proposes on any member that accepts the command.
    async fn add(&self, number: i64) -> Result<i64, String> {
        retry("a member has accepted the command", async || {
            for node in self.nodes.values() {
                match within(node.log.propose(number)).await {
                    Ok(answer) => return Some(answer),
                    Err(ProduceError::NotLeader { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            None
        })
        .await
    }
}

#[tokio::test(start_paused = true)]
async fn every_replica_applies_all_commands() {
    let mut nodes = Nodes::new(3).await;
    assert_eq!(nodes.add(2).await, Ok(2));
    assert_eq!(nodes.add(3).await, Err("3 is odd".to_owned()));
    assert_eq!(nodes.add(4).await, Ok(6));
    for node in nodes.nodes.values() {
        within(node.log.barrier()).await.unwrap();
        assert_eq!(node.log.state().0, 6);
    }
    let leader = nodes.leader().await;
    let disk = nodes.cut_power(leader).await;
    assert_eq!(nodes.add(10).await, Ok(16));
    nodes.start(leader, disk).await;
    until("the restarted node has applied all commands", || {
        (nodes.nodes[&leader].log.state().0 == 16).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn every_member_proposes_and_reads_its_own_commands() {
    let mut nodes = Nodes::new(3).await;
    let learner = NodeId::new(4);
    nodes.start(learner, FaultyDisk::new(4)).await;
    nodes.add_learner(learner).await;
    let mut sum = 0;
    for number in [2, 4, 6] {
        for (id, node) in &nodes.nodes {
            sum += number;
            assert_eq!(within(node.log.propose(number)).await.unwrap(), Ok(sum), "on node {id}");
            assert_eq!(node.log.state().0, sum, "node {id} sees its own command");
        }
    }
    let refused = within(nodes.nodes[&learner].log.propose(7)).await.unwrap();
    assert_eq!(refused, Err("7 is odd".to_owned()), "a rejection by the state machine is a response");
}

#[tokio::test(start_paused = true)]
async fn concurrent_proposals_get_their_own_responses() {
    let nodes = Nodes::new(3).await;
    nodes.add(2).await.unwrap();
    let proposals = nodes.nodes.values().flat_map(|node| {
        (0..50).map(|_| {
            let log = node.log.clone();
            async move { within(log.propose(2)).await.unwrap().unwrap() }
        })
    });
    let answers: Vec<_> = proposals.map(tokio::spawn).collect();
    let mut sums = BTreeSet::new();
    for answer in answers {
        assert!(sums.insert(within(answer).await.unwrap()), "two proposals got the same response");
    }
    assert_eq!(sums, (2..=151).map(|n| n * 2).collect());
}

#[tokio::test(start_paused = true)]
async fn a_command_with_unknown_outcome_is_not_proposed_again() {
    let nodes = Nodes::new(3).await;
    nodes.add(2).await.unwrap();
    let leader = nodes.leader().await;
    let other = *nodes.nodes.keys().find(|node| **node != leader).unwrap();
    // The leader's answers are lost, but its own requests, which carry the entries, still arrive.
    nodes.network.lose_answers(leader, other);
    let proposed = within(nodes.nodes[&other].log.propose(4)).await;
    assert!(matches!(proposed, Err(ProduceError::CommitUnknown)), "{proposed:?}");
    nodes.network.heal();
    assert_eq!(nodes.add(2).await, Ok(8), "the command was committed exactly once");
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_a_command_fails_after_a_timeout() {
    let mut nodes = Nodes::new(3).await;
    nodes.add(2).await.unwrap();
    let leader = nodes.leader().await;
    let rest = *nodes.nodes.keys().find(|node| **node != leader).unwrap();
    let others: Vec<NodeId> = nodes.nodes.keys().copied().filter(|node| *node != rest).collect();
    for node in others {
        nodes.cut_power(node).await;
    }
    let proposed = within(nodes.nodes[&rest].log.propose(4)).await;
    assert!(matches!(proposed, Err(ProduceError::NotLeader { .. })), "{proposed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_command_waits_for_the_next_leader() {
    let mut nodes = Nodes::new(3).await;
    nodes.add(2).await.unwrap();
    let leader = nodes.leader().await;
    nodes.cut_power(leader).await;
    let rest = nodes.nodes.keys().next().copied().unwrap();
    assert_eq!(within(nodes.nodes[&rest].log.propose(4)).await.unwrap(), Ok(6));
}

#[tokio::test(start_paused = true)]
async fn a_command_above_the_maximum_size_is_rejected() {
    let nodes = Nodes::new(1).await;
    nodes.add(2).await.unwrap();
    let too_large = within(nodes.nodes[&NodeId::new(1)].log.propose(TOO_LARGE)).await;
    let limit = COMMAND_BYTES_MAX;
    assert!(
        matches!(too_large, Err(ProduceError::TooLarge { max_bytes, .. }) if max_bytes == limit),
        "{too_large:?}"
    );
    assert_eq!(nodes.add(2).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn a_log_is_ready_once_it_has_applied_all_committed_commands() {
    let mut nodes = Nodes::new(3).await;
    for _ in 0..300 {
        nodes.add(2).await.unwrap();
    }
    let leader = nodes.leader().await;
    let other = *nodes.nodes.keys().find(|node| **node != leader).unwrap();
    let disk = nodes.cut_power(other).await;
    nodes.start(other, disk).await;
    let log = nodes.nodes[&other].log.clone();
    let mut seen = log.follow();
    let counting = tokio::spawn(async move {
        let mut changes = 0;
        while seen.borrow_and_update().0 < 600 {
            seen.changed().await.unwrap();
            changes += 1;
        }
        changes
    });
    within(log.barrier_with_retries()).await.unwrap();
    assert_eq!(log.state().0, 600);
    let changes = within(counting).await.unwrap();
    assert!(changes <= 30, "the state was published {changes} times");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_log_is_never_ready() {
    let nodes = Nodes::new(3).await;
    let node = &nodes.nodes[&NodeId::new(1)];
    within(node.log.stop()).await;
    assert!(matches!(within(node.log.barrier_with_retries()).await, Err(RaftGroupError::Stopped)));
    let proposed = within(node.log.propose(2)).await;
    assert!(matches!(proposed, Err(ProduceError::ShuttingDown)), "{proposed:?}");
}

/// Three of five nodes are lost for good.
#[tokio::test(start_paused = true)]
async fn only_the_remaining_member_with_the_newest_log_continues_alone() {
    let mut nodes = Nodes::new(5).await;
    nodes.add(2).await.unwrap();
    let leader = nodes.leader().await;
    let others: Vec<NodeId> = nodes.nodes.keys().copied().filter(|node| *node != leader).collect();
    let older = others[0];
    let newest = others[1];
    let has_applied =
        |nodes: &Nodes, node: NodeId, sum: i64| (nodes.nodes[&node].log.state().0 == sum).then_some(());
    until("the first command is applied", || has_applied(&nodes, older, 2)).await;
    nodes.network.isolate(older);
    assert_eq!(within(nodes.nodes[&leader].log.propose(4)).await.unwrap(), Ok(6));
    until("the second command is applied", || has_applied(&nodes, newest, 6)).await;
    let lost = BTreeSet::from([leader, others[2], others[3]]);
    for node in &lost {
        nodes.cut_power(*node).await;
    }
    nodes.network.heal();

    let is_allowed = async || nodes.objections(newest, &lost).await.is_empty().then_some(());
    retry("the newest replica may continue", is_allowed).await;
    let is_named = async || nodes.objections(older, &lost).await.remove(&newest);
    let objection = retry("the older replica names the newest one", is_named).await;
    assert!(objection.contains("has to continue instead"), "{objection}");
    let two = BTreeSet::from([leader, others[2]]);
    let silent = BTreeMap::from([(others[3], "does not answer".to_owned())]);
    assert_eq!(nodes.objections(newest, &two).await, silent);
    for running in [older, newest] {
        let too_many = lost.iter().copied().chain([running]).collect();
        let not_lost = BTreeMap::from([(running, "is not lost: it answers".to_owned())]);
        assert_eq!(nodes.objections(newest, &too_many).await, not_lost);
    }

    within(nodes.nodes[&newest].log.continue_alone(&10)).await.unwrap();
    let disk = nodes.cut_power(newest).await;
    nodes.start(newest, disk).await;
    let log = nodes.nodes[&newest].log.clone();
    assert_eq!(within(log.propose(20)).await.unwrap(), Ok(36));
    assert_eq!(log.members().voters, BTreeSet::from([newest]));
    within(log.partition().add_learner(older)).await.unwrap();
    until("the other replica follows", || has_applied(&nodes, older, 36)).await;
}

/// Its heartbeats still reach the other one, which has the same log and a lower id.
#[tokio::test(start_paused = true)]
async fn the_last_leader_continues_alone_if_it_remains() {
    let mut nodes = Nodes::new(5).await;
    nodes.add(2).await.unwrap();
    let follower = NodeId::new(1);
    let last = NodeId::new(5);
    let leads = async || {
        let leader = nodes.leader().await;
        // Fails while the other one lacks entries.
        drop(nodes.nodes[&leader].log.partition().transfer_leadership(last).await);
        (nodes.nodes[&last].log.progress().leader == Some(last)).then_some(())
    };
    retry("the last node leads", leads).await;
    assert_eq!(nodes.add(4).await, Ok(6));
    let has_all = || (nodes.nodes[&follower].log.state().0 == 6).then_some(());
    until("the follower has all commands", has_all).await;
    let lost: BTreeSet<NodeId> = [2, 3, 4].map(NodeId::new).into();
    for node in &lost {
        nodes.cut_power(*node).await;
    }
    let is_allowed = async || nodes.objections(last, &lost).await.is_empty().then_some(());
    retry("the leader has noticed the loss", is_allowed).await;
    assert!(!nodes.objections(follower, &lost).await.is_empty());
}

/// The group has lost its majority although only one of three nodes is lost.
#[tokio::test(start_paused = true)]
async fn a_member_without_its_log_does_not_prevent_another_from_continuing_alone() {
    let mut nodes = Nodes::new(3).await;
    nodes.add(2).await.unwrap();
    let [remaining, damaged, lost] = [1, 2, 3].map(NodeId::new);
    for node in [damaged, lost] {
        nodes.cut_power(node).await;
    }
    // It runs, but cannot open its log.
    let peers = Peers::new(damaged, nodes.network.of(damaged), Env::real().clock);
    nodes.network.connect(&peers);
    let lost = BTreeSet::from([lost]);
    let is_allowed = async || nodes.objections(remaining, &lost).await.is_empty().then_some(());
    retry("the only intact replica may continue", is_allowed).await;
}
