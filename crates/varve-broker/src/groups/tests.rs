//! The coordinator with a replicated log.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::poll;
use tokio::time::timeout;
use varve_controller::PARTITIONS_MAX;
use varve_groups::{
    Command, CommittingMember, Heartbeat, MEMBER_ID_BYTES_MAX, NewOffset, SUBSCRIBED_TOPICS_MAX,
    Subscription, Transaction,
};
use varve_types::{
    ApiError, Marker, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Reason, Timestamp, TopicName,
    TransactionNumber, TransactionOutcome, meta,
};

use super::request::GroupRequest;
use super::shard::{CLEANUP_INTERVAL, Shard};
use super::{
    ClassicGroupError, ClassicState, GroupState, JoinGroup, JoinedGroup, LeaveOptions, MemberHeartbeat,
    MemberIdentity, NamedPartition, OFFSET_METADATA_BYTES_MAX, PartitionOffset, Protocol, SyncGroup,
};
use crate::shards::shard_of;
use crate::test_cluster::{TestCluster, anyone, register, subject, until, within};
use crate::topics::GROUPS_TOPIC;
use crate::{Broker, RequestContext};

const GROUP: &str = "billing";
const ORDERS: &str = "orders";
const EVENTS: &str = "events";

impl TestCluster {
    /// The broker that coordinates a group, once it does.
    async fn coordinator(&self, group: &str) -> Arc<Broker> {
        let find = async || {
            let node = within(self.any().group_coordinator(&anyone(), group)).await.unwrap();
            let broker = &self.brokers[&node];
            let shard = broker.local_shard(group).ok()?;
            within(shard.log.serving_term()).await.is_ok().then(|| Arc::clone(broker))
        };
        until("the group has a coordinator", find).await
    }

    /// Asks the broker that coordinates a group, again whenever another one does.
    async fn ask_coordinator<T>(
        &self,
        group: &str,
        ask: impl AsyncFn(Arc<Broker>) -> Result<T, ApiError>,
    ) -> T {
        until("the coordinator answers", async || within(ask(self.coordinator(group).await)).await.ok()).await
    }

    /// Has another node coordinate a group.
    async fn move_group(&self, group: &str) {
        let former = self.coordinator(group).await;
        let shard = former.local_shard(group).unwrap();
        let moved = async || {
            // Refused while the followers lag, and after the transfer.
            within(shard.log.partition().transfer_leadership(None)).await.ok();
            let coordinator = self.coordinator(group).await;
            (coordinator.view.this() != former.view.this()).then_some(())
        };
        until("another node coordinates the group", moved).await;
    }
}

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn dynamic(id: &str) -> MemberIdentity {
    MemberIdentity { member: id.into(), instance: None }
}

fn static_member(id: &str, instance: &str) -> MemberIdentity {
    MemberIdentity { member: id.into(), instance: Some(instance.into()) }
}

/// A consumer that joins. It gets the id `new_id` if it has none.
fn consumer(identity: MemberIdentity, new_id: &str) -> JoinGroup {
    let metadata = [b"\0\0\0\0\0\x01\0\x06", ORDERS.as_bytes(), b"\xff\xff\xff\xff"].concat();
    JoinGroup {
        group: GROUP.into(),
        identity,
        new_id: new_id.into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![Protocol { name: "range".into(), metadata: metadata.into() }],
        ..JoinGroup::default()
    }
}

/// The first heartbeat of a member that uses the protocol of KIP-848.
fn native(id: &str) -> MemberHeartbeat {
    MemberHeartbeat {
        group: GROUP.to_owned(),
        member: id.to_owned(),
        instance: None,
        epoch: 0,
        topics: Some(vec![topic(ORDERS)]),
        pattern: None,
        assignor: None,
        session_timeout: Duration::from_secs(30),
        rebalance_timeout: Duration::from_secs(60),
        client_id: String::new(),
        client_host: String::new(),
        owned: Some(Vec::new()),
        wait: Duration::ZERO,
    }
}

/// The encoded assignment of one partition.
fn assignment(partition: u32) -> Arc<[u8]> {
    let partition = partition.to_be_bytes();
    [b"\0\0\0\0\0\x01\0\x06", ORDERS.as_bytes(), b"\0\0\0\x01", &partition, b"\xff\xff\xff\xff"]
        .concat()
        .into()
}

async fn join(broker: &Broker, join: JoinGroup) -> Result<JoinedGroup, ClassicGroupError> {
    within(broker.join_classic_group(&anyone(), join)).await.unwrap()
}

async fn sync(broker: &Broker, sync: SyncGroup) -> Result<Arc<[u8]>, ClassicGroupError> {
    let synced = within(broker.sync_classic_group(&anyone(), sync)).await.unwrap();
    synced.map(|synced| synced.assignment)
}

fn sync_of(identity: MemberIdentity, generation: i32) -> SyncGroup {
    SyncGroup { group: GROUP.into(), identity, generation, ..SyncGroup::default() }
}

async fn heartbeat(
    broker: &Broker,
    member: MemberIdentity,
    generation: i32,
) -> Result<(), ClassicGroupError> {
    within(broker.classic_heartbeat(&anyone(), GROUP, &member, generation)).await.unwrap()
}

async fn leave(broker: &Broker, member: MemberIdentity) {
    let left = within(broker.leave_classic_group(&anyone(), GROUP, &[member])).await.unwrap();
    assert_eq!(left, [Ok(())]);
}

/// Has members join together, and assigns partition 0 to the first, 1 to the second, and so on. Returns their
/// generation.
async fn stabilize(broker: &Broker, joins: Vec<JoinGroup>) -> i32 {
    let joined = join_all(joins.iter().map(|new| join(broker, new.clone()))).await;
    let joined: Vec<JoinedGroup> = joined.into_iter().map(Result::unwrap).collect();
    let assignments: Vec<_> = joined
        .iter()
        .zip(0..)
        .map(|(joined, partition)| (joined.member.clone(), assignment(partition)))
        .collect();
    let syncs = joins.iter().zip(&joined).map(|(new, joined)| {
        assert_eq!(joined.members.len(), if joined.leader == joined.member { joins.len() } else { 0 });
        let identity = MemberIdentity { member: joined.member.clone(), ..new.identity.clone() };
        let assignments = if joined.leader == joined.member { assignments.clone() } else { Vec::new() };
        sync(broker, SyncGroup { assignments, ..sync_of(identity, joined.generation) })
    });
    for (partition, synced) in (0..).zip(join_all(syncs).await) {
        assert_eq!(synced.unwrap(), assignment(partition));
    }
    joined[0].generation
}

fn offset(offset: u64) -> Vec<PartitionOffset> {
    let target = NamedPartition { topic: topic(ORDERS), topic_id: String::new(), partition: 0 };
    vec![PartitionOffset { target, offset: Offset::new(offset), leader_epoch: -1, metadata: String::new() }]
}

/// Commits an offset of partition 0.
async fn commit(
    broker: &Broker,
    member: MemberIdentity,
    generation: i32,
    committed: u64,
) -> Result<(), ClassicGroupError> {
    let committed =
        within(broker.commit_classic_offsets(&anyone(), GROUP, &member, generation, offset(committed))).await;
    committed.unwrap().map(|refused| assert!(refused.is_empty(), "{refused:?}"))
}

async fn committed(broker: &Broker) -> Option<u64> {
    let offsets = within(broker.fetch_offsets(&anyone(), GROUP, &[])).await.unwrap();
    offsets.first().map(|(_, committed)| committed.offset.get())
}

#[tokio::test]
async fn stable_offset_is_pending_until_the_marker() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    assert_eq!(commit(&broker, dynamic(""), -1, 3).await, Ok(()));
    let shard = shard_of(&broker.topics.known(GROUPS_TOPIC).unwrap(), GROUP);
    let partition = broker.topics.known(ORDERS).unwrap().partition(0).unwrap().id();
    let producer = ProducerId::new(1);
    let epoch = ProducerEpoch::new(0);
    let number = TransactionNumber::new(1);
    let transaction = Transaction { producer, epoch, number };
    let offsets =
        vec![NewOffset { partition, offset: Offset::new(7), leader_epoch: -1, metadata: "".into() }];
    let request =
        GroupRequest::Commit { member: None, offsets, subject: None, transaction: Some(transaction) };
    let group = Arc::from(GROUP);
    within(broker.serve_group(&shard, &group, request.clone())).await.unwrap();
    let stable = async || {
        let (_, offset) = within(broker.fetch_stable_offsets(&anyone(), GROUP, &[])).await.unwrap().remove(0);
        offset.map(|committed| committed.offset.get()).map_err(|error| error.reason)
    };
    assert_eq!(stable().await, Err(Reason::OffsetsPending));
    assert_eq!(committed(&broker).await, Some(3));
    assert_eq!(broker.open_group_transactions()[0].1, transaction);

    let marker = Marker { producer, epoch, number, outcome: TransactionOutcome::Commit };
    within(broker.write_group_marker(&shard, marker)).await.unwrap();
    assert_eq!(stable().await, Ok(7));
    assert!(broker.open_group_transactions().is_empty());

    let late = within(broker.serve_group(&shard, &group, request)).await;
    assert_eq!(late.unwrap_err().reason, Reason::TransactionState);
    within(broker.abort_group_transaction(&shard, transaction)).await.unwrap();
    assert_eq!(stable().await, Ok(7));
}

#[tokio::test]
async fn classic_members_share_partitions_until_one_leaves() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 2).await;
    let broker = cluster.coordinator(GROUP).await;
    let joins = vec![consumer(dynamic(""), "a"), consumer(dynamic(""), "b")];
    let first = stabilize(&broker, joins).await;
    assert_eq!(heartbeat(&broker, dynamic("a"), first).await, Ok(()));
    assert_eq!(commit(&broker, dynamic("a"), first, 7).await, Ok(()));

    let group = within(broker.describe_group(&anyone(), GROUP)).await.unwrap().unwrap();
    assert_eq!(group.state, GroupState::Classic(ClassicState::Stable));
    assert_eq!((&*group.protocol_type, &*group.protocol), ("consumer", "range"));
    let owned = |member: &super::GroupMember| {
        member.partitions.iter().map(|target| target.partition).collect::<Vec<_>>()
    };
    assert_eq!(group.members.iter().map(owned).collect::<Vec<_>>(), [[0], [1]]);
    assert_eq!(group.members[1].assignment, assignment(1));
    let positions = group.positions.iter().map(|position| (position.owner.as_deref(), position.committed));
    assert_eq!(positions.collect::<Vec<_>>(), [(Some("a"), Some(Offset::new(7))), (Some("b"), None)]);

    leave(&broker, dynamic("b")).await;
    assert_eq!(heartbeat(&broker, dynamic("a"), first).await, Err(ClassicGroupError::RebalanceInProgress));
    let second = stabilize(&broker, vec![consumer(dynamic("a"), "")]).await;
    assert_ne!(first, second);
    assert_eq!(commit(&broker, dynamic("a"), first, 3).await, Err(ClassicGroupError::IllegalGeneration));
    assert_eq!(commit(&broker, dynamic("b"), second, 3).await, Err(ClassicGroupError::UnknownMember));
    assert_eq!(commit(&broker, dynamic(""), -1, 3).await, Err(ClassicGroupError::UnknownMember));
    // The same if the generation changes after the coordinator has checked it.
    let stale = CommittingMember { member: "a".into(), epoch: first.unsigned_abs(), sequence: 0 };
    assert_eq!(refusal(&broker, Some(stale)).await, Reason::StaleMemberEpoch);
    let unknown = CommittingMember { member: "b".into(), epoch: second.unsigned_abs(), sequence: 0 };
    assert_eq!(refusal(&broker, Some(unknown)).await, Reason::UnknownMember);
    assert_eq!(refusal(&broker, None).await, Reason::GroupNotEmpty);
    assert_eq!(committed(&broker).await, Some(7));

    leave(&broker, dynamic("a")).await;
    assert_eq!(commit(&broker, dynamic(""), -1, 3).await, Ok(()));
    assert_eq!(committed(&broker).await, Some(3));
    within(broker.delete_group(&anyone(), GROUP)).await.unwrap();
    assert_eq!(committed(&broker).await, None);
}

/// Commits an offset of partition 0 for a group, so long ago that the group has expired.
async fn commit_long_ago(broker: &Broker, shard: &Shard, group: &str, topic: &str) -> Result<(), ApiError> {
    let partition = broker.topics.known(topic).unwrap().partition(0).unwrap().id();
    let offsets =
        vec![NewOffset { partition, offset: Offset::new(7), leader_epoch: -1, metadata: "".into() }];
    let commit =
        Command::Commit { group: group.into(), member: None, offsets, subject: None, now: Timestamp::new(1) };
    shard.log.propose(shard.log.serving_term().await?, commit).await?.unwrap();
    Ok(())
}

/// The log does not know the member before the end of its first rebalance.
#[tokio::test]
async fn cleanup_keeps_the_offsets_of_a_group_that_a_classic_member_is_joining() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let mut joining = Box::pin(broker.join_classic_group(&ctx, consumer(dynamic(""), "a")));
    assert!(poll!(&mut joining).is_pending());
    let shard = broker.local_shard(GROUP).unwrap();
    let term = within(shard.log.serving_term()).await.unwrap();
    for group in [GROUP, "unused"] {
        within(commit_long_ago(&broker, &shard, group, ORDERS)).await.unwrap();
    }
    within(shard.clean_up(term)).await;
    assert_eq!(committed(&broker).await, Some(7));
    assert!(shard.log.state().get("unused").is_none());
}

/// As after a long stop of the whole cluster, when consumers start at the same time as the servers.
#[tokio::test]
async fn new_coordinator_keeps_expired_groups_until_their_members_can_return() {
    let cluster = TestCluster::start(3).await;
    cluster.create_topic(ORDERS, 1).await;
    let commit = async |broker: Arc<Broker>| {
        commit_long_ago(&broker, &*broker.local_shard(GROUP)?, GROUP, ORDERS).await
    };
    cluster.ask_coordinator(GROUP, commit).await;
    cluster.move_group(GROUP).await;
    let ctx = anyone();
    let wait = Duration::from_secs(30);
    let shard_of =
        |group: &str| shard_of(&cluster.any().topics.known(GROUPS_TOPIC).unwrap(), group).partition;
    let names = (0..).map(|number| format!("group-{number}"));
    // The coordinator assigns the partitions of the two groups one after the other. A cleanup that is due takes place
    // in between.
    for group in names.filter(|name| shard_of(name) == shard_of(GROUP)).take(2) {
        let member = MemberHeartbeat { group: group.clone(), wait, ..native("member") };
        let join = async |broker: Arc<Broker>| broker.group_heartbeat(&ctx, member.clone()).await;
        assert_eq!(cluster.ask_coordinator(&group, join).await.partitions.len(), 1);
    }
    let fetch = async |broker: Arc<Broker>| broker.fetch_offsets(&ctx, GROUP, &[]).await;
    assert_eq!(cluster.ask_coordinator(GROUP, fetch).await.len(), 1);
}

/// Otherwise the members' heartbeats would wait too long behind such a commit.
#[tokio::test]
async fn commit_for_a_deleted_topic_asks_the_controller_once() {
    let cluster = TestCluster::start(1).await;
    // One question for each of them would take 100 seconds.
    let partitions = 0..10_000;
    let offsets = partitions.clone().map(|partition| {
        let target = NamedPartition { topic: topic("deleted"), topic_id: String::new(), partition };
        PartitionOffset { target, offset: Offset::new(7), leader_epoch: -1, metadata: String::new() }
    });
    let broker = cluster.any();
    let refused = within(broker.commit_offsets(&anyone(), GROUP, None, offsets.collect())).await.unwrap();
    assert_eq!(refused.len(), partitions.len());
    assert!(refused.iter().all(|(_, _, error)| error.reason == Reason::TopicNotFound));
}

/// Otherwise it would take seconds to describe a large group whose topic was deleted.
#[tokio::test]
async fn description_of_a_group_looks_up_the_partitions_of_all_members_at_once() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let shard = broker.local_shard(GROUP).unwrap();
    let term = within(shard.log.serving_term()).await.unwrap();
    let partition = |number: u64| PartitionId::new(1_000_000 + number);
    let members: Vec<(Arc<str>, PartitionId)> =
        (0..100).map(|number| (format!("m{number}").into(), partition(number))).collect();
    let owns_none = |id: &str| shard.member(GROUP, id).is_none_or(|member| member.owned.is_empty());
    // The coordinator would assign no partitions that do not exist.
    until("each member owns a partition", async || {
        let heartbeat = |id: &Arc<str>| Heartbeat {
            group: GROUP.into(),
            member: Arc::clone(id),
            instance: None,
            epoch: 0,
            subscription: Some(Subscription { session_timeout_ms: 1_800_000, ..Subscription::default() }),
            owned: None,
            subject: None,
        };
        let missing = members.iter().filter(|(id, _)| owns_none(id));
        let heartbeats = missing.map(|(id, _)| shard.log.propose(term, Command::Heartbeat(heartbeat(id))));
        for changed in within(join_all(heartbeats)).await {
            changed.unwrap().unwrap();
        }
        if !members.iter().any(|(id, _)| owns_none(id)) {
            return Some(());
        }
        let revision = shard.log.state().get(GROUP)?.members().revision();
        let assignment = members.iter().map(|(id, partition)| (Arc::clone(id), vec![*partition])).collect();
        let assign = Command::Assign { group: GROUP.into(), revision, assignment };
        // Refused if the coordinator was faster.
        drop(within(shard.log.propose(term, assign)).await.unwrap());
        None
    })
    .await;
    let describe = async {
        // One lookup for each member would take 100 seconds.
        for _ in 0..100 {
            let group = broker.describe_group(&anyone(), GROUP).await.unwrap().unwrap();
            assert_eq!(group.members.len(), members.len());
            assert!(group.positions.is_empty());
        }
    };
    within(describe).await;
}

/// The errors of refused offsets take a hundred times the memory of the request.
#[tokio::test]
async fn commit_has_no_more_offsets_than_a_cluster_has_partitions() {
    let cluster = TestCluster::start(1).await;
    let offsets = vec![offset(3).remove(0); PARTITIONS_MAX + 1];
    let committed = within(cluster.any().commit_offsets(&anyone(), GROUP, None, offsets)).await;
    assert_eq!(committed.unwrap_err().reason, Reason::InvalidRequest);
}

/// Why a commit is refused as a whole.
async fn refusal(broker: &Broker, member: Option<CommittingMember>) -> Reason {
    let refused: ApiError =
        within(broker.commit_offsets(&anyone(), GROUP, member, offset(3))).await.unwrap_err();
    refused.reason
}

#[tokio::test]
async fn classic_static_member_returns_without_a_rebalance() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 2).await;
    let broker = cluster.coordinator(GROUP).await;
    let joins = vec![consumer(static_member("", "x"), "x1"), consumer(dynamic(""), "y")];
    let generation = stabilize(&broker, joins).await;
    let joined = join(&broker, consumer(static_member("", "x"), "x2")).await.unwrap();
    assert_eq!((&*joined.member, joined.generation), ("x2", generation));
    assert_eq!(sync(&broker, sync_of(static_member("x2", "x"), generation)).await, Ok(assignment(0)));
    assert_eq!(heartbeat(&broker, dynamic("y"), generation).await, Ok(()));
    let former = static_member("x1", "x");
    assert_eq!(heartbeat(&broker, former, generation).await, Err(ClassicGroupError::FencedInstance));
}

#[tokio::test]
async fn classic_members_continue_with_a_new_coordinator() {
    let cluster = TestCluster::start(3).await;
    cluster.create_topic(ORDERS, 2).await;
    let former = cluster.coordinator(GROUP).await;
    let joins = vec![consumer(dynamic(""), "a"), consumer(dynamic(""), "b")];
    let generation = stabilize(&former, joins).await;
    let ctx = anyone();
    let mut waiting = Box::pin(former.join_classic_group(&ctx, consumer(dynamic(""), "c")));
    assert!(poll!(&mut waiting).is_pending());
    cluster.move_group(GROUP).await;
    let ended = within(waiting).await.unwrap_err();
    assert!(matches!(ended.reason, Reason::NotLeader | Reason::NoLeader), "{ended:?}");
    // The shard may get another leader at any time. As clients do, ask again for the coordinator.
    for (member, partition) in [("a", 0), ("b", 1)] {
        let member = dynamic(member);
        let heartbeat =
            async |broker: Arc<Broker>| broker.classic_heartbeat(&ctx, GROUP, &member, generation).await;
        assert_eq!(cluster.ask_coordinator(GROUP, heartbeat).await, Ok(()));
        let sync = async |broker: Arc<Broker>| {
            broker.sync_classic_group(&ctx, sync_of(member.clone(), generation)).await
        };
        assert_eq!(cluster.ask_coordinator(GROUP, sync).await.unwrap().assignment, assignment(partition));
    }
    let commit = async |broker: Arc<Broker>| {
        broker.commit_classic_offsets(&ctx, GROUP, &dynamic("a"), generation, offset(5)).await
    };
    assert_eq!(cluster.ask_coordinator(GROUP, commit).await, Ok(Vec::new()));
}

#[tokio::test]
async fn only_the_coordinator_serves_classic_members() {
    let cluster = TestCluster::start(3).await;
    let refused = async || {
        let coordinator = cluster.coordinator(GROUP).await;
        let other = cluster.brokers.values().find(|broker| !Arc::ptr_eq(broker, &coordinator)).unwrap();
        let refused = within(other.classic_heartbeat(&anyone(), GROUP, &dynamic("a"), 1)).await.err()?;
        let leader = refused.number(meta::LEADER_ID).map(NodeId::new);
        (refused.reason == Reason::NotLeader && leader == Some(coordinator.view.this())).then_some(())
    };
    until("another node names the coordinator", refused).await;
}

#[tokio::test]
async fn a_rebalance_does_not_count_a_join_whose_client_is_gone() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    stabilize(&broker, vec![consumer(dynamic(""), "a")]).await;
    let ctx = anyone();
    let mut gone = Box::pin(broker.join_classic_group(&ctx, consumer(dynamic(""), "b")));
    assert!(poll!(&mut gone).is_pending());
    drop(gone);
    let mut rejoin = Box::pin(broker.join_classic_group(&ctx, consumer(dynamic("a"), "")));
    assert!(poll!(&mut rejoin).is_pending());
    // On a slow machine, the group may have removed it already.
    drop(within(broker.leave_classic_group(&ctx, GROUP, &[dynamic("b")])).await.unwrap());
    let joined = within(rejoin).await.unwrap().unwrap();
    assert_eq!(joined.members.len(), 1);
}

#[tokio::test]
async fn a_group_has_members_of_one_protocol() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    // The log does not know the member yet.
    let mut first = Box::pin(broker.join_classic_group(&ctx, consumer(dynamic(""), "a")));
    assert!(poll!(&mut first).is_pending());
    let refused = within(broker.group_heartbeat(&ctx, native("n"))).await.unwrap_err();
    assert_eq!(refused.reason, Reason::GroupNotEmpty);
    assert_eq!(within(broker.delete_group(&ctx, GROUP)).await.unwrap_err().reason, Reason::GroupNotEmpty);
    within(first).await.unwrap().unwrap();
    leave(&broker, dynamic("a")).await;
    within(broker.group_heartbeat(&ctx, native("n"))).await.unwrap();
    assert_eq!(join(&broker, consumer(dynamic(""), "a")).await, Err(ClassicGroupError::InconsistentProtocol));
    let groups = until("the group is settled", async || {
        let groups = within(broker.coordinated_groups(&ctx)).await.unwrap();
        groups.first()?.state.is_settled().then_some(groups)
    });
    assert_eq!(groups.await[0].state, GroupState::Consumer { is_settled: true });
}

/// They send no request when they stop.
#[tokio::test]
async fn a_group_changes_its_protocol_once_its_static_members_are_removed() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    stabilize(&broker, vec![consumer(static_member("", "x"), "x1")]).await;
    let refused = within(broker.group_heartbeat(&anyone(), native("n"))).await.unwrap_err();
    assert!(refused.message.contains("static members"), "{refused:?}");
    // As Kafka's admin call `removeMembersFromConsumerGroup` does.
    leave(&broker, static_member("", "x")).await;
    within(broker.group_heartbeat(&anyone(), native("n"))).await.unwrap();
}

#[tokio::test]
async fn a_delayed_request_to_join_does_not_bring_a_member_back() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    // The group does not know the member yet.
    let for_good = LeaveOptions::default();
    let leave = async |member| drop(within(broker.leave_group(&ctx, GROUP, member, for_good)).await);
    leave("early").await;
    let refused = within(broker.group_heartbeat(&ctx, native("early"))).await.unwrap_err();
    assert_eq!(refused.reason, Reason::UnknownMember);
    // The member leaves while its request is being stored.
    let mut joining = Box::pin(broker.group_heartbeat(&ctx, native("late")));
    assert!(poll!(&mut joining).is_pending());
    leave("late").await;
    assert_eq!(within(joining).await.unwrap_err().reason, Reason::UnknownMember);
    let group = within(broker.describe_group(&ctx, GROUP)).await.unwrap();
    assert!(group.is_none_or(|group| group.members.is_empty()));
    // The ids of members that have left take memory.
    let long = "x".repeat(MEMBER_ID_BYTES_MAX + 1);
    let refused = within(broker.leave_group(&ctx, GROUP, &long, for_good)).await.unwrap_err();
    assert_eq!(refused.reason, Reason::InvalidRequest);
    // Kafka's clients use an id again.
    let may_return = LeaveOptions { may_return: true, ..for_good };
    drop(within(broker.leave_group(&ctx, GROUP, "kafka", may_return)).await);
    within(broker.group_heartbeat(&ctx, native("kafka"))).await.unwrap();
}

/// Its request to join is being stored then, and it has no session yet.
#[tokio::test]
async fn a_member_whose_connection_breaks_while_it_joins_is_not_live() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let shard = broker.local_shard(GROUP).unwrap();
    let member = MemberHeartbeat { instance: Some("worker".to_owned()), ..native("first") };
    let mut joining = Box::pin(broker.group_heartbeat(&ctx, member));
    assert!(poll!(&mut joining).is_pending());
    drop(joining);
    // The coordinator assigns partitions after it has created the session.
    let is_settled = async || shard.log.state().get(GROUP)?.members().are_settled().then_some(());
    until("the member has joined", is_settled).await;
    assert!(!broker.is_instance_in_use(GROUP, "worker", "second", Duration::from_secs(60)));
}

/// As when a process ends without waiting for the answer.
#[tokio::test]
async fn others_get_the_partitions_of_a_member_whose_connection_breaks_while_it_leaves() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 2).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let wait = Duration::from_secs(30);
    let member = |id| MemberHeartbeat { session_timeout: Duration::from_secs(1800), wait, ..native(id) };
    let leaving = within(broker.group_heartbeat(&ctx, member("leaving"))).await.unwrap();
    assert_eq!(leaving.partitions.len(), 2);
    let mut other = within(broker.group_heartbeat(&ctx, member("other"))).await.unwrap();
    assert!(other.partitions.is_empty());
    let mut leave = Box::pin(broker.leave_group(&ctx, GROUP, "leaving", LeaveOptions::default()));
    assert!(poll!(&mut leave).is_pending());
    drop(leave);
    let has_all = until("the other member has all partitions", async || {
        let epoch = other.epoch;
        let wait = Duration::ZERO;
        let next = MemberHeartbeat { epoch, topics: None, owned: None, wait, ..member("other") };
        other = within(broker.group_heartbeat(&ctx, next)).await.unwrap();
        (other.partitions.len() == 2).then_some(())
    });
    timeout(CLEANUP_INTERVAL / 2, has_all).await.expect("it does not wait for the next cleanup");
}

#[tokio::test]
async fn a_member_with_a_pattern_gets_new_topics() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic("orders-eu", 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let wait = Duration::from_secs(30);
    let pattern = |pattern: &str| Some(pattern.to_owned());
    let member = MemberHeartbeat { topics: None, pattern: pattern("orders-.*"), wait, ..native("member") };
    let joined = within(broker.group_heartbeat(&ctx, member.clone())).await.unwrap();
    assert_eq!(joined.partitions.len(), 1);
    cluster.create_topic("orders-us", 1).await;
    cluster.create_topic(EVENTS, 1).await;
    let next = MemberHeartbeat { epoch: joined.epoch, pattern: None, owned: None, ..member.clone() };
    let continued = within(broker.group_heartbeat(&ctx, next)).await.unwrap();
    let topics: Vec<&str> =
        continued.partitions.iter().map(|partition| partition.topic.name.as_str()).collect();
    assert_eq!(topics, ["orders-eu", "orders-us"]);

    let epoch = continued.epoch;
    let wait = Duration::ZERO;
    let other = MemberHeartbeat { epoch, pattern: pattern(EVENTS), owned: None, wait, ..member.clone() };
    within(broker.group_heartbeat(&ctx, other)).await.unwrap();
    let group = within(broker.describe_group(&ctx, GROUP)).await.unwrap().unwrap();
    let topics: Vec<&str> = group.members[0].topics.iter().map(|topic| &**topic).collect();
    assert_eq!(topics, [EVENTS], "the former pattern no longer counts");

    let invalid = MemberHeartbeat { pattern: pattern("("), ..member };
    let refused = within(broker.group_heartbeat(&ctx, invalid)).await.unwrap_err();
    assert_eq!((refused.reason, refused.get(meta::FIELD)), (Reason::InvalidRequest, Some("pattern")));
}

#[tokio::test]
async fn a_member_that_removes_its_pattern_keeps_the_topics_that_it_has_named() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.create_topic(EVENTS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let wait = Duration::from_secs(30);
    let member = MemberHeartbeat { pattern: Some(EVENTS.to_owned()), wait, ..native("member") };
    let joined = within(broker.group_heartbeat(&ctx, member.clone())).await.unwrap();
    assert_eq!(joined.partitions.len(), 2);
    let epoch = joined.epoch;
    let pattern = Some(String::new());
    let wait = Duration::ZERO;
    let next = MemberHeartbeat { epoch, topics: None, pattern, owned: None, wait, ..member };
    within(broker.group_heartbeat(&ctx, next)).await.unwrap();
    let group = within(broker.describe_group(&ctx, GROUP)).await.unwrap().unwrap();
    let topics: Vec<&str> = group.members[0].topics.iter().map(|topic| &**topic).collect();
    assert_eq!(topics, [ORDERS]);
}

#[tokio::test]
async fn a_topic_that_is_named_and_matches_the_pattern_counts_once() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let member = MemberHeartbeat { pattern: Some(ORDERS.to_owned()), ..native("member") };
    let joined = within(broker.group_heartbeat(&ctx, member.clone())).await.unwrap();
    // Topics need not exist.
    let others = (1..SUBSCRIBED_TOPICS_MAX).map(|number| topic(&format!("other-{number}")));
    let topics = Some(others.chain([topic(ORDERS)]).collect());
    let next = MemberHeartbeat { epoch: joined.epoch, topics, owned: None, ..member };
    within(broker.group_heartbeat(&ctx, next)).await.unwrap();
    let group = within(broker.describe_group(&ctx, GROUP)).await.unwrap().unwrap();
    assert_eq!(group.members[0].topics.len(), SUBSCRIBED_TOPICS_MAX);
}

#[tokio::test]
async fn an_instance_id_is_in_use_until_its_member_leaves() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let in_use = |member| broker.is_instance_in_use(GROUP, "worker", member, Duration::from_secs(10));
    assert!(!in_use("second"));
    let first = MemberHeartbeat { instance: Some("worker".to_owned()), ..native("first") };
    within(broker.group_heartbeat(&ctx, first)).await.unwrap();
    assert!(in_use("second") && !in_use("first"));
    let for_a_while = LeaveOptions { keep_assignment: true, may_return: true };
    within(broker.leave_group(&ctx, GROUP, "first", for_a_while)).await.unwrap();
    assert!(!in_use("second"), "the next process can take over");
}

/// A static member that was replaced still has a session when its group is deleted.
#[tokio::test]
async fn silent_members_are_removed_after_another_group_was_deleted() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let session_timeout = Duration::from_secs(1);
    for member in ["replaced", "second"] {
        let instance = Some("worker".to_owned());
        let member = MemberHeartbeat { instance, session_timeout, ..native(member) };
        within(broker.group_heartbeat(&ctx, member)).await.unwrap();
    }
    // On a slow machine, its session may have expired already.
    drop(within(broker.leave_group(&ctx, GROUP, "second", LeaveOptions::default())).await);
    within(broker.delete_group(&ctx, GROUP)).await.unwrap();
    let shard_of = |group: &str| shard_of(&broker.topics.known(GROUPS_TOPIC).unwrap(), group).partition;
    let names = (0..).map(|number| format!("group-{number}"));
    // Many, because the order in which they are removed is random.
    for group in names.filter(|name| shard_of(name) == shard_of(GROUP)).take(20) {
        let member = MemberHeartbeat { group, session_timeout, ..native("silent") };
        within(broker.group_heartbeat(&ctx, member)).await.unwrap();
    }
    until("all silent members are removed", async || {
        let groups = within(broker.list_groups(&ctx)).await.unwrap();
        groups.iter().all(|group| group.members == 0).then_some(())
    })
    .await;
}

/// One after the other, it would take more than a minute.
#[tokio::test]
async fn hundreds_of_silent_members_are_removed_together() {
    let cluster = TestCluster::start(3).await;
    let ctx = anyone();
    let session_timeout = Duration::from_secs(3);
    // So many requests can cause an election.
    let join = async |broker: Arc<Broker>| {
        let members =
            (0..800).map(|number| MemberHeartbeat { session_timeout, ..native(&format!("m{number}")) });
        let joined = join_all(members.map(|member| broker.group_heartbeat(&ctx, member))).await;
        joined.into_iter().try_for_each(|member| member.map(drop))
    };
    cluster.ask_coordinator(GROUP, join).await;
    cluster.network.set_delay(Duration::from_millis(50));
    until("all members are removed", async || {
        let describe = async |broker: Arc<Broker>| broker.describe_group(&ctx, GROUP).await;
        let group = cluster.ask_coordinator(GROUP, describe).await;
        group.is_none_or(|group| group.members.is_empty()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn stopping_node_answers_waiting_heartbeats() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let ctx = anyone();
    let wait = Duration::from_secs(30);
    let member = MemberHeartbeat { wait, ..native("member") };
    let joined = within(broker.group_heartbeat(&ctx, member.clone())).await.unwrap();
    let next = MemberHeartbeat { epoch: joined.epoch, topics: None, owned: None, ..member };
    let mut next = Box::pin(broker.group_heartbeat(&ctx, next));
    assert!(poll!(&mut next).is_pending());
    broker.shutdown.begin();
    assert_eq!(within(next).await.unwrap().epoch, joined.epoch);
}

#[tokio::test]
async fn descriptions_and_lists_leave_out_what_the_caller_may_not_see() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.create_topic(EVENTS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    stabilize(&broker, vec![consumer(dynamic(""), "a")]).await;
    let wait = Duration::from_secs(30);
    for group in ["billing-2", "payroll"] {
        let topics = Some(vec![topic(EVENTS), topic(ORDERS)]);
        let member = MemberHeartbeat { group: group.to_owned(), topics, wait, ..native("n") };
        assert_eq!(within(broker.group_heartbeat(&anyone(), member)).await.unwrap().partitions.len(), 2);
    }
    let ctx = subject("alice", "p, alice, group:billing*, describe\np, alice, events, describe\n");
    let member = async |group| {
        let mut group = within(broker.describe_group(&ctx, group)).await.unwrap().unwrap();
        assert!(group.positions.iter().all(|position| position.target.topic.name.as_str() == EVENTS));
        group.members.remove(0)
    };
    let native = member("billing-2").await;
    assert_eq!((&*native.topics, native.partitions.len()), (&[EVENTS.into()][..], 1));
    let classic = member(GROUP).await;
    assert!(classic.topics.is_empty() && classic.partitions.is_empty());
    assert!(classic.metadata.is_empty() && classic.assignment.is_empty());
    // What the members have sent still names a deleted topic.
    within(broker.topics.delete(topic(ORDERS))).await.unwrap();
    let classic = member(GROUP).await;
    assert!(classic.metadata.is_empty() && classic.assignment.is_empty());
    let denied = within(broker.describe_group(&ctx, "payroll")).await.unwrap_err();
    assert_eq!(denied.reason, Reason::PermissionDenied);
    let listed = within(broker.list_groups(&ctx)).await.unwrap();
    assert_eq!(listed.iter().map(|group| &*group.name).collect::<Vec<_>>(), [GROUP, "billing-2"]);
    let coordinated = within(broker.coordinated_groups(&ctx)).await.unwrap();
    assert_eq!(coordinated.iter().map(|group| &*group.name).collect::<Vec<_>>(), [GROUP, "billing-2"]);
}

/// Kafka's clients only report their partitions after a change. An answer may leave out a deleted topic before its
/// partitions are revoked, and the client then has no further change to report.
#[tokio::test]
async fn partitions_of_a_deleted_topic_are_released_without_a_report() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, 1).await;
    cluster.create_topic(EVENTS, 1).await;
    let broker = cluster.coordinator(GROUP).await;
    let shard = broker.local_shard(GROUP).unwrap();
    let ctx = anyone();
    let mut epoch = 0;
    let mut owns = async |partitions: usize| {
        let topics = (epoch == 0).then(|| vec![topic(ORDERS), topic(EVENTS)]);
        let heartbeat = MemberHeartbeat { epoch, topics, owned: None, ..native("member") };
        epoch = within(broker.group_heartbeat(&ctx, heartbeat)).await.unwrap().epoch;
        let member = shard.member(GROUP, "member")?;
        (member.owned.len() == partitions && member.revoking.is_empty()).then_some(())
    };
    until("the member owns both partitions", async || owns(2).await).await;
    within(broker.topics.delete(topic(EVENTS))).await.unwrap();
    until("the member has released the deleted partition", async || owns(1).await).await;
}

/// Otherwise, the list of all nodes together would be incomplete without an error.
#[tokio::test]
async fn groups_are_not_listed_while_a_shard_has_no_leader() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.any();
    // The other voters do not run.
    for name in ["node-2", "node-3"] {
        within(broker.topics.change_metadata(register(name))).await.unwrap();
    }
    let create = varve_controller::Command::CreateInternalTopic {
        kind: varve_controller::TopicKind::Groups,
        created_ms: Timestamp::default(),
        alive: Vec::new(),
    };
    within(broker.topics.change_metadata(create)).await.unwrap();
    let votes =
        async || broker.topics.known(GROUPS_TOPIC)?.partition(0).ok()?.replica().votes().then_some(());
    until("the replica votes", votes).await;
    // A stopping node does not wait for a leader.
    broker.shutdown.begin();
    let refused = within(broker.coordinated_groups(&anyone())).await.unwrap_err();
    assert_eq!(refused.reason, Reason::NoLeader);
}

#[tokio::test]
async fn a_subject_has_a_share_of_a_shard_and_health_reports_a_full_one() {
    const PARTITIONS: u32 = 20;
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(ORDERS, PARTITIONS).await;
    let broker = cluster.coordinator(GROUP).await;
    let large = |partition| PartitionOffset {
        target: NamedPartition { topic: topic(ORDERS), topic_id: String::new(), partition },
        metadata: "x".repeat(OFFSET_METADATA_BYTES_MAX),
        ..offset(0).remove(0)
    };
    let shard_of = |group: &str| shard_of(&broker.topics.known(GROUPS_TOPIC).unwrap(), group).partition;
    let mut names = (0..).map(|number| format!("g{number}")).filter(|name| shard_of(name) == shard_of(GROUP));
    let mut commit = async |ctx: &RequestContext| {
        let offsets = (0..PARTITIONS).map(large).collect();
        within(broker.commit_offsets(ctx, &names.next().unwrap(), None, offsets)).await
    };
    let percent = || broker.shard_usage().iter().map(|usage| usage.percent).max().unwrap();
    let is_reported = |lines: &[String]| lines.iter().any(|line| line.contains("of the consumer groups"));

    let evil = subject("evil", "p, evil, group:g*, consume\np, evil, orders, consume\n");
    while commit(&evil).await.is_ok() {}
    assert!(percent() < 50, "{} %", percent());
    assert_eq!(commit(&evil).await.unwrap_err().reason, Reason::Quota);
    let warnings = within(broker.cluster_health(&anyone())).await.warnings;
    assert!(!is_reported(&warnings) && warnings.iter().any(|line| line.contains("evil")), "{warnings:?}");

    while percent() < 90 {
        commit(&anyone()).await.unwrap();
    }
    let health = within(broker.cluster_health(&anyone())).await;
    assert!(is_reported(&health.warnings) && !is_reported(&health.problems), "{health:?}");
    while commit(&anyone()).await.is_ok() {}
    assert!(is_reported(&within(broker.cluster_health(&anyone())).await.problems));
}

/// Starts a classic group that reads [`ORDERS`], and has old offsets of this topic and of [`EVENTS`].
async fn start_group_that_has_left_events(cluster: &TestCluster) -> Arc<Broker> {
    let broker = cluster.coordinator(GROUP).await;
    for name in [ORDERS, EVENTS] {
        cluster.create_topic(name, 1).await;
        within(commit_long_ago(&broker, &broker.local_shard(GROUP).unwrap(), GROUP, name)).await.unwrap();
    }
    stabilize(&broker, vec![consumer(dynamic(""), "a")]).await;
    broker
}

async fn topics_with_offsets(broker: &Broker) -> Vec<String> {
    let offsets = within(broker.fetch_offsets(&anyone(), GROUP, &[])).await.unwrap();
    offsets.iter().map(|(target, _)| target.topic.name.to_string()).collect()
}

#[tokio::test]
async fn running_classic_group_can_delete_the_offsets_of_a_topic_that_it_does_not_read() {
    let cluster = TestCluster::start(1).await;
    let broker = start_group_that_has_left_events(&cluster).await;
    let delete = async |name| {
        let partition = NamedPartition { topic: topic(name), topic_id: String::new(), partition: 0 };
        within(broker.delete_offsets(&anyone(), GROUP, &[partition])).await
    };
    assert_eq!(delete(ORDERS).await.unwrap_err().reason, Reason::GroupNotEmpty);
    delete(EVENTS).await.unwrap();
    assert_eq!(topics_with_offsets(&broker).await, [ORDERS]);
}

#[tokio::test]
async fn offsets_of_a_topic_that_a_running_group_does_not_read_expire() {
    let cluster = TestCluster::start(1).await;
    let broker = start_group_that_has_left_events(&cluster).await;
    let shard = broker.local_shard(GROUP).unwrap();
    let term = within(shard.log.serving_term()).await.unwrap();
    within(shard.clean_up(term)).await;
    assert_eq!(topics_with_offsets(&broker).await, [EVENTS, ORDERS], "a member that restarts may read it");
    shard.sessions().unread_since.values_mut().for_each(|since| *since = Timestamp::new(1));
    within(shard.clean_up(term)).await;
    assert_eq!(topics_with_offsets(&broker).await, [ORDERS]);
}
