use crate::cluster::{Cluster, GROUP, until};
use crate::fixture::{Fixture, PARTITION, append, batch, values, within};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;
use varve_env::disk::{CrashMode, Disk, OpKind};
use varve_replica::{OpenReplicaError, PartitionSettings};
use varve_types::{NodeId, Offset};

#[tokio::test]
async fn a_damaged_replica_does_not_open() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    for n in 0..10 {
        append(&partition, batch(&[&format!("value-{n}")])).await.unwrap();
    }
    drop(partition);
    let disk = fixture.disk.crash(CrashMode::ProcessOnly);
    let segment = disk.files().into_iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap();
    let bytes = disk.contents(&segment).unwrap();
    let at = bytes.windows(7).position(|window| window == b"value-4").unwrap();
    disk.flip(&segment, at as u64, 0x10).unwrap();

    let fixture = Fixture::on(disk, fixture.clock);
    let refused = fixture.join(PartitionSettings::default()).await.unwrap_err();
    let damage = refused.damage().expect("later frames confirm that the entry was durable");
    assert_eq!(damage.file, segment);
}

/// The last frame of a log looks the same after damage as after an append that was interrupted by a crash. The saved
/// position shows that its records were durable.
#[tokio::test]
async fn missing_records_that_were_applied_are_damage() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    for n in 0..3 {
        append(&partition, batch(&[&format!("value-{n}")])).await.unwrap();
    }
    within(partition.stop()).await;
    let disk = fixture.disk.crash(CrashMode::ProcessOnly);
    let segment = disk.files().into_iter().find(|path| path.extension().is_some_and(|e| e == "log")).unwrap();
    let bytes = disk.contents(&segment).unwrap();
    let at = bytes.windows(7).position(|window| window == b"value-2").unwrap();
    disk.flip(&segment, at as u64, 0x10).unwrap();

    let fixture = Fixture::on(disk, fixture.clock);
    for _ in 0..2 {
        let refused = fixture.join(PartitionSettings::default()).await.unwrap_err();
        assert!(refused.is_damage(), "{refused}");
    }
}

#[tokio::test]
async fn a_damaged_applied_position_is_ignored() {
    for is_unreadable in [false, true] {
        let fixture = Fixture::new();
        let partition = fixture.partition().await;
        append(&partition, batch(&["before"])).await.unwrap();
        within(partition.stop()).await;
        let disk = fixture.disk.crash(CrashMode::ProcessOnly);
        let position = disk.files().into_iter().find(|path| path.ends_with("snapshot")).expect("it is saved");
        if is_unreadable {
            disk.make_unreadable(&position).unwrap();
        } else {
            disk.flip(&position, 40, 0x10).unwrap();
        }

        let fixture = Fixture::on(disk, fixture.clock);
        let partition = fixture.partition().await;
        append(&partition, batch(&["after"])).await.unwrap();
        assert_eq!(values(&partition, 0).await, ["before", "after"]);
    }
}

#[tokio::test]
async fn a_missing_log_is_not_created_again() {
    let fixture = Fixture::new();
    let partition = fixture.partition().await;
    append(&partition, batch(&["x"])).await.unwrap();
    drop(partition);
    let fixture = fixture.crash();
    let dir = std::path::Path::new("/data/partitions/0000000001");
    fixture.disk.remove_dir_all(dir).unwrap();
    let refused = fixture.join(PartitionSettings::default()).await.unwrap_err();
    assert!(matches!(refused, OpenReplicaError::FilesMissing { id } if id == PARTITION), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_quarantined_replica_is_recreated_with_its_id() {
    let mut cluster = Cluster::new(3).await;
    let large = "x".repeat(10_000);
    for _ in 0..10 {
        cluster.append(batch(&[&large])).await;
    }
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let damaged = *cluster.nodes.keys().find(|node| **node != leader).unwrap();
    within(cluster.partition(damaged).stop()).await;

    let rest: BTreeSet<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != damaged).collect();
    let among: Vec<NodeId> = rest.iter().copied().collect();
    let leader = cluster.leader_among(&among).await;
    within(cluster.partition(leader).change_voters(&rest)).await.unwrap();
    cluster.append_among(&among, batch(&["meanwhile"])).await;

    let storage = cluster.nodes[&damaged].storage.clone();
    let aside = storage.quarantine_partition(GROUP).unwrap().unwrap();
    drop(storage);
    let disk = cluster.cut_power(damaged).await;
    assert!(disk.files().iter().any(|path| path.starts_with(&aside)));
    cluster.start(damaged, disk).await;
    let leader = cluster.leader_among(&among).await;
    // Until it has recorded that it has rejoined, it grants no votes, so it must not become a voter.
    cluster.nodes[&damaged].disk.fail_from(OpKind::Remove, 0, ErrorKind::Other);
    let adding = cluster.partition(leader).add_learner(damaged);
    let waited = tokio::time::timeout(Duration::from_millis(500), adding).await;
    assert!(waited.is_err(), "{waited:?}");
    cluster.nodes[&damaged].disk.heal();
    within(cluster.partition(leader).add_learner(damaged)).await.unwrap();
    let all: BTreeSet<NodeId> = cluster.nodes.keys().copied().collect();
    within(cluster.partition(leader).change_voters(&all)).await.unwrap();
    cluster.append(batch(&["together"])).await;
    assert_eq!(cluster.wait_in_sync().await, Offset::new(12));
    let found = values(cluster.partition(damaged), 0).await;
    assert_eq!((found.len(), found[10].as_str(), found[11].as_str()), (12, "meanwhile", "together"));
}

/// The disks of the others are damaged or lost.
#[tokio::test(start_paused = true)]
async fn a_replica_continues_alone_if_its_owner_decides_that() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["before"])).await;
    cluster.wait_in_sync().await;
    let nodes = [1, 2, 3].map(NodeId::new);
    let [survivor, old, _] = nodes;
    // Syncs its copy of the record. The others may have been the majority that has committed it.
    cluster.nodes[&survivor].storage.close().unwrap();
    let mut disks = BTreeMap::new();
    for node in nodes {
        disks.insert(node, cluster.cut_power(node).await);
    }
    cluster.sole_voter = Some(survivor);
    cluster.start(survivor, disks.remove(&survivor).unwrap()).await;
    cluster.append(batch(&["alone"])).await;
    let members = cluster.partition(survivor).members();
    assert_eq!(members.voters, BTreeSet::from([survivor]));
    let term = cluster.partition(survivor).progress().term;
    cluster.restart(survivor).await;
    cluster.append(batch(&["after a restart"])).await;
    let elections = cluster.partition(survivor).progress().term.get() - term.get();
    assert!(elections < 100, "the membership is forced only once");

    // A former voter that returns changes nothing.
    cluster.start(old, disks.remove(&old).unwrap()).await;
    cluster.append_among(&[survivor], batch(&["still alone"])).await;
    assert_eq!(
        values(cluster.partition(survivor), 0).await,
        ["before", "alone", "after a restart", "still alone"]
    );
}

/// The others had committed a record that the survivor lacks, and one of them returns.
#[tokio::test(start_paused = true)]
async fn a_replica_with_records_that_its_group_has_lost_stops() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["before"])).await;
    cluster.wait_in_sync().await;
    let nodes = [1, 2, 3].map(NodeId::new);
    let [survivor, old, other] = nodes;
    cluster.network.isolate(survivor);
    cluster.append_among(&[old, other], batch(&["lost"])).await;
    let applied = || (cluster.partition(old).progress().high_watermark == Offset::new(2)).then_some(());
    until("the record is applied", applied).await;
    // Saves the applied position.
    within(cluster.partition(old).stop()).await;
    let mut disks = BTreeMap::new();
    for node in nodes {
        cluster.nodes[&node].storage.close().unwrap();
        disks.insert(node, cluster.cut_power(node).await);
    }
    cluster.network.heal();
    cluster.sole_voter = Some(survivor);
    cluster.start(survivor, disks.remove(&survivor).unwrap()).await;
    cluster.append(batch(&["instead"])).await;

    cluster.start(old, disks.remove(&old).unwrap()).await;
    let leader = cluster.partition(survivor).clone();
    let adding = tokio::spawn(async move { leader.add_learner(old).await });
    let returned = cluster.partition(old);
    until("the replica has stopped", || returned.has_stopped().then_some(())).await;
    assert!(returned.damage().is_some(), "a new copy must replace it");
    adding.abort();
    assert_eq!(values(cluster.partition(survivor), 0).await, ["before", "instead"]);
}
