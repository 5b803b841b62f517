use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::sync::watch;
use varve_controller::{CleanupPolicy, DirtyRatio, TopicSettings};
use varve_replica::{Acks, CompactionLimits, Partition, Produce};
use varve_storage::BoundedRead;
use varve_types::{BatchBuilder, Compression, Offset, Sequence, Timestamp, TopicName, TransactionOutcome};

use super::*;
use crate::BranchRequest;
use crate::backup::{RestoreRequest, TopicSelection};
use crate::groups::{NamedPartition, PartitionOffset};
use crate::local_topics::Replica;
use crate::shards::shard_of;
use crate::test_cluster::{TestCluster, anyone, produce, until, within};
use crate::topics::NewTopic;
use crate::transactions::{Protocol, TransactionalProducer};

const TOPIC: &str = "events";
const NAME: &str = "payments";

/// Repeats a request as a client would.
async fn answer<T>(mut request: impl AsyncFnMut() -> Result<T, ApiError>) -> T {
    let is_final = |result: &Result<T, ApiError>| !result.as_ref().is_err_and(|error| error.retryable(true));
    until("the answer is final", async || Some(request().await).filter(is_final)).await.unwrap()
}

/// A producer that writes one record to each partition in a transaction.
struct Producer<'a>(&'a Broker, TransactionalProducer);

impl<'a> Producer<'a> {
    async fn start(broker: &'a Broker) -> Self {
        let timeout = Duration::from_secs(3600);
        let started =
            answer(async || broker.init_transactional_producer(&anyone(), NAME, timeout, None).await);
        let started = started.await;
        Self(broker, TransactionalProducer { name: NAME.into(), id: started.id, epoch: started.epoch })
    }

    async fn write(&self, targets: &[TopicPartition]) {
        let Self(broker, producer) = self;
        let ids: Vec<PartitionId> = targets.iter().map(TopicPartition::id).collect();
        let number =
            answer(async || broker.add_to_transaction(&anyone(), producer, &ids, Protocol::New).await).await;
        let mut batch = BatchBuilder::new(Compression::None);
        batch.producer(producer.id, producer.epoch, Sequence::new(0)).transactional(true);
        batch.push(Timestamp::new(0), None, Some(b"value"), &[]).unwrap();
        let request = Produce {
            batch: batch.build().unwrap(),
            transaction: Some(number),
            ..produce(b"", Acks::Quorum)
        };
        for target in targets {
            answer(async || broker.produce(&anyone(), target, request.clone()).await).await;
        }
    }

    async fn commit_offset(&self, offset: u64) {
        let target = NamedPartition { topic: name(TOPIC), topic_id: String::new(), partition: 0 };
        let offset =
            PartitionOffset { target, offset: offset.into(), leader_epoch: -1, metadata: String::new() };
        let commit = async || {
            let offsets = vec![offset.clone()];
            self.0
                .commit_offsets_in_transaction(&anyone(), &self.1, Protocol::New, "group", None, offsets)
                .await
        };
        assert!(answer(commit).await.is_empty());
    }

    async fn commit(&mut self) {
        let outcome = TransactionOutcome::Commit;
        let end = async || self.0.end_transaction(&anyone(), &self.1, outcome, Protocol::New).await;
        (self.1.id, self.1.epoch) = answer(end).await;
    }
}

fn name(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn partitions(broker: &Broker, topic: &str) -> Vec<TopicPartition> {
    broker.topics.known(topic).unwrap().partitions().collect()
}

async fn replica(broker: &Broker, target: &TopicPartition) -> Partition {
    let find = async || match broker.topics.local.partition(target.id())?.replica() {
        Replica::Open(replica) => Some(replica.clone()),
        _ => None,
    };
    until("the replica is open", find).await
}

/// The offsets of the batches with records, for each partition of a topic without open transactions.
async fn offsets(broker: &Broker, topic: &str) -> Vec<Vec<u64>> {
    let mut all = Vec::new();
    for target in partitions(broker, topic) {
        let replica = replica(broker, &target).await;
        let mut offsets = Vec::new();
        let mut next = Offset::default();
        while next < replica.progress().high_watermark {
            let read =
                within(replica.load_and_repeat(|| replica.read_committed(next, None, usize::MAX))).await;
            let BoundedRead::Batches(mut batches) = read.unwrap() else { panic!("there is no limit") };
            next = batches.last().unwrap().batch.last_offset().next();
            batches.retain(|stored| !stored.batch.is_marker());
            offsets.extend(batches.iter().map(|stored| stored.batch.base_offset().get()));
        }
        all.push(offsets);
    }
    all
}

async fn branch(broker: &Broker, copy: &str) {
    let request = BranchRequest { source: name(TOPIC), name: name(copy), at: None, retention_ms: None };
    answer(async || broker.branch_topic(&anyone(), request.clone(), &watch::Sender::default()).await).await;
}

async fn back_up_and_restore(broker: &Broker, copy: &str) {
    let store = "s3://backups".parse().unwrap();
    let topics = TopicSelection { named: [TOPIC.to_owned()].into(), excluded: BTreeSet::new() };
    answer(async || broker.create_backup(&anyone(), &store, &topics, &watch::Sender::default()).await).await;
    let request = RestoreRequest {
        store,
        backup: None,
        topics,
        rename: Some(name(copy)),
        at: None,
        replication_factor: None,
        retention_ms: None,
        users: false,
        dry_run: false,
    };
    answer(async || broker.restore(&anyone(), request.clone(), &watch::Sender::default()).await).await;
}

#[tokio::test]
async fn copies_do_not_wait_for_an_open_transaction_and_later_ones_have_it() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(TOPIC, 2).await;
    let broker = cluster.any();
    let targets = partitions(broker, TOPIC);
    let mut producer = Producer::start(broker).await;
    producer.write(&targets).await;
    producer.commit().await;
    producer.write(&targets).await;
    within(broker.produce(&anyone(), &targets[0], produce(b"plain", Acks::Quorum))).await.unwrap();

    back_up_and_restore(broker, "restored").await;
    branch(broker, "branch").await;
    producer.commit().await;
    back_up_and_restore(broker, "restored-later").await;
    branch(broker, "branch-later").await;
    for copy in ["restored", "branch"] {
        assert_eq!(offsets(broker, copy).await, [vec![0, 3], vec![0]], "{copy}");
        assert_eq!(offsets(broker, &format!("{copy}-later")).await, [vec![0, 2, 3], vec![0, 2]], "{copy}");
    }
    for target in &targets {
        let replica = replica(broker, target).await;
        let directory = format!("{:010}/archive/", target.id().get());
        let has_only_its_files = async || {
            let files = cluster.disks[&broker.view.this()].files();
            let count = files.iter().filter(|path| path.to_string_lossy().contains(&directory)).count();
            (count == replica.status().archive.files).then_some(())
        };
        until("the source has deleted the files that it built for the branch", has_only_its_files).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cuts_beside_commits_have_whole_transactions_with_their_offsets() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(TOPIC, 8).await;
    let broker = cluster.any();
    let targets = partitions(broker, TOPIC);
    let mut producer = Producer::start(broker).await;
    let acknowledged = watch::Sender::new(0);
    let is_done = AtomicBool::new(false);
    let commits = async {
        for count in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            producer.write(&targets).await;
            producer.commit_offset(count).await;
            producer.commit().await;
            acknowledged.send_replace(count);
        }
    };
    let cuts = async {
        let mut commits = acknowledged.subscribe();
        for round in 0..40 {
            // Every other cut begins while markers are on their way.
            if round % 2 == 0 {
                within(commits.changed()).await.unwrap();
            }
            let count_min = *commits.borrow_and_update();
            let cut = within(Cut::take(broker, &|_| true, GroupOffsets::Included)).await.unwrap();
            let count = cut.offsets[0].2.offset.get();
            assert!(count >= count_min, "{count} of {count_min} transactions");
            for target in &targets {
                // A transaction has a record and a marker in each partition.
                assert_eq!(cut.mark(target).unwrap().stable_end.get(), 2 * count, "{target}");
            }
        }
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(commits, cuts);
}

#[tokio::test]
async fn hold_reports_a_missing_marker_and_ends_without_its_owner() {
    let cluster = TestCluster::start(1).await;
    cluster.create_topic(TOPIC, 1).await;
    let broker = cluster.any();
    let targets = partitions(broker, TOPIC);
    // First, so that the shards have no replica on the node that does not run.
    let mut producer = Producer::start(broker).await;
    let leaderless = cluster.create_leaderless_topic("leaderless").await.id();
    let shard = shard_of(&broker.topics.known(TRANSACTIONS_TOPIC).unwrap(), NAME);
    let hold = async |id, partition, time| {
        answer(async || broker.hold_commits(&shard, id, &[partition].into(), time).await).await
    };
    let short = Duration::from_millis(50);

    producer.write(&targets).await;
    answer(async || broker.add_to_transaction(&anyone(), &producer.1, &[leaderless], Protocol::New).await)
        .await;
    assert_eq!(hold(1, leaderless, short).await, None);
    producer.commit().await;
    assert_eq!(within(broker.release_commits(&shard, 1)).await, Ok(false));

    assert_eq!(hold(2, leaderless, short).await.as_deref(), Some(NAME));
    until("the other partition has its marker", async || {
        hold(3, targets[0].id(), short).await.is_none().then_some(())
    })
    .await;
    assert_eq!(within(broker.release_commits(&shard, 3)).await, Ok(true));
}

#[tokio::test]
async fn compaction_beyond_a_mark_without_a_lease_causes_a_new_cut() {
    let cluster = TestCluster::start(1).await;
    let broker = cluster.any();
    let settings = TopicSettings {
        cleanup_policy: Some(CleanupPolicy::Compact),
        min_cleanable_dirty_ratio: DirtyRatio::new(0.0),
        segment_ms: Some(1),
        ..TopicSettings::default()
    };
    let topic = within(broker.topics.create(NewTopic { settings, ..NewTopic::named(name(TOPIC)) })).await;
    let target = topic.unwrap().partition(0).unwrap();
    let replica = replica(broker, &target).await;
    let update = async || {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(Timestamp::new(0), Some(b"key"), Some(b"value"), &[]).unwrap();
        let request = Produce { batch: batch.build().unwrap(), ..produce(b"", Acks::Quorum) };
        within(broker.produce(&anyone(), &target, request)).await.unwrap();
    };
    update().await;
    let cuts = AtomicU32::new(0);
    let copy = || async {
        let cut = Cut::take(broker, &|_| true, GroupOffsets::Excluded).await?;
        if cuts.fetch_add(1, Ordering::Relaxed) == 0 {
            cut.release(&target).await;
            update().await;
            until("the first record is removed", async || {
                drop(replica.compact(&target.topic.settings.compaction, &CompactionLimits::default()).await);
                (replica.status().archive.clean_end.get() == 2).then_some(())
            })
            .await;
        }
        LeaderArchive::new(broker, &target).marked_log(cut.mark(&target)?).await
    };
    assert_eq!(within(repeat_lost_cut(copy)).await.unwrap().end.get(), 2);
}
