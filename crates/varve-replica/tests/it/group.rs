use crate::cluster::{Cluster, GROUP, retry, until};
use crate::fixture::{batch, numbered, produce, values, within};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use varve_env::disk::FaultyDisk;
use varve_replica::{
    Acks, Consistency, PeerError, PeerRequest, PeerResponse, Produce, ProduceError, RaftGroupError, ReadError,
};
use varve_types::{NodeId, Offset};

fn names(count: u64) -> Vec<String> {
    (0..count).map(|n| n.to_string()).collect()
}

fn others(cluster: &Cluster, node: NodeId) -> Vec<NodeId> {
    cluster.nodes.keys().copied().filter(|other| *other != node).collect()
}

#[tokio::test(start_paused = true)]
async fn the_designated_first_leader_is_elected() {
    let [first, second, third] = [1, 2, 3].map(NodeId::new);
    for started in [[first, second, third], [third, second, first]] {
        // With this election timeout, the test would fail if an election timeout had to expire.
        let cluster = Cluster::with_first_leader(second, 600_000, &started).await;
        assert_eq!(cluster.leader().await, second);
        cluster.append(batch(&["kept"])).await;
        cluster.wait_in_sync().await;
    }
    // If the designated leader is down, another one takes over.
    let cluster = Cluster::with_first_leader(second, 300, &[first, third]).await;
    assert!([first, third].contains(&cluster.leader().await));
    cluster.append(batch(&["kept"])).await;
}

#[tokio::test(start_paused = true)]
async fn sequential_batches_stay_in_order() {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let mut pending = Vec::new();
    for n in 0..500 {
        let sent = cluster.partition(leader).enqueue(produce(batch(&[&n.to_string()])));
        pending.push(within(sent).await.unwrap());
    }
    let mut next = Offset::default();
    for pending in pending {
        let produced = within(pending.wait()).await.unwrap();
        assert_eq!(produced.first_offset, Some(next));
        next = produced.next_offset.unwrap();
    }
    cluster.wait_in_sync().await;
    assert_eq!(values(cluster.partition(NodeId::new(2)), 0).await, names(500));
}

#[tokio::test(start_paused = true)]
async fn acknowledged_batches_survive_a_power_cut_of_the_leader() {
    let mut cluster = Cluster::new(3).await;
    for n in 0..10 {
        cluster.append(numbered(5, 0, n, &[&n.to_string()])).await;
    }
    let first = cluster.leader().await;
    let disk = cluster.cut_power(first).await;
    // The new leader has the state of the old leader's producers.
    let retry = cluster.append(numbered(5, 0, 9, &["9"])).await;
    assert!(retry.duplicate);
    assert_eq!(retry.first_offset, Some(Offset::new(9)));
    for n in 10..20 {
        assert!(!cluster.append(numbered(5, 0, n, &[&n.to_string()])).await.duplicate);
    }
    cluster.start(first, disk).await;
    cluster.wait_in_sync().await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 0).await, names(20));
    }
}

/// Leaves half of the reserve free on a node's disk, so that it has no room for any batch.
async fn fill_disk(cluster: &Cluster, node: NodeId) {
    set_free_space(cluster, node, Some(32 * 1024 * 1024)).await;
}

/// Makes a node's disk full, or frees it with `None`, and waits until the node has measured that.
async fn set_free_space(cluster: &Cluster, node: NodeId, bytes: Option<u64>) {
    let node = &cluster.nodes[&node];
    node.disk.set_free_bytes(bytes);
    until("the free space is measured", || {
        node.storage.tick();
        (node.partition.status().disk_full == bytes.is_some()).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn batches_are_rejected_while_the_disk_is_full() {
    let cluster = Cluster::new(1).await;
    let node = NodeId::new(1);
    cluster.append(batch(&["kept"])).await;
    fill_disk(&cluster, node).await;
    let refused = within(cluster.partition(node).produce(produce(batch(&["refused"])))).await;
    assert!(matches!(refused, Err(ProduceError::DiskFull)), "{refused:?}");
    assert_eq!(values(cluster.partition(node), 0).await, ["kept"], "reads continue");
    set_free_space(&cluster, node, None).await;
    cluster.append(batch(&["after"])).await;
    assert_eq!(values(cluster.partition(node), 0).await, ["kept", "after"]);
}

/// openraft appends a burst at once. If it did not fit, the group would be blocked although the disk is not full.
#[tokio::test(start_paused = true)]
async fn a_burst_that_exceeds_the_free_space_is_rejected_in_part() {
    let cluster = Cluster::new(1).await;
    cluster.append(batch(&["kept"])).await;
    let node = &cluster.nodes[&NodeId::new(1)];
    // The end of a full disk shows that the free space was measured.
    fill_disk(&cluster, NodeId::new(1)).await;
    node.disk.set_capacity(Some(node.disk.used_bytes() + 1_000_000));
    until("the free space is measured", || {
        node.storage.tick();
        (!node.partition.status().disk_full).then_some(())
    })
    .await;
    let large = batch(&[&"x".repeat(100_000)]);
    let mut burst = Vec::new();
    for _ in 0..20 {
        burst.push(within(node.partition.enqueue(produce(large.clone()))).await.unwrap());
    }
    let last = within(burst.pop().unwrap().wait()).await;
    assert!(matches!(last, Err(ProduceError::DiskFull)), "{last:?}");
    for sent in burst {
        let outcome = within(sent.wait()).await;
        assert!(matches!(outcome, Ok(_) | Err(ProduceError::DiskFull)), "{outcome:?}");
    }
    assert_eq!(node.storage.stopped(), None);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_does_not_reuse_ids_of_lost_entries() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let follower = others(&cluster, leader)[0];
    // The leader sends an entry that it has not synced.
    let node = &cluster.nodes[&leader];
    let blocked = node.stall_disk().await;
    let _sent = within(node.partition.enqueue(produce(batch(&["unsynced"])))).await.unwrap();
    let has_entry = || (cluster.partition(follower).status().next_offset == Offset::new(2)).then_some(());
    until("a follower has the entry", has_entry).await;
    node.disk.halt_after(0);
    drop(blocked);
    // It restarts before an election, without the entries that it sent.
    let disk = cluster.cut_power(leader).await;
    cluster.start(leader, disk).await;
    cluster.append(batch(&["next"])).await;
    cluster.append(batch(&["last"])).await;
    cluster.wait_in_sync().await;
    let expected = values(cluster.partition(follower), 0).await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 0).await, expected);
    }
    assert_eq!(expected.last().unwrap(), "last");
}

/// A disk has lost synced writes, or an operator has restored an old copy.
#[tokio::test(start_paused = true)]
async fn a_follower_that_lost_its_last_entries_gets_them_again() {
    let [leader, follower, third] = [1, 2, 3].map(NodeId::new);
    // With this election timeout, the leader remains the same.
    let mut cluster = Cluster::with_first_leader(leader, 600_000, &[leader, follower, third]).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.nodes[&follower].disk.fork(1);
    for n in 1..10 {
        cluster.append(batch(&[&n.to_string()])).await;
    }
    cluster.wait_in_sync().await;
    drop(cluster.cut_power(follower).await);
    cluster.start(follower, old).await;
    cluster.append(batch(&["10"])).await;
    cluster.wait_in_sync().await;
    assert_eq!(values(cluster.partition(follower), 0).await, names(11));
}

#[tokio::test(start_paused = true)]
async fn acknowledged_batches_survive_a_power_cut_of_all_nodes() {
    let mut cluster = Cluster::new(3).await;
    for n in 0..20 {
        cluster.append(batch(&[&n.to_string()])).await;
    }
    let mut disks = Vec::new();
    for node in [1, 2, 3].map(NodeId::new) {
        disks.push((node, cluster.cut_power(node).await));
    }
    for (node, disk) in disks {
        cluster.start(node, disk).await;
    }
    cluster.append(batch(&["20"])).await;
    cluster.wait_in_sync().await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 0).await, names(21));
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_commits_nothing_and_its_tail_is_truncated() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    cluster.append(numbered(5, 0, 0, &["first"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.leader().await;
    let rest = others(&cluster, old);
    cluster.network.isolate(old);
    // The old leader does not know yet that it was replaced, and appends entries that are never committed.
    let lost =
        within(cluster.partition(old).enqueue(produce(numbered(5, 0, 1, &["lost", "lost"])))).await.unwrap();
    let stale = tokio::spawn({
        let partition = cluster.partition(old).clone();
        async move { partition.barrier(Consistency::Linearizable).await }
    });
    let kept = cluster.append_among(&rest, numbered(5, 0, 1, &["second"])).await;
    assert!(!kept.duplicate);
    assert_eq!(kept.first_offset, Some(Offset::new(2)));
    let refused = within(stale).await.unwrap();
    assert!(matches!(refused, Err(ReadError::NotLeader { .. })), "{refused:?}");
    assert_eq!(
        cluster.partition(old).progress().high_watermark,
        Offset::new(2),
        "an isolated leader commits nothing"
    );
    cluster.network.heal();
    let outcome = within(lost.wait()).await;
    assert!(
        matches!(outcome, Err(ProduceError::CommitUnknown | ProduceError::NotLeader { .. })),
        "{outcome:?}"
    );
    cluster.append(numbered(5, 0, 2, &["third"])).await;
    cluster.wait_in_sync().await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 0).await, ["kept", "first", "second", "third"]);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_nothing_is_acknowledged() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    let leader = cluster.leader().await;
    let mut disks = Vec::new();
    for node in others(&cluster, leader) {
        disks.push((node, cluster.cut_power(node).await));
    }
    let waiting = within(cluster.partition(leader).enqueue(produce(batch(&["unsure"])))).await.unwrap();
    let waiting = tokio::spawn(waiting.wait());
    let refused = within(cluster.partition(leader).barrier(Consistency::Linearizable)).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(cluster.partition(leader).progress().high_watermark, Offset::new(1));
    for (node, disk) in disks {
        cluster.start(node, disk).await;
    }
    // After the others return, the batch is committed, or its leader was replaced.
    let outcome = within(waiting).await.unwrap();
    let unsure = u64::from(outcome.is_ok());
    assert!(
        matches!(outcome, Ok(_) | Err(ProduceError::CommitUnknown | ProduceError::NotLeader { .. })),
        "{outcome:?}"
    );
    cluster.append(batch(&["last"])).await;
    assert!(cluster.wait_in_sync().await >= Offset::new(2 + unsure));
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_quorum_stops_reporting_its_leadership() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.leader().await;
    cluster.network.isolate(old);
    let partition = cluster.partition(old);
    let waiting = within(partition.enqueue(produce(batch(&["unsure"])))).await.unwrap();
    let outcome = within(waiting.wait()).await;
    assert!(matches!(outcome, Err(ProduceError::CommitUnknown)), "before the network is healed: {outcome:?}");
    assert_eq!(partition.progress().leader, None);
    let outcome = within(partition.produce(produce(batch(&["refused"])))).await;
    assert!(matches!(outcome, Err(ProduceError::NotLeader { leader: None })), "{outcome:?}");
    assert_eq!(partition.progress().high_watermark, Offset::new(1));
    // Without another candidate, the leader resumes once it is reachable, or follows a new leader.
    cluster.network.heal();
    cluster.append(batch(&["again"])).await;
    cluster.wait_in_sync().await;
}

#[tokio::test(start_paused = true)]
async fn rejected_proposals_are_retried_with_pauses() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    // After a late election, the old leader has already resigned.
    for _ in 0..20 {
        cluster.wait_in_sync().await;
        let old = cluster.leader().await;
        let partition = cluster.partition(old);
        cluster.network.isolate(old);
        let other = cluster.partition(others(&cluster, old)[0]);
        let leads = || other.progress().leader.is_some_and(|leader| leader != old).then_some(());
        until("another node leads", leads).await;
        // Its lease has expired, so openraft rejects proposals, but it still reports itself as the leader for a while.
        let before = cluster.checked_proposals();
        let since = Instant::now();
        let outcome = within(partition.produce(produce(batch(&["refused"])))).await;
        let tries = cluster.checked_proposals() - before;
        assert!(matches!(outcome, Err(ProduceError::NotLeader { .. })), "{outcome:?}");
        let pauses = since.elapsed().as_millis() as u64 / 5;
        assert!(tries <= pauses + 2, "{tries} attempts, but only {pauses} pauses fit into the time");
        cluster.network.heal();
        if tries > 1 {
            return;
        }
    }
    panic!("no proposal was rejected and retried");
}

#[tokio::test(start_paused = true)]
async fn a_proposal_in_flight_is_answered_after_a_later_one_was_given_up() {
    let nodes = [1, 2, 3].map(NodeId::new);
    // The later proposal must be given up, after two seconds, while the leader still reports its leadership.
    let election_ms = 1_500;
    let cluster = Cluster::with_first_leader(nodes[0], election_ms, &nodes).await;
    cluster.append(batch(&["kept"])).await;
    let leader = cluster.leader().await;
    let partition = cluster.partition(leader);
    cluster.network.isolate(leader);
    let in_flight = within(partition.enqueue(produce(batch(&["unsure"])))).await.unwrap();
    let lease = Duration::from_millis(2 * election_ms);
    until("the lease of the leader has expired", || {
        let followers = partition.followers();
        let is_silent = followers.values().all(|state| state.silent_for.is_some_and(|silent| silent > lease));
        is_silent.then_some(())
    })
    .await;
    let later = within(partition.produce(produce(batch(&["refused"])))).await;
    assert!(matches!(later, Err(ProduceError::NotLeader { .. })), "{later:?}");
    let outcome = within(in_flight.wait()).await;
    assert!(matches!(outcome, Err(ProduceError::CommitUnknown)), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_elected_on_slow_disks() {
    // A sync takes longer than the longest election timeout.
    let cluster = Cluster::on_slow_disks(Duration::from_secs(1), None, 300).await;
    cluster.append(batch(&["0"])).await;
    let old = cluster.leader().await;
    cluster.network.isolate(old);
    cluster.append_among(&others(&cluster, old), batch(&["1"])).await;
}

/// The followers acknowledge all batches, so the leader would accept more until it runs out of memory.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_does_not_respond_is_replaced() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["first"])).await;
    let slow = cluster.leader().await;
    let blocked = cluster.nodes[&slow].stall_disk().await;
    let large = "x".repeat(1_000_000);
    // More than may wait for a disk.
    for _ in 0..40 {
        cluster.append(batch(&[&large])).await;
    }
    assert_ne!(cluster.leader().await, slow);
    drop(blocked);
    cluster.wait_in_sync().await;
}

/// A node that leads many partitions would run out of memory, although each has few records.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_does_not_respond_is_replaced_after_few_records() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["first"])).await;
    let slow = cluster.leader().await;
    let blocked = cluster.nodes[&slow].stall_disk().await;
    retry("another node leads", async || {
        cluster.append(batch(&["small"])).await;
        (cluster.leader().await != slow).then_some(())
    })
    .await;
    drop(blocked);
    cluster.wait_in_sync().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_leader_is_elected_soon_after_the_others_have_started() {
    let first = NodeId::new(1);
    // It has saved its own vote before the others start.
    let cluster = Cluster::on_slow_disks(Duration::from_secs(1), Some(first), 3_000).await;
    let since = Instant::now();
    assert_eq!(cluster.leader().await, first);
    // Two syncs are necessary: one on the candidate, and one on the others.
    assert!(since.elapsed() < Duration::from_secs(4), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_forgotten_without_an_election() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let [other, survivor] = others(&cluster, leader)[..] else { panic!("there are two others") };
    cluster.cut_power(other).await;
    cluster.cut_power(leader).await;
    let partition = cluster.partition(survivor);
    until("no leader is known", || partition.progress().leader.is_none().then_some(())).await;
    let outcome = within(partition.produce(produce(batch(&["refused"])))).await;
    assert!(matches!(outcome, Err(ProduceError::NotLeader { leader: None })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_receives_no_answers_is_replaced() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.leader().await;
    let rest = others(&cluster, old);
    for node in &rest {
        cluster.network.cut(*node, old);
    }
    let waiting = within(cluster.partition(old).enqueue(produce(batch(&["unsure"])))).await.unwrap();
    cluster.append_among(&rest, batch(&["by another"])).await;
    cluster.network.heal();
    let outcome = within(waiting.wait()).await;
    assert!(matches!(outcome, Ok(_) | Err(ProduceError::CommitUnknown)), "{outcome:?}");
    cluster.append(batch(&["last"])).await;
    // The new leader may have committed the old leader's entries.
    let end = cluster.wait_in_sync().await;
    assert!([Offset::new(3), Offset::new(4)].contains(&end), "{end}");
}

/// Heartbeats have a connection of their own, which remains when new connections fail.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_entries_do_not_arrive_is_replaced() {
    let (cluster, permits) = Cluster::with_slow_followers().await;
    cluster.append(batch(&["kept"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.leader().await;
    permits.forget_permits(usize::MAX);
    let waiting = within(cluster.partition(old).enqueue(produce(batch(&["unsure"])))).await.unwrap();
    cluster.append_among(&others(&cluster, old), batch(&["by another"])).await;
    permits.add_permits(1000);
    let outcome = within(waiting.wait()).await;
    assert!(matches!(outcome, Err(ProduceError::CommitUnknown)), "{outcome:?}");
    cluster.append(batch(&["last"])).await;
    cluster.wait_in_sync().await;
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_serves_no_stale_linearizable_reads() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    for n in 0..3_u64 {
        cluster.wait_in_sync().await;
        let old = cluster.leader().await;
        let rest = others(&cluster, old);
        cluster.network.isolate(old);
        let produced = cluster.append_among(&rest, batch(&["new"])).await;
        // Like after a pause: it is read before any heartbeat of the new leader arrives.
        cluster.network.heal();
        let seen = within(cluster.partition(old).barrier(Consistency::Linearizable)).await;
        assert!(
            seen.as_ref().is_ok_and(|seen| *seen >= produced.next_offset.unwrap()) || seen.is_err(),
            "round {n}: {seen:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn acks_leader_does_not_wait_for_followers() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["kept"])).await;
    let leader = cluster.leader().await;
    cluster.network.isolate(leader);
    let acks = |acks| Produce { acks, ..produce(batch(&["x"])) };
    let produced = within(cluster.partition(leader).produce(acks(Acks::Leader))).await.unwrap();
    assert_eq!(produced.first_offset, Some(Offset::new(1)));
    let produced = within(cluster.partition(leader).produce(acks(Acks::None))).await.unwrap();
    assert_eq!(produced.first_offset, None);
    assert_eq!(
        cluster.partition(leader).progress().high_watermark,
        Offset::new(1),
        "uncommitted records cannot be read"
    );
}

#[tokio::test(start_paused = true)]
async fn linearizable_reads_on_followers_see_acknowledged_records() {
    let cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    for n in 0..10_u64 {
        let produced = cluster.append(batch(&[&n.to_string()])).await;
        for node in others(&cluster, leader) {
            let seen = within(cluster.partition(node).barrier(Consistency::Linearizable)).await.unwrap();
            assert!(seen >= produced.next_offset.unwrap(), "node {node} sees {seen}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_grows_from_one_to_three_to_five_under_load() {
    let mut cluster = Cluster::new(1).await;
    let mut written = 0;
    for n in 0..5 {
        cluster.append(batch(&[&n.to_string()])).await;
        written += 1;
    }
    for (size, joining) in [(3, [2, 3]), (5, [4, 5])] {
        for node in joining.map(NodeId::new) {
            cluster.start(node, FaultyDisk::new(node.get())).await;
            within(cluster.partition(NodeId::new(1)).add_learner(node)).await.unwrap();
        }
        let voters: BTreeSet<NodeId> = (1..=size).map(NodeId::new).collect();
        within(cluster.partition(NodeId::new(1)).change_voters(&voters)).await.unwrap();
        let members = cluster.partition(NodeId::new(1)).members();
        assert_eq!((members.voters, members.changing), (voters, false));
        for _ in 0..5 {
            cluster.append(batch(&[&written.to_string()])).await;
            written += 1;
        }
    }
    // Two of five nodes may fail.
    drop(cluster.cut_power(NodeId::new(1)).await);
    drop(cluster.cut_power(NodeId::new(4)).await);
    cluster.append(batch(&[&written.to_string()])).await;
    written += 1;
    cluster.wait_in_sync().await;
    for node in cluster.nodes.values() {
        assert_eq!(values(&node.partition, 0).await, names(written));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_replica_receives_all_existing_records() {
    let mut cluster = Cluster::with_small_segments(1).await;
    let leader = NodeId::new(1);
    let value = "x".repeat(8 * 1024);
    for n in 0..64 {
        cluster.append(numbered(5, 0, n, &[&value])).await;
    }
    let segments = || {
        cluster.nodes[&leader]
            .disk
            .files()
            .into_iter()
            .filter(|f| f.extension().is_some_and(|e| e == "log"))
            .count()
    };
    let before = segments();
    let start = within(cluster.partition(leader).trim(Offset::new(40))).await.unwrap();
    assert_eq!(start, Offset::new(40));
    until("the trimmed segments are deleted", || (segments() + 2 < before).then_some(())).await;

    let joining = NodeId::new(2);
    cluster.start(joining, FaultyDisk::new(2)).await;
    within(cluster.partition(leader).add_learner(joining)).await.unwrap();
    cluster.wait_in_sync().await;
    assert_eq!(cluster.partition(joining).progress().log_start_offset, Offset::new(40));
    let kept = values(cluster.partition(joining), 40).await;
    assert_eq!(kept, values(cluster.partition(leader), 40).await);
    assert_eq!(kept.len(), 24);
    // It also has the state of the producers, and can lead.
    let voters = BTreeSet::from([leader, joining]);
    within(cluster.partition(leader).change_voters(&voters)).await.unwrap();
    within(cluster.partition(leader).transfer_leadership(joining)).await.unwrap();
    until("the new node leads", || {
        (cluster.partition(joining).progress().leader == Some(joining)).then_some(())
    })
    .await;
    assert!(cluster.append(numbered(5, 0, 63, &[&value])).await.duplicate);
    assert!(!cluster.append(numbered(5, 0, 64, &["new"])).await.duplicate);
}

#[tokio::test(start_paused = true)]
async fn add_learner_returns_once_the_learner_has_caught_up() {
    let mut cluster = Cluster::new(1).await;
    let leader = NodeId::new(1);
    let large = "x".repeat(300_000);
    for _ in 0..20 {
        cluster.append(batch(&[&large])).await;
    }
    let end = cluster.partition(leader).status().next_offset;
    let learner = NodeId::new(2);
    cluster.network.set_delay(Duration::from_millis(30));
    cluster.start(learner, FaultyDisk::new(2)).await;
    within(cluster.partition(leader).add_learner(learner)).await.unwrap();
    assert_eq!(cluster.partition(learner).status().next_offset, end);
    let known = cluster.partition(leader).followers()[&learner];
    assert_eq!(
        (known.matched, known.lag_entries),
        (cluster.partition(leader).status().last.map(|l| l.index), 0)
    );
    assert!(cluster.partition(learner).followers().is_empty(), "only the leader knows the followers");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_removed_itself_makes_no_further_changes() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["a"])).await;
    let leader = cluster.leader().await;
    let partition = cluster.partition(leader);
    let rest: BTreeSet<NodeId> =
        partition.members().voters.into_iter().filter(|node| *node != leader).collect();
    // The leader continues to lead until the others know of its removal.
    within(partition.change_voters(&rest)).await.unwrap();
    for _ in 0..100 {
        let refused = within(partition.remove_learner(NodeId::new(9))).await.unwrap_err();
        assert!(matches!(refused, RaftGroupError::NotLeader { .. }), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_is_only_removed_once_the_others_can_commit_without_it() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let partition = cluster.partition(leader).clone();
    let [lagging, removed] = others(&cluster, leader)[..] else { panic!("there are two others") };
    let disk = cluster.cut_power(lagging).await;
    cluster.append_among(&[leader, removed], batch(&["1"])).await;

    let kept = BTreeSet::from([leader, lagging]);
    let waited = tokio::time::timeout(Duration::from_millis(50), partition.change_voters(&kept)).await;
    assert!(waited.is_err(), "{waited:?}");
    cluster.append_among(&[leader, removed], batch(&["2"])).await;
    cluster.start(lagging, disk).await;
    within(partition.change_voters(&kept)).await.unwrap();
    assert_eq!(partition.members().voters, kept);
    cluster.append_among(&[leader, lagging], batch(&["3"])).await;
}

/// On slow disks, a new leader gets answers to its heartbeats long before it has committed its first entry.
#[tokio::test(start_paused = true)]
async fn a_new_leader_changes_the_members_once_it_can() {
    let mut cluster = Cluster::on_slow_disks(Duration::from_millis(200), None, 300).await;
    let learner = NodeId::new(4);
    cluster.start(learner, FaultyDisk::new(4)).await;
    cluster.append(batch(&["0"])).await;
    let old = cluster.leader().await;
    within(cluster.partition(old).transfer_leadership(None)).await.unwrap();
    let rest = others(&cluster, old);
    let leads = |node: &&NodeId| cluster.partition(**node).progress().leader == Some(**node);
    let new = until("another node leads", || rest.iter().find(leads).copied()).await;
    within(cluster.partition(new).add_learner(learner)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_learner_blocks_only_its_own_addition() {
    let mut cluster = Cluster::new(1).await;
    let leader = NodeId::new(1);
    let learner = NodeId::new(2);
    cluster.append(batch(&["0"])).await;
    let partition = cluster.partition(leader).clone();
    for _ in 0..3 {
        // The addition must not end while the learner is unreachable, so this takes the whole time.
        let waited = tokio::time::timeout(Duration::from_millis(50), partition.add_learner(learner)).await;
        assert!(waited.is_err(), "{waited:?}");
    }
    assert_eq!(partition.members().learners, BTreeSet::from([learner]));
    let last = partition.status().last.unwrap().index.get();
    assert_eq!(last, 3, "the learner is added once: initial members, blank entry, batch, learner");
    let both = BTreeSet::from([leader, learner]);
    let refused = within(partition.change_voters(&both)).await;
    assert!(matches!(refused, Err(RaftGroupError::Refused { .. })), "{refused:?}");
    assert!(partition.followers()[&learner].silent_for.is_none());
    cluster.append(batch(&["1"])).await;
    cluster.start(learner, FaultyDisk::new(2)).await;
    within(partition.add_learner(learner)).await.unwrap();
    within(partition.change_voters(&both)).await.unwrap();
    cluster.append(batch(&["2"])).await;
    cluster.wait_in_sync().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_only_transferred_to_an_up_to_date_voter() {
    let mut cluster = Cluster::new(3).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    let old = cluster.leader().await;
    let partition = cluster.partition(old).clone();
    let [down, fit] = others(&cluster, old)[..] else { panic!("there are two others") };
    let learner = NodeId::new(4);
    cluster.start(learner, FaultyDisk::new(4)).await;
    within(partition.add_learner(learner)).await.unwrap();
    let refused = within(partition.transfer_leadership(learner)).await;
    assert!(matches!(refused, Err(RaftGroupError::Refused { .. })), "{refused:?}");
    within(partition.transfer_leadership(old)).await.unwrap();
    cluster.cut_power(down).await;
    until("the stopped node is silent for long enough", || {
        let silent = partition.followers().get(&down)?.silent_for?;
        (silent > Duration::from_secs(2)).then_some(())
    })
    .await;
    let refused = within(partition.transfer_leadership(down)).await;
    assert!(matches!(refused, Err(RaftGroupError::Refused { .. })), "{refused:?}");
    within(partition.transfer_leadership(None)).await.unwrap();
    until("the other node leads", || (cluster.partition(fit).progress().leader == Some(fit)).then_some(()))
        .await;
    let refused = within(partition.transfer_leadership(None)).await;
    assert!(matches!(refused, Err(RaftGroupError::NotLeader { .. })), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_change_of_voters_is_completed() {
    let mut cluster = Cluster::new(1).await;
    let leader = NodeId::new(1);
    cluster.append(batch(&["0"])).await;
    for node in [2, 3].map(NodeId::new) {
        cluster.start(node, FaultyDisk::new(node.get())).await;
        within(cluster.partition(leader).add_learner(node)).await.unwrap();
    }
    cluster.network.set_delay(Duration::from_millis(20));
    let voters: BTreeSet<NodeId> = (1..=3).map(NodeId::new).collect();
    let partition = cluster.partition(leader);
    let has_begun = until("the change has begun", || (partition.members().voters == voters).then_some(()));
    tokio::select! {
        biased;
        () = has_begun => {}
        changed = partition.change_voters(&voters) => panic!("the change was not cancelled: {changed:?}"),
    }
    until("the voters have changed", || {
        let members = partition.members();
        (members.voters == voters && !members.changing).then_some(())
    })
    .await;
}

/// A replica's answer to a request of this kind.
async fn ask(cluster: &Cluster, node: NodeId, kind: u8, body: &[u8]) -> Result<PeerResponse, PeerError> {
    let question = [&GROUP.get().to_le_bytes()[..], &[0; 8], &[kind], body].concat();
    let (group, request) = PeerRequest::decode(question.into()).unwrap();
    within(cluster.nodes[&node].peers.answer(NodeId::new(9), group, request)).await
}

/// Whether a replica rejects a pre-vote because its disk is full, without asking openraft.
async fn refuses_requests(cluster: &Cluster, node: NodeId) -> bool {
    // Kind 3 is a pre-vote.
    let answer = ask(cluster, node, 3, &[0; 8 + 8 + 1 + 1 + 1]).await;
    matches!(answer, Err(PeerError::Rejected { reason, .. }) if reason.contains("disk is full"))
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_does_not_block_the_group() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    let leader = cluster.leader().await;
    let full = others(&cluster, leader)[0];
    fill_disk(&cluster, full).await;
    let rest: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != full).collect();
    let large = "x".repeat(200_000);
    for _ in 0..20 {
        cluster.append_among(&rest, batch(&[&large])).await;
    }
    let lag = cluster.partition(cluster.leader_among(&rest).await).followers()[&full].lag_entries;
    assert!(lag > 0, "the full disk has no space for the batches");
    assert!(refuses_requests(&cluster, full).await, "requests do not accumulate meanwhile");
    cluster.nodes[&full].disk.set_free_bytes(None);
    // Free space is checked periodically.
    until("the follower has caught up", || {
        cluster.nodes[&full].storage.tick();
        (cluster.partition(full).status().next_offset == Offset::new(21)).then_some(())
    })
    .await;
    cluster.wait_in_sync().await;
}

/// Other nodes may not know the new leader yet. They only look for it after this answer.
#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_answers_that_it_does_not_lead() {
    let nodes = [1, 2, 3].map(NodeId::new);
    let [leader, full, _] = nodes;
    let cluster = Cluster::with_first_leader(leader, 600_000, &nodes).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    fill_disk(&cluster, full).await;
    let large = "x".repeat(200_000);
    retry("the follower has no space for a batch", async || {
        cluster.append(batch(&[&large])).await;
        refuses_requests(&cluster, full).await.then_some(())
    })
    .await;
    let refused = within(cluster.partition(full).produce(produce(batch(&["1"])))).await;
    assert!(matches!(refused, Err(ProduceError::NotLeader { .. })), "{refused:?}");
    // Kind 7 is a command that another node forwards.
    let refused = format!("{:?}", ask(&cluster, full, 7, b"command").await);
    assert!(refused.contains("NotLeader"), "{refused}");
}

/// A group with small segments that has stored 20 batches of a value, and one of its followers.
async fn filled_cluster(value: &str) -> (Cluster, NodeId) {
    let cluster = Cluster::with_small_segments(3).await;
    for _ in 0..20 {
        cluster.append(batch(&[value])).await;
    }
    cluster.wait_in_sync().await;
    let follower = others(&cluster, cluster.leader().await)[0];
    (cluster, follower)
}

/// The trims do not reach the follower, because it has no space for the batches before them.
#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_deletes_what_the_leader_has_deleted() {
    let value = "x".repeat(30_000);
    let (cluster, full) = filled_cluster(&value).await;
    let rest = others(&cluster, full);
    let node = &cluster.nodes[&full];
    fill_disk(&cluster, full).await;
    for _ in 0..10 {
        cluster.append_among(&rest, batch(&[&value])).await;
    }
    let leader = cluster.leader_among(&rest).await;
    let end = Offset::new(30);
    assert_eq!(within(cluster.partition(leader).trim(end)).await.unwrap(), end);
    until("the follower has caught up", || {
        node.storage.tick();
        (node.partition.status().next_offset == end).then_some(())
    })
    .await;
    cluster.wait_in_sync().await;
}

/// The snapshot needs a new segment, which may use the reserve.
#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_installs_a_snapshot() {
    let value = "x".repeat(30_000);
    let (cluster, full) = filled_cluster(&value).await;
    let rest = others(&cluster, full);
    let node = &cluster.nodes[&full];
    cluster.network.isolate(full);
    fill_disk(&cluster, full).await;
    for _ in 0..10 {
        cluster.append_among(&rest, batch(&[&value])).await;
    }
    let leader = cluster.partition(cluster.leader_among(&rest).await);
    let end = Offset::new(30);
    assert_eq!(within(leader.trim(end)).await.unwrap(), end);
    until("the leader has deleted the records", || {
        (leader.status().size_bytes < value.len() as u64).then_some(())
    })
    .await;
    cluster.network.heal();
    until("the follower has caught up", || {
        node.storage.tick();
        (node.partition.status().next_offset == end).then_some(())
    })
    .await;
    cluster.wait_in_sync().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_waits_for_disk_space_can_be_stopped() {
    let cluster = Cluster::new(3).await;
    cluster.append(batch(&["0"])).await;
    cluster.wait_in_sync().await;
    let full = others(&cluster, cluster.leader().await)[0];
    fill_disk(&cluster, full).await;
    cluster.append_among(&others(&cluster, full), batch(&["1"])).await;
    retry("the batch waits", async || refuses_requests(&cluster, full).await.then_some(())).await;
    within(cluster.partition(full).stop()).await;
}
