//! Periodic maintenance: retention, and the periodic work of storage.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use varve_env::Env;
use varve_replica::Peers;
use varve_storage::Storage;

use crate::failing_work::{FailingWork, Work};
use crate::limits::{RETENTION_TRIM_TIMEOUT, STORAGE_TICK_INTERVAL};
use crate::local_topics::LocalTopics;

/// How often the time of retention is saved.
const TIME_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

/// Runs the periodic work of storage, such as measuring the free space. Never returns.
pub async fn run_storage_ticks(storage: Storage) {
    let mut ticks = interval(STORAGE_TICK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        storage.tick();
    }
}

/// Continues retention at the time that was saved before the node stopped, so that a restart does not end its protection
/// against a clock that is ahead. Call it before anything is deleted by its age. Returns the task that saves the time
/// from now on.
pub(crate) async fn resume_retention_time(
    env: Env,
    storage: Storage,
    peers: Peers,
) -> impl Future<Output = ()> {
    let stored = storage.clone();
    match env.blocking.run(move || stored.retention_time()).await {
        Ok(Some(saved)) => peers.resume_retention(saved),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "cannot read the time of retention: it follows the clock"),
    }
    save_retention_time(&env, &storage, &peers).await;
    async move {
        loop {
            sleep(TIME_SAVE_INTERVAL).await;
            save_retention_time(&env, &storage, &peers).await;
        }
    }
}

async fn save_retention_time(env: &Env, storage: &Storage, peers: &Peers) {
    let storage = storage.clone();
    let time = peers.retention_time(Duration::MAX);
    if let Err(error) = env.blocking.run(move || storage.set_retention_time(time)).await {
        tracing::warn!(%error, "cannot save the time of retention");
    }
}

/// Trims what the topics' retention no longer keeps. Never returns.
pub(crate) async fn apply_retention(
    topics: LocalTopics,
    peers: Peers,
    every: Duration,
    failing: FailingWork,
) {
    let backoff = failing.backoff(Work::Retention, every);
    let mut rounds = interval(every);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        for id in backoff.round(topics.open_ids()) {
            let Some((target, replica)) = topics.open_replica(id) else { continue };
            if target.topic.definition.is_incomplete {
                continue;
            }
            let now = peers.retention_time(Duration::from_millis(target.topic.settings.retention_ms));
            let cannot_trim =
                |reason: &dyn Display| format!("cannot apply the retention of {target}: {reason}");
            // If followers have full disks, a trim waits for the space that trims of other partitions can free.
            match timeout(RETENTION_TRIM_TIMEOUT, replica.apply_retention(now)).await {
                Ok(Ok(None)) => backoff.succeeded(id),
                Ok(Ok(Some(log_start_offset))) => {
                    let topic = &target.topic.name;
                    let partition = target.partition;
                    tracing::info!(%topic, partition, %log_start_offset, "retention trimmed a partition");
                    backoff.succeeded(id);
                }
                Ok(Err(error)) => backoff.failed(id, cannot_trim(&error)),
                Err(_) => backoff.failed(id, cannot_trim(&"too few replicas have stored the trim in time")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::TopicSettings;
    use varve_env::disk::OpKind;
    use varve_replica::{Acks, Partition, Produce};
    use varve_storage::SEGMENT_BYTES_MIN;
    use varve_types::{BatchBuilder, Compression, Offset, Timestamp, TopicName};

    use super::*;
    use crate::test_cluster::{TestCluster, anyone, produce, until, within};
    use crate::topics::NewTopic;

    #[tokio::test]
    async fn trim_that_waits_does_not_delay_other_partitions() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let settings = TopicSettings {
            retention_bytes: Some(1),
            segment_bytes: Some(SEGMENT_BYTES_MIN),
            ..TopicSettings::default()
        };
        let name = TopicName::new("events").unwrap();
        let new = NewTopic { partitions: Some(2), settings, ..NewTopic::named(name) };
        let topic = within(broker.topics.create(new)).await.unwrap();
        let value = vec![0_u8; 40_000];
        for partition in 0..2 {
            let target = topic.partition(partition).unwrap();
            // Each batch starts a new segment.
            for _ in 0..3 {
                let mut batch = BatchBuilder::new(Compression::None);
                batch.push(Timestamp::new(0), None, Some(&value), &[]).unwrap();
                let batch = batch.build().unwrap();
                let produce = Produce { batch, ..produce(b"", Acks::Quorum) };
                within(broker.produce(&anyone(), &target, produce)).await.unwrap();
            }
        }
        let replicas: Vec<Partition> =
            broker.topics.local.open_replicas().into_iter().map(|(_, replica)| replica).collect();
        let [first, second] = &replicas[..] else { panic!("both partitions are open") };

        let disk = &cluster.disks[&broker.view.this()];
        let second_end = second.status().last;
        let blocked = disk.block(OpKind::Sync);
        let retention = apply_retention(
            broker.topics.local.clone(),
            broker.peers.clone(),
            Duration::from_millis(10),
            FailingWork::default(),
        );
        let trimmed = async {
            let has_trim = || second.status().last > second_end;
            until("the second trim is appended", async || has_trim().then_some(())).await;
            assert_eq!(first.progress().log_start_offset, Offset::default(), "the first trim waits");
            drop(blocked);
            let is_trimmed = || second.progress().log_start_offset > Offset::default();
            until("the second partition is trimmed", async || is_trimmed().then_some(())).await;
        };
        tokio::select! {
            () = retention => panic!("retention has ended"),
            () = trimmed => {}
        }
    }
}
