//! Topics and their settings with Kafka's protocol.

use varve_api::v1;
use varve_env::disk::{FaultyDisk, OpKind};
use varve_kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterableConfig, ApiKey, CreatableTopic, CreatableTopicResult,
    CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteRecordsPartition,
    DeleteRecordsRequest, DeleteRecordsTopic, DeleteTopicsRequest, DescribeConfigsRequest,
    DescribeConfigsResource, DescribeTopicPartitionsRequest, DescribeTopicPartitionsRequestTopic,
    ElectLeadersRequest, ElectLeadersTopic, ErrorCode, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResource, IncrementalAlterableConfig, ListConfigResourcesRequest, MetadataRequest,
    MetadataRequestTopic,
};
use varve_storage::PartitionConfig;
use varve_types::{BatchBuilder, Compression, Timestamp};

use super::{KafkaClient, append, append_bytes, create_topic, start};
use crate::support::{TOPIC, TestNode, config, env_on};
use crate::test_cluster::{TestCluster, until};

/// Waits until the node has this many topics with this many partitions each.
async fn until_topics(node: &TestNode, count: usize, partitions: u32) {
    until(async || {
        let listed = node.cluster.clone().list_topics(v1::ListTopicsRequest::default()).await.unwrap();
        let topics = listed.into_inner().topics;
        (topics.iter().filter(|topic| topic.partitions == partitions).count() == count, topics)
    })
    .await;
}

#[tokio::test]
async fn metadata_create_a_missing_topic_if_the_client_asks_for_it() {
    let (node, mut client) = start().await;
    let ask = |create| {
        let topic = MetadataRequestTopic { name: Some(TOPIC.to_owned()), ..Default::default() };
        MetadataRequest { topics: Some(vec![topic]), allow_auto_topic_creation: create, ..Default::default() }
    };
    let missing = client.ask(ask(false)).await;
    assert_eq!(missing.topics[0].error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let created = client.ask(ask(true)).await;
    let partition = &created.topics[0].partitions[0];
    assert_eq!((partition.error_code, partition.leader_id), (ErrorCode::NONE, 1));
    assert!(partition.leader_epoch > 0 && created.topics[0].topic_id != [0; 16]);
    let broker = &created.brokers[0];
    assert_eq!((broker.node_id, broker.port), (1, i32::from(node.node.rpc_addr().port())));
    let mut repeated = ask(false);
    repeated.topics.iter_mut().for_each(|topics| topics.extend(topics.clone()));
    assert_eq!(client.ask(repeated).await.topics.len(), 1, "a repeated topic is described once");
}

/// Java clients fail if the answer to a successful request has no settings.
#[tokio::test]
async fn validated_topic_has_the_settings_of_the_created_one() {
    let (_node, mut client) = start().await;
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 2,
        replication_factor: -1,
        ..Default::default()
    };
    let mut create = async |validate_only| {
        let request =
            CreateTopicsRequest { topics: vec![topic.clone()], validate_only, ..Default::default() };
        client.ask(request).await.topics.remove(0)
    };
    let validated = create(true).await;
    let created = create(false).await;
    assert_eq!((validated.error_code, created.error_code), (ErrorCode::NONE, ErrorCode::NONE));
    assert!(validated.configs.as_ref().is_some_and(|configs| !configs.is_empty()));
    assert_eq!(CreatableTopicResult { topic_id: created.topic_id, ..validated }, created);
}

#[tokio::test]
async fn topics_are_managed_with_the_names_of_kafka() {
    let (mut node, mut client) = start().await;
    create_topic(
        &mut client,
        1,
        &[("cleanup.policy", "compact"), ("segment.ms", "1000"), ("retention.ms", "5000")],
    )
    .await;
    let described = v1::DescribeTopicRequest { name: TOPIC.to_owned(), create_missing: false };
    let topic = node.cluster.describe_topic(described).await.unwrap().into_inner().topic.unwrap();
    let effective = topic.effective_settings.unwrap();
    assert_eq!(effective.cleanup_policy(), v1::CleanupPolicy::Compact);
    assert_eq!(effective.retention_ms, Some(0), "retention does not apply");
    assert_eq!(effective.segment_ms, Some(1000));

    let resource = DescribeConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.to_owned(),
        configuration_keys: Some(
            ["segment.ms", "retention.ms", "cleanup.policy"].map(str::to_owned).to_vec(),
        ),
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let configs = client.ask(request).await.results.remove(0).configs;
    let configs: Vec<_> = configs.into_iter().map(|config| (config.name, config.value.unwrap())).collect();
    let expected = [("cleanup.policy", "compact"), ("retention.ms", "5000"), ("segment.ms", "1000")];
    assert_eq!(configs, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));

    for (count, expected) in [(3, ErrorCode::NONE), (2, ErrorCode::INVALID_PARTITIONS)] {
        let topics = vec![CreatePartitionsTopic { name: TOPIC.to_owned(), count, assignments: None }];
        let request = CreatePartitionsRequest { topics, ..Default::default() };
        assert_eq!(client.ask(request).await.results[0].error_code, expected);
    }

    assert_eq!(append(&mut client, &["no key"]).await, Err(ErrorCode::INVALID_RECORD));
    let mut batch = BatchBuilder::new(Compression::None);
    for key in ["a", "b", ""] {
        batch.push(Timestamp::new(1), Some(key.as_bytes()), None, &[]).unwrap();
    }
    assert_eq!(append_bytes(&mut client, batch.build().unwrap().into_bytes()).await, Ok(0));
    let delete_before = |offset| {
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.to_owned(), partitions }];
        DeleteRecordsRequest { topics, ..Default::default() }
    };
    let refused = client.ask(delete_before(2)).await;
    assert_eq!(refused.topics[0].partitions[0].error_code, ErrorCode::POLICY_VIOLATION);
    const SET: i8 = 0;
    const APPEND: i8 = 2;
    for (name, config_operation, value, expected) in [
        ("retention.ms", SET, "-1", ErrorCode::NONE),
        ("cleanup.policy", APPEND, "delete", ErrorCode::NONE),
        ("min.compaction.lag.ms", SET, "10", ErrorCode::NONE),
        ("max.compaction.lag.ms", SET, "9", ErrorCode::INVALID_CONFIG),
    ] {
        let configs = vec![IncrementalAlterableConfig {
            name: name.to_owned(),
            config_operation,
            value: Some(value.to_owned()),
        }];
        let resource =
            IncrementalAlterConfigsResource { resource_type: 2, resource_name: TOPIC.to_owned(), configs };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        assert_eq!(client.ask(request).await.responses[0].error_code, expected, "{name}");
    }
    let refused = client.ask(delete_before(-2)).await;
    assert_eq!(refused.topics[0].partitions[0].error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    let deleted = client.ask(delete_before(2)).await;
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 2);

    client.send(5, &DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned()], ..Default::default() }).await;
    let deleted = client.receive::<DeleteTopicsRequest>(5).await;
    assert_eq!(deleted.responses[0].error_code, ErrorCode::NONE);
    assert_eq!(append(&mut client, &["x"]).await.map(|_| ()), Ok(()), "it is created again");
}

/// As in Kafka. Java clients report each partition in the response as a failure.
#[tokio::test]
async fn election_for_all_partitions_omits_those_led_by_their_preferred_replica() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 2, &[]).await;
    let named = vec![ElectLeadersTopic { topic: TOPIC.to_owned(), partitions: vec![0, 1] }];
    for (topic_partitions, expected) in
        [(Some(named), vec![ErrorCode::ELECTION_NOT_NEEDED; 2]), (None, vec![])]
    {
        let elected = client.ask(ElectLeadersRequest { topic_partitions, ..Default::default() }).await;
        let partitions = &elected.replica_election_results[0].partition_result;
        assert_eq!(partitions.iter().map(|partition| partition.error_code).collect::<Vec<_>>(), expected);
    }
}

/// Kafka's clients wait 30 seconds for the answer. Then they send the request again, and learn that the topics exist.
#[tokio::test]
async fn topics_of_one_request_are_created_and_extended_at_the_same_time() {
    const COUNT: usize = 16;
    let (node, mut client) = start().await;
    // Each change waits for 5 seconds.
    let blocked = node.disk.block(OpKind::CreateDir);
    let topic = |number| CreatableTopic {
        name: format!("events-{number}"),
        num_partitions: 1,
        replication_factor: -1,
        ..Default::default()
    };
    let topics = (0..COUNT).map(topic).collect();
    let version = *ApiKey::CreateTopics.versions().end();
    client.send(version, &CreateTopicsRequest { topics, ..Default::default() }).await;
    until_topics(&node, COUNT, 1).await;
    drop(blocked);
    let created = client.receive::<CreateTopicsRequest>(version).await.topics;
    assert!(created.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{created:?}");

    let blocked = node.disk.block(OpKind::CreateDir);
    let topic =
        |topic: CreatableTopicResult| CreatePartitionsTopic { name: topic.name, count: 2, assignments: None };
    let topics = created.into_iter().map(topic).collect();
    let version = *ApiKey::CreatePartitions.versions().end();
    client.send(version, &CreatePartitionsRequest { topics, ..Default::default() }).await;
    until_topics(&node, COUNT, 2).await;
    drop(blocked);
    let extended = client.receive::<CreatePartitionsRequest>(version).await.results;
    assert!(extended.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{extended:?}");
}

/// The server waits some seconds for each leader. Clients wait 30 seconds for the whole answer.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_server_answers_for_many_topics_before_the_client_gives_up() {
    const COUNT: usize = 40;
    let cluster = TestCluster::start(3).await;
    let addr = cluster.member(1).node.rpc_addr();
    let mut first = KafkaClient::connect(addr).await;
    let mut second = KafkaClient::connect(addr).await;
    let mut third = KafkaClient::connect(addr).await;
    let mut fourth = KafkaClient::connect(addr).await;
    let names: Vec<String> = (0..COUNT).map(|number| format!("events-{number:02}")).collect();
    let topic = |name: &String| CreatableTopic {
        name: name.clone(),
        num_partitions: 1,
        replication_factor: -1,
        ..Default::default()
    };
    let topics = names.iter().map(topic).collect();
    let created = first.ask(CreateTopicsRequest { topics, ..Default::default() }).await.topics;
    assert!(created.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{created:?}");
    cluster.until_healthy().await;

    cluster.switchboard.isolate(1, [2, 3]);
    let _topics = until(async || {
        let topics = first.ask(MetadataRequest { topics: None, ..Default::default() }).await.topics;
        (topics.iter().all(|topic| topic.partitions[0].leader_id == -1), topics)
    })
    .await;
    // For all partitions.
    let elect = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
    let topic = |name: &String| DeleteRecordsTopic {
        name: name.clone(),
        partitions: vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }],
    };
    let delete = DeleteRecordsRequest { topics: names.iter().map(topic).collect(), ..Default::default() };
    let name = "retention.ms".to_owned();
    let value = Some("5000".to_owned());
    let configs = vec![AlterableConfig { name: name.clone(), value: value.clone() }];
    let resource = |name: &String| AlterConfigsResource {
        resource_type: 2,
        resource_name: name.clone(),
        configs: configs.clone(),
    };
    let resources = names.iter().map(resource).collect();
    let replace = AlterConfigsRequest { resources, ..Default::default() };
    let configs = vec![IncrementalAlterableConfig { name, value, ..Default::default() }];
    let resource = |name: &String| IncrementalAlterConfigsResource {
        resource_type: 2,
        resource_name: name.clone(),
        configs: configs.clone(),
    };
    let resources = names.iter().map(resource).collect();
    let change = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    let (elected, deleted, replaced, changed) =
        tokio::join!(first.ask(elect), second.ask(delete), third.ask(replace), fourth.ask(change));

    let elected = elected.replica_election_results;
    assert!(elected.iter().map(|topic| &topic.topic).eq(&names), "{elected:?}");
    assert!(
        elected.iter().all(|topic| topic.partition_result[0].error_code != ErrorCode::NONE),
        "{elected:?}"
    );
    let deleted = deleted.topics;
    assert!(deleted.iter().map(|topic| &topic.name).eq(&names), "{deleted:?}");
    assert!(deleted.iter().all(|topic| topic.partitions[0].error_code != ErrorCode::NONE), "{deleted:?}");
    for altered in [replaced.responses, changed.responses] {
        assert!(altered.iter().map(|topic| &topic.resource_name).eq(&names), "{altered:?}");
        assert!(altered.iter().all(|topic| topic.error_code != ErrorCode::NONE), "{altered:?}");
    }
}

/// Clients only connect to leaders that are in the list of servers. A server without a replica has to ask who leads.
#[tokio::test(flavor = "multi_thread")]
async fn leader_is_listed_although_gossip_reports_it_as_failed() {
    for replication_factor in [3, 1] {
        let cluster = TestCluster::start(3).await;
        cluster.create(replication_factor).await;
        let leader = cluster.leader().await;
        let number = (1..=3).find(|number| *number != leader).unwrap();
        let id = cluster.member(leader).id();
        let other = cluster.member(number);
        cluster.gossip.partition(&[TestCluster::name(leader).as_str()]);
        let watch = other.cluster.clone().watch_servers(v1::WatchServersRequest {}).await;
        let mut watch = watch.unwrap().into_inner();
        until(async || {
            let servers = watch.message().await.unwrap().unwrap().servers.unwrap_or_default().servers;
            (servers.iter().any(|server| server.id == id && !server.alive), servers)
        })
        .await;

        let mut client = KafkaClient::connect(other.node.rpc_addr()).await;
        // The first request can time out while the servers connect to each other.
        let metadata = until(async || {
            let metadata = client.ask(MetadataRequest { topics: None, ..Default::default() }).await;
            (u64::try_from(metadata.topics[0].partitions[0].leader_id) == Ok(id), metadata)
        })
        .await;
        assert!(
            metadata.brokers.iter().any(|broker| u64::try_from(broker.node_id) == Ok(id)),
            "{metadata:?}"
        );
        let partition = &metadata.topics[0].partitions[0];
        assert!(partition.isr_nodes.contains(&partition.leader_id), "{metadata:?}");
        // Forwarded requests reach it too.
        cluster.produce(number, "x").await;
    }
}

/// As in Kafka. Otherwise a request could copy a long list thousands of times.
#[tokio::test]
async fn setting_is_changed_once_in_a_request() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    let name = "segment.ms".to_owned();
    let value = Some("1000".to_owned());
    let config = IncrementalAlterableConfig { name, value, ..Default::default() };
    for (count, expected) in [(1, ErrorCode::NONE), (2, ErrorCode::INVALID_REQUEST)] {
        let resource_type = 2;
        let resource_name = TOPIC.to_owned();
        let configs = vec![config.clone(); count];
        let resource = IncrementalAlterConfigsResource { resource_type, resource_name, configs };
        let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
        assert_eq!(client.ask(request).await.responses[0].error_code, expected);
    }
}

/// The settings that `kafka-topics --describe` prints: those that do not have their default.
async fn changed_settings(client: &mut KafkaClient, resource_type: i8, name: &str) -> Vec<String> {
    const DEFAULT_CONFIG: i8 = 5;
    let resource =
        DescribeConfigsResource { resource_type, resource_name: name.to_owned(), configuration_keys: None };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let described = client.ask(request).await.results.remove(0);
    assert!(!described.configs.is_empty(), "{described:?}");
    let changed = described.configs.into_iter().filter(|config| config.config_source != DEFAULT_CONFIG);
    changed.map(|config| format!("{}={}", config.name, config.value.unwrap())).collect()
}

#[tokio::test]
async fn only_settings_that_were_set_look_changed() {
    let disk = FaultyDisk::new(1);
    let mut config = config();
    config.rack = "west".to_owned();
    config.retention_ms = Some(60_000);
    config.segment_bytes = PartitionConfig::default().segment_bytes;
    let node = TestNode::start_in(env_on(&disk), disk, config).await;
    let mut client = KafkaClient::connect(node.node.rpc_addr()).await;
    create_topic(&mut client, 1, &[("retention.bytes", "0"), ("max.message.bytes", "10485760")]).await;
    let expected = ["max.message.bytes=10485760", "retention.bytes=0", "retention.ms=60000"];
    assert_eq!(changed_settings(&mut client, 2, TOPIC).await, expected);
    let of_server = changed_settings(&mut client, 4, "1").await;
    for setting in ["broker.rack=west", "log.retention.ms=60000"] {
        assert!(of_server.contains(&setting.to_owned()), "{of_server:?}");
    }
    assert!(changed_settings(&mut client, 32, "billing").await.is_empty());
}

/// As in Kafka. The repetitions may contradict each other.
#[tokio::test]
async fn topic_that_a_request_names_twice_is_not_changed() {
    let (node, mut client) = start().await;
    let topic = |name: &str| CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: -1,
        ..Default::default()
    };
    let topics = vec![topic("twice"), topic(TOPIC), topic("twice")];
    let created = client.ask(CreateTopicsRequest { topics, ..Default::default() }).await.topics;
    let codes: Vec<ErrorCode> = created.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [ErrorCode::INVALID_REQUEST, ErrorCode::NONE]);

    let topics = vec![CreatePartitionsTopic { name: TOPIC.to_owned(), count: 2, assignments: None }; 2];
    let extended = client.ask(CreatePartitionsRequest { topics, ..Default::default() }).await;
    assert_eq!(extended.results[0].error_code, ErrorCode::INVALID_REQUEST);
    let resource =
        AlterConfigsResource { resource_type: 2, resource_name: TOPIC.to_owned(), configs: vec![] };
    let altered =
        client.ask(AlterConfigsRequest { resources: vec![resource; 2], ..Default::default() }).await;
    assert_eq!(altered.responses[0].error_code, ErrorCode::INVALID_REQUEST);
    client
        .send(5, &DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned(); 2], ..Default::default() })
        .await;
    let deleted = client.receive::<DeleteTopicsRequest>(5).await;
    assert_eq!(deleted.responses[0].error_code, ErrorCode::INVALID_REQUEST);
    until_topics(&node, 1, 1).await;
}

#[tokio::test]
async fn partitions_are_described_in_pages() {
    let (_node, mut client) = start().await;
    let topic = |(name, num_partitions): (&str, i32)| CreatableTopic {
        name: name.to_owned(),
        num_partitions,
        replication_factor: -1,
        ..Default::default()
    };
    let topics = [("a", 3), ("b", 1), ("d", 1)].map(topic).to_vec();
    client.ask(CreateTopicsRequest { topics, ..Default::default() }).await;
    for (names, expected) in [
        (vec![], vec!["a[0, 1]", "a[2] b[0]", "d[0]"]),
        (vec!["d", "c", "a"], vec!["a[0, 1]", "a[2] c[] d[0]"]),
    ] {
        let topic = |name: &str| DescribeTopicPartitionsRequestTopic { name: name.to_owned() };
        let topics = names.into_iter().map(topic).collect();
        let mut request =
            DescribeTopicPartitionsRequest { topics, response_partition_limit: 2, cursor: None };
        for expected in expected {
            let page = client.ask(request.clone()).await;
            let mut described = Vec::new();
            for topic in page.topics {
                let numbers: Vec<i32> =
                    topic.partitions.iter().map(|partition| partition.partition_index).collect();
                assert_eq!(topic.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, numbers.is_empty());
                assert_eq!(topic.topic_authorized_operations > 0, !numbers.is_empty());
                described.push(format!("{}{numbers:?}", topic.name.unwrap()));
            }
            assert_eq!(described.join(" "), expected);
            request.cursor = page.next_cursor;
        }
        assert_eq!(request.cursor, None);
    }
}

#[tokio::test]
async fn topics_and_servers_are_listed_as_resources_with_settings() {
    let (_node, mut client) = start().await;
    create_topic(&mut client, 1, &[]).await;
    for (resource_types, expected) in [(vec![], vec![TOPIC, "1", "1"]), (vec![2, 32], vec![TOPIC])] {
        let listed = client.ask(ListConfigResourcesRequest { resource_types }).await.config_resources;
        assert!(listed.iter().map(|resource| &resource.resource_name).eq(expected), "{listed:?}");
    }
}
