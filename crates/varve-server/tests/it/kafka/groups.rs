//! Consumer groups with Kafka's protocol.

use bytes::Bytes;
use varve_api::status::from_status;
use varve_api::v1;
use varve_api::v1::group_service_client::GroupServiceClient;
use varve_controller::GROUP_SHARDS;
use varve_kafka::{
    ApiKey, ApiVersionsRequest, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    ConsumerGroupTopic, DeleteTopicState, DeleteTopicsRequest, DescribeGroupsRequest, ErrorCode,
    FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    LeaveGroupMember, LeaveGroupRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetFetchRequest, OffsetFetchRequestGroup,
    OffsetFetchRequestTopic, SyncGroupRequest, SyncGroupRequestAssignment,
};
use varve_server::REQUEST_BYTES_MAX;
use varve_types::{Reason, partition_of_key};

use super::{
    GROUP, KafkaClient, OFFSETS_BY_NAME, append, create_topic, find_coordinator, reserved_bytes, start,
    start_with_metrics,
};
use crate::support::{TOPIC, TestNode, config, connect, refused, segments, within};
use crate::test_cluster::{TestCluster, until};

fn join(member: &str) -> JoinGroupRequest {
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06events\0\0\0\0");
    JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        member_id: member.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
        ..Default::default()
    }
}

/// Joins as the only member.
async fn join_alone(client: &mut KafkaClient) -> JoinGroupResponse {
    let refused = client.ask(join("")).await;
    assert_eq!(refused.error_code, ErrorCode::MEMBER_ID_REQUIRED);
    let joined = client.ask(join(&refused.member_id)).await;
    assert_eq!((joined.error_code, &joined.leader), (ErrorCode::NONE, &joined.member_id));
    joined
}

/// Sends heartbeats of a member that uses the protocol of KIP-848 until it owns this many partitions. Returns its epoch
/// and the partitions.
async fn until_owned(
    client: &mut KafkaClient,
    member: &str,
    mut member_epoch: i32,
    wanted: usize,
) -> (i32, Vec<ConsumerGroupTopic>) {
    until(async || {
        let heartbeat = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: member.to_owned(),
            member_epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
            topic_partitions: (member_epoch == 0).then(Vec::new),
            ..Default::default()
        };
        let response = client.ask(heartbeat).await;
        assert_eq!(response.error_code, ErrorCode::NONE);
        member_epoch = response.member_epoch;
        let owned = response.assignment.unwrap().topic_partitions;
        let count: usize = owned.iter().map(|topic| topic.partitions.len()).sum();
        (count == wanted, (member_epoch, owned))
    })
    .await
}

#[tokio::test]
async fn member_of_a_classic_group_joins_commits_and_leaves() {
    let (node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    append(&mut client, &["a", "b"]).await.unwrap();
    find_coordinator(&mut client).await;
    let joined = join_alone(&mut client).await;
    assert_eq!(joined.members.len(), 1);
    // Version 0: one topic with partition 0, and no user data.
    let assignment = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06events\0\0\0\x01\0\0\0\0\0\0\0\0");
    let synced = client
        .ask(SyncGroupRequest {
            group_id: GROUP.to_owned(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments: vec![SyncGroupRequestAssignment {
                member_id: joined.member_id.clone(),
                assignment: assignment.clone(),
            }],
            ..Default::default()
        })
        .await;
    assert_eq!((synced.error_code, synced.assignment), (ErrorCode::NONE, assignment));

    let heartbeat = |generation_id| HeartbeatRequest {
        group_id: GROUP.to_owned(),
        generation_id,
        member_id: joined.member_id.clone(),
        ..Default::default()
    };
    assert_eq!(client.ask(heartbeat(joined.generation_id)).await.error_code, ErrorCode::NONE);
    assert_eq!(
        client.ask(heartbeat(joined.generation_id + 1)).await.error_code,
        ErrorCode::ILLEGAL_GENERATION
    );

    let commit = |generation, committed_offset| {
        let partition =
            OffsetCommitRequestPartition { partition_index: 0, committed_offset, ..Default::default() };
        OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: generation,
            member_id: joined.member_id.clone(),
            topics: vec![OffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        }
    };
    let refused = client.ask_in(OFFSETS_BY_NAME, commit(joined.generation_id - 1, 1)).await;
    assert_eq!(refused.topics[0].partitions[0].error_code, ErrorCode::ILLEGAL_GENERATION);

    let request = OffsetFetchRequest {
        group_id: GROUP.to_owned(),
        topics: Some(vec![OffsetFetchRequestTopic {
            name: TOPIC.to_owned(),
            partition_indexes: vec![0, 7],
            ..Default::default()
        }]),
        ..Default::default()
    };
    // As in Kafka, a negative offset stands for none: the next consumer begins as it is configured.
    for (committed_offset, stored) in [(0, 0), (-1, -1), (0, 0), (-2, -1), (1, 1)] {
        let committed = client.ask_in(OFFSETS_BY_NAME, commit(joined.generation_id, committed_offset)).await;
        assert_eq!(committed.topics[0].partitions[0].error_code, ErrorCode::NONE);
        client.send(7, &request).await;
        let offsets = client.receive::<OffsetFetchRequest>(7).await;
        let partitions = offsets.topics[0].partitions.iter();
        let offsets: Vec<_> = partitions.map(|found| (found.committed_offset, found.error_code)).collect();
        assert_eq!(offsets, [(stored, ErrorCode::NONE), (-1, ErrorCode::NONE)]);
    }

    // Varve's own tools show the group too.
    let request = v1::DescribeGroupRequest { group: GROUP.to_owned() };
    let mut groups = GroupServiceClient::new(connect(&node.node).await);
    let group = groups.describe_group(request).await.unwrap().into_inner();
    assert_eq!((group.members.len(), group.members[0].topics.as_slice()), (1, &["events".to_owned()][..]));
    assert_eq!((group.positions[0].committed_offset, group.positions[0].lag_records), (Some(1), Some(1)));
    let listed = client.ask(ListGroupsRequest::default()).await;
    assert_eq!(
        (listed.groups[0].group_id.as_str(), listed.groups[0].group_state.as_str()),
        (GROUP, "Stable")
    );
    let groups = vec![GROUP.to_owned()];
    let described = client.ask(DescribeGroupsRequest { groups, include_authorized_operations: true }).await;
    assert_eq!(described.groups[0].members[0].client_id, "test");
    assert!(described.groups[0].authorized_operations > 0);

    let member = LeaveGroupMember { member_id: joined.member_id.clone(), ..Default::default() };
    let request =
        LeaveGroupRequest { group_id: GROUP.to_owned(), members: vec![member], ..Default::default() };
    assert_eq!(client.ask(request).await.members[0].error_code, ErrorCode::NONE);
    assert_eq!(client.ask(heartbeat(joined.generation_id)).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[tokio::test]
async fn missing_group_has_authorized_operations() {
    let (_node, mut client) = start().await;
    let groups = vec![GROUP.to_owned()];
    let request = DescribeGroupsRequest { groups, include_authorized_operations: true };
    let group = client.ask_in(5, request).await.groups.remove(0);
    assert_eq!((group.error_code, group.group_state.as_str()), (ErrorCode::NONE, "Dead"));
    assert!(group.authorized_operations > 0);
}

/// A member waits until all others have joined again, which can take minutes.
#[tokio::test]
async fn waiting_member_keeps_no_memory_for_its_request() {
    let (node, mut first, read_metrics) = start_with_metrics().await;
    create_topic(&mut first, 1, &[]).await;
    find_coordinator(&mut first).await;
    join_alone(&mut first).await;
    let mut second = KafkaClient::connect(node.node.rpc_addr()).await;
    let mut large = join(&second.ask(join("")).await.member_id);
    large.protocols[0].metadata = vec![0; REQUEST_BYTES_MAX].into();
    second.send(*ApiKey::JoinGroup.versions().end(), &large).await;
    until(async || {
        let metrics = read_metrics();
        let is_waiting = metrics.contains("varve_rpc_active{rpc_method=\"kafka/JoinGroup\"} 1\n");
        let reserved = reserved_bytes(&metrics);
        (is_waiting && reserved == 0.0, (is_waiting, reserved))
    })
    .await;
}

/// As when a process is stopped while it joins. All others would have to wait until its session expires.
#[tokio::test]
async fn rebalance_does_not_count_a_member_that_has_disconnected() {
    let (node, mut first) = start().await;
    find_coordinator(&mut first).await;
    let joined = join_alone(&mut first).await;
    let mut second = KafkaClient::connect(node.node.rpc_addr()).await;
    let member_id = second.ask(join("")).await.member_id;
    second.send(*ApiKey::JoinGroup.versions().end(), &join(&member_id)).await;
    until(async || {
        let heartbeat = HeartbeatRequest {
            group_id: GROUP.to_owned(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            ..Default::default()
        };
        let code = first.ask(heartbeat).await.error_code;
        (code == ErrorCode::REBALANCE_IN_PROGRESS, code)
    })
    .await;
    let members = vec![LeaveGroupMember { member_id, ..Default::default() }];
    let leave = LeaveGroupRequest { group_id: GROUP.to_owned(), members, ..Default::default() };
    second.send(*ApiKey::LeaveGroup.versions().end(), &leave).await;
    drop(second);
    // The server has noticed the end of the connection when it answers a later request on another one.
    let mut other = KafkaClient::connect(node.node.rpc_addr()).await;
    other.ask(ApiVersionsRequest::default()).await;
    assert_eq!(first.ask(join(&joined.member_id)).await.members.len(), 1);
}

/// Many monitoring tools only know the request for classic groups, and fail if a consumer has no assignment.
#[tokio::test]
async fn request_for_classic_groups_describes_members_of_the_newer_protocol() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    until_owned(&mut client, "member", 0, 1).await;
    let request = DescribeGroupsRequest { groups: vec![GROUP.to_owned()], ..Default::default() };
    let member = client.ask(request).await.groups.remove(0).members.remove(0);
    // Version 0: one topic, in the assignment with partition 0, and no user data.
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06events\xff\xff\xff\xff");
    let assignment = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06events\0\0\0\x01\0\0\0\0\xff\xff\xff\xff");
    assert_eq!((member.member_metadata, member.member_assignment), (metadata, assignment));
}

#[tokio::test]
async fn consumer_keeps_the_assignor_that_it_does_not_repeat() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    let next = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "member".to_owned(),
        ..Default::default()
    };
    let first = ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        subscribed_topic_regex: Some("event.*".to_owned()),
        server_assignor: Some("range".to_owned()),
        topic_partitions: Some(Vec::new()),
        ..next.clone()
    };
    let joined = client.ask(first).await;
    assert_eq!(joined.error_code, ErrorCode::NONE);
    let next = ConsumerGroupHeartbeatRequest { member_epoch: joined.member_epoch, ..next };
    assert_eq!(client.ask(next).await.error_code, ErrorCode::NONE);
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
    assert_eq!(client.ask(request).await.groups[0].assignor_name, "range");
}

#[tokio::test]
async fn impossible_topic_name_does_not_end_a_consumer() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    let join = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "member".to_owned(),
        subscribed_topic_names: Some(vec!["no such topic!".to_owned(), TOPIC.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    assert_eq!(client.ask(join).await.error_code, ErrorCode::NONE);
    let request = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
    assert_eq!(client.ask(request).await.groups[0].members[0].subscribed_topic_names, [TOPIC]);
}

/// A new coordinator may not know a new topic yet.
#[tokio::test]
async fn partition_of_an_unknown_topic_does_not_count_as_released() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 2, &[]).await;
    find_coordinator(&mut client).await;
    let (epoch, _) = until_owned(&mut client, "first", 0, 2).await;
    let (waiting, _) = until_owned(&mut client, "second", 0, 0).await;
    let (epoch, kept) = until_owned(&mut client, "first", epoch, 1).await;
    let unknown = ConsumerGroupTopic { topic_id: [7; 16], partitions: vec![0] };
    for (owned, released) in [(vec![unknown], 0), (kept, 1)] {
        let heartbeat = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: "first".to_owned(),
            member_epoch: epoch,
            topic_partitions: Some(owned),
            ..Default::default()
        };
        assert_eq!(client.ask(heartbeat).await.error_code, ErrorCode::NONE);
        until_owned(&mut client, "second", waiting, released).await;
    }
}

/// Clients repeat a commit after `STALE_MEMBER_EPOCH`. If they sent the current epoch, they would do so for minutes.
#[tokio::test]
async fn commit_for_a_partition_of_another_member_is_not_repeated() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    until_owned(&mut client, "owner", 0, 1).await;
    let (epoch, _) = until_owned(&mut client, "other", 0, 0).await;
    for (epoch, expected) in
        [(epoch, ErrorCode::FENCED_MEMBER_EPOCH), (epoch - 1, ErrorCode::STALE_MEMBER_EPOCH)]
    {
        let topic = OffsetCommitRequestTopic {
            name: TOPIC.to_owned(),
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..Default::default()
        };
        let commit = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: epoch,
            member_id: "other".to_owned(),
            topics: vec![topic],
            ..Default::default()
        };
        assert_eq!(client.ask_in(OFFSETS_BY_NAME, commit).await.topics[0].partitions[0].error_code, expected);
    }
}

/// The application is still busy with records of the old topic, while the client sends heartbeats.
#[tokio::test]
async fn offset_of_a_deleted_topic_is_not_stored_for_a_new_one_with_its_name() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    let (epoch, old) = until_owned(&mut client, "member", 0, 1).await;
    let heartbeat = |member_epoch, topic_partitions| ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "member".to_owned(),
        member_epoch,
        topic_partitions,
        ..Default::default()
    };
    let commit = |epoch, topic_id| {
        let partitions = vec![OffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }];
        OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            generation_id_or_member_epoch: epoch,
            member_id: "member".to_owned(),
            topics: vec![OffsetCommitRequestTopic { name: TOPIC.to_owned(), topic_id, partitions }],
            ..Default::default()
        }
    };
    let code = |committed: OffsetCommitResponse| committed.topics[0].partitions[0].error_code;
    client.ask(heartbeat(epoch, Some(old.clone()))).await;
    let topics = vec![DeleteTopicState { name: Some(TOPIC.to_owned()), ..Default::default() }];
    client.ask(DeleteTopicsRequest { topics, ..Default::default() }).await;
    create_topic(&mut client, 1, &[]).await;

    let revoked = until(async || {
        let next = client.ask(heartbeat(epoch, None)).await.member_epoch;
        (next > epoch, next)
    })
    .await;
    let waiting = client.ask(heartbeat(revoked, None)).await;
    assert_eq!(waiting.member_epoch, revoked, "the member has not released the old partition yet");
    let by_name = client.ask_in(OFFSETS_BY_NAME, commit(revoked, [0; 16])).await;
    assert_eq!(code(by_name), ErrorCode::FENCED_MEMBER_EPOCH);

    let released = client.ask(heartbeat(revoked, Some(Vec::new()))).await;
    let (epoch, new) = until_owned(&mut client, "member", released.member_epoch, 1).await;
    assert_eq!(code(client.ask(commit(epoch, old[0].topic_id)).await), ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(code(client.ask(commit(epoch, new[0].topic_id)).await), ErrorCode::NONE);

    let topic = |topic: &ConsumerGroupTopic| OffsetFetchRequestTopic {
        topic_id: topic.topic_id,
        partition_indexes: vec![0],
        ..Default::default()
    };
    let mut fetch = async |topics| {
        let group = OffsetFetchRequestGroup { group_id: GROUP.to_owned(), topics, ..Default::default() };
        let mut fetched = client.ask(OffsetFetchRequest { groups: vec![group], ..Default::default() }).await;
        let topics = fetched.groups.remove(0).topics.into_iter();
        topics
            .map(|topic| {
                (topic.topic_id, topic.partitions[0].committed_offset, topic.partitions[0].error_code)
            })
            .collect::<Vec<_>>()
    };
    let stored = (new[0].topic_id, 7, ErrorCode::NONE);
    let unknown = (old[0].topic_id, -1, ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(fetch(Some(vec![topic(&old[0]), topic(&new[0])])).await, [unknown, stored]);
    assert_eq!(fetch(None).await, [stored]);
}

/// If the name was copied for each partition, the answer would take gigabytes of memory.
#[tokio::test(flavor = "multi_thread")]
async fn long_topic_name_does_not_delay_the_answer_for_many_partitions() {
    const PARTITIONS: i32 = 200_000;
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    find_coordinator(&mut client).await;
    let topic = |name: String, partitions: std::ops::Range<i32>| {
        let partition =
            |partition_index| OffsetCommitRequestPartition { partition_index, ..Default::default() };
        OffsetCommitRequestTopic {
            name,
            partitions: partitions.map(partition).collect(),
            ..Default::default()
        }
    };
    let long_name = "x".repeat(i16::MAX as usize);
    let topics = vec![topic(TOPIC.to_owned(), 0..1), topic(long_name, 0..PARTITIONS)];
    let request = OffsetCommitRequest { group_id: GROUP.to_owned(), topics, ..Default::default() };
    let committed = client.ask_in(OFFSETS_BY_NAME, request).await.topics;
    assert_eq!(committed[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(committed[1].partitions.len(), PARTITIONS as usize);
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert!(committed[1].partitions.iter().all(|partition| partition.error_code == unknown));
}

/// The server waits some seconds for the coordinator of each group. Clients wait 30 seconds for the whole answer.
#[tokio::test(flavor = "multi_thread")]
async fn groups_without_a_coordinator_are_answered_at_the_same_time() {
    let mut cluster = TestCluster::start(3).await;
    let addr = cluster.member(1).node.rpc_addr();
    let mut client = KafkaClient::connect(addr).await;
    let mut other = KafkaClient::connect(addr).await;
    let mut third = KafkaClient::connect(addr).await;
    let names: Vec<String> = (0..40).map(|number| format!("group-{number}")).collect();
    let find = FindCoordinatorRequest { coordinator_keys: names.clone(), ..Default::default() };
    // Creates the shards of the groups.
    client.ask(find.clone()).await;
    cluster.until_healthy().await;

    cluster.kill_all_but(1);
    let found = until(async || {
        let coordinators = client.ask(find.clone()).await.coordinators;
        (coordinators.iter().any(|found| found.error_code != ErrorCode::NONE), coordinators)
    })
    .await;
    assert!(found.iter().map(|found| &found.key).eq(&names), "{found:?}");
    let describe = DescribeGroupsRequest { groups: names.clone(), ..Default::default() };
    let group = |name: &String| OffsetFetchRequestGroup { group_id: name.clone(), ..Default::default() };
    let fetch = OffsetFetchRequest { groups: names.iter().map(group).collect(), ..Default::default() };
    let partition = |partition_index| OffsetDeleteRequestPartition { partition_index };
    let partitions = (0..100).map(partition).collect();
    let topics = vec![OffsetDeleteRequestTopic { name: TOPIC.to_owned(), partitions }];
    let delete = OffsetDeleteRequest { group_id: names[0].clone(), topics };
    let (described, fetched, deleted) =
        tokio::join!(client.ask(describe), other.ask(fetch), third.ask(delete));
    assert!(described.groups.iter().all(|group| group.error_code != ErrorCode::NONE));
    assert!(fetched.groups.iter().all(|group| group.error_code != ErrorCode::NONE));
    assert_eq!((described.groups.len(), fetched.groups.len()), (names.len(), names.len()));
    let partitions = &deleted.topics[0].partitions;
    assert!((0..100).eq(partitions.iter().map(|deleted| deleted.partition_index)));
    assert!(partitions.iter().all(|deleted| deleted.error_code != ErrorCode::NONE), "{partitions:?}");
}

/// After the codes for a missing coordinator and for damaged storage, Java's consumers would ask again forever.
#[tokio::test]
async fn damage_of_the_only_replica_of_a_group_is_reported() {
    let (node, mut client) = start().await;
    // The group is in the first partition of the first topic.
    let mut names = (0..).map(|number| format!("group-{number}"));
    let group = names.find(|name| partition_of_key(name.as_bytes(), GROUP_SHARDS) == 0).unwrap();
    let find = FindCoordinatorRequest { coordinator_keys: vec![group.clone()], ..Default::default() };
    assert_eq!(client.ask(find.clone()).await.coordinators[0].error_code, ErrorCode::NONE);
    let TestNode { node, disk, .. } = node;
    within(node.shutdown()).await.unwrap();
    let segment = &segments(&disk)[0];
    // The header of a segment contains the position of the first entry.
    let position: [u8; 8] = disk.contents(segment).unwrap()[104..112].try_into().unwrap();
    disk.flip(segment, u64::from_le_bytes(position) + 20, 1).unwrap();

    let node = TestNode::start_with(disk, config()).await;
    let mut groups = GroupServiceClient::new(connect(&node.node).await);
    until(async || {
        let described = groups.describe_group(v1::DescribeGroupRequest { group: group.clone() }).await;
        let reason = described.as_ref().err().map(|status| from_status(status).reason);
        (reason == Some(Reason::DataLoss), described)
    })
    .await
    .unwrap_err();
    refused(groups.list_groups(v1::ListGroupsRequest {}).await, Reason::DataLoss);
    let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
    let found = client.ask(find).await.coordinators.remove(0);
    assert_eq!(found.error_code, ErrorCode::UNKNOWN_SERVER_ERROR, "{:?}", found.error_message);
}
