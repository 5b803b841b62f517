//! Restored topics and branches.

use crate::world::register;
use varve_controller::{
    BACKUP_STORES_MAX, Command, Metadata, MetadataError, Origin, Response, SettingsChange, TopicSettings,
};
use varve_types::{NodeId, PartitionId, Timestamp};

fn cluster() -> Metadata {
    let mut metadata = Metadata::default();
    for number in 1..=5 {
        metadata.apply(&register(&format!("n{number}"), "")).unwrap();
    }
    metadata
}

fn backup(store: &str) -> Origin {
    Origin::Backup { store: store.to_owned(), backup: "1".to_owned(), topic: "a".to_owned(), at: None }
}

fn branch(source: &str, source_partition: PartitionId) -> Origin {
    Origin::Branch { source: source.to_owned(), source_partition, at: None, backup_store: None }
}

fn begin(metadata: &mut Metadata, name: &str, origin: Origin) -> Result<PartitionId, MetadataError> {
    let command = Command::BeginTopic {
        topic: name.to_owned(),
        origin,
        partitions: 3,
        replication_factor: 2,
        created_ms: Timestamp::new(7),
        settings: TopicSettings::default(),
        alive: Vec::new(),
    };
    let Response::Topic(first) = metadata.apply(&command)? else { panic!("no topic in the response") };
    assert_eq!(metadata.topic(name).unwrap().partitions[0], first);
    Ok(first)
}

fn replicas(metadata: &Metadata, name: &str) -> Vec<Vec<NodeId>> {
    let partitions = metadata.topic(name).unwrap().partitions.iter();
    partitions.map(|id| metadata.placement(*id).unwrap().replicas.clone()).collect()
}

#[test]
fn incomplete_topic_reserves_its_name_and_cannot_be_changed_or_branched() {
    let mut metadata = cluster();
    let partition = begin(&mut metadata, "a", backup("s3://b")).unwrap();
    assert_eq!(begin(&mut metadata, "a", backup("s3://b")), Err(MetadataError::TopicExists("a".to_owned())));
    assert!(begin(&mut metadata, "b", branch("a", partition)).is_err());
    let alter = Command::AlterTopic {
        topic: "a".to_owned(),
        partitions: Some(4),
        replication_factor: None,
        settings: SettingsChange::default(),
        alive: Vec::new(),
    };
    assert_eq!(metadata.apply(&alter), Err(MetadataError::TopicIncomplete("a".to_owned())));
    assert_eq!(Metadata::decode(&metadata.encode()).unwrap(), metadata);
    metadata.apply(&Command::CompleteTopic { partition }).unwrap();
    metadata.apply(&alter).unwrap();
    assert_eq!(metadata.topic("a").unwrap().backup_store(), Some("s3://b"));
}

#[test]
fn late_commands_affect_neither_a_complete_topic_nor_a_later_one() {
    let mut metadata = cluster();
    let former = begin(&mut metadata, "a", backup("s3://b")).unwrap();
    metadata.apply(&Command::AbortTopic { partition: former }).unwrap();
    let partition = begin(&mut metadata, "a", backup("s3://b")).unwrap();
    metadata.apply(&Command::AbortTopic { partition: former }).unwrap();
    assert!(metadata.apply(&Command::CompleteTopic { partition: former }).is_err());
    assert!(metadata.topic("a").unwrap().is_incomplete);
    metadata.apply(&Command::CompleteTopic { partition }).unwrap();
    metadata.apply(&Command::AbortTopic { partition }).unwrap();
    assert!(metadata.topic("a").unwrap().serves_clients());
}

#[test]
fn branch_gets_the_replicas_of_its_source() {
    let mut metadata = cluster();
    let partition = begin(&mut metadata, "a", backup("s3://b")).unwrap();
    metadata.apply(&Command::CompleteTopic { partition }).unwrap();
    assert!(
        begin(&mut metadata, "b", branch("a", PartitionId::new(99))).is_err(),
        "another topic had this name"
    );
    begin(&mut metadata, "b", branch("a", partition)).unwrap();
    assert_eq!(replicas(&metadata, "b"), replicas(&metadata, "a"));
}

#[test]
fn a_snapshot_has_the_address_of_a_store_once() {
    let mut metadata = cluster();
    let url = "x".repeat(1024);
    let mut last = PartitionId::new(0);
    for number in 0..1_000 {
        last = begin(&mut metadata, &format!("t{number}"), backup(&url)).unwrap();
    }
    metadata.apply(&Command::CompleteTopic { partition: last }).unwrap();
    let backup_store = Some(url.clone());
    let origin = Origin::Branch { source: "t999".to_owned(), source_partition: last, at: None, backup_store };
    begin(&mut metadata, "branch", origin).unwrap();
    let snapshot = String::from_utf8(metadata.encode()).unwrap();
    assert_eq!(snapshot.matches(&url).count(), 1);
    assert_eq!(Metadata::decode(snapshot.as_bytes()).unwrap(), metadata);
}

#[test]
fn only_the_number_of_different_stores_is_limited() {
    let mut metadata = cluster();
    for number in 0..BACKUP_STORES_MAX {
        begin(&mut metadata, &format!("t{number}"), backup(&format!("s3://b/{number}"))).unwrap();
    }
    assert_eq!(begin(&mut metadata, "a", backup("s3://other")), Err(MetadataError::TooManyBackupStores));
    begin(&mut metadata, "a", backup("s3://b/0")).unwrap();
    metadata.apply(&Command::DeleteTopic { topic: "t1".to_owned() }).unwrap();
    begin(&mut metadata, "b", backup("s3://other")).unwrap();
}
