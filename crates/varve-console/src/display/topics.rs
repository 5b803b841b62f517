//! The state of partitions and topics in words, and their sizes.

use varve_api::time::ms_from_timestamp;
use varve_api::v1::{CleanupPolicy, Partition, PartitionArchive, Server, ServerState, Topic};
use varve_types::replicas_wanted;

use crate::display::text::{count, human_bytes, human_count, plural};
use crate::display::time::format_time;

/// The state of a partition without problems.
pub const OK: &str = "ok";

/// Compares the replicas of the partitions of a topic with the servers that are alive.
#[derive(Debug)]
pub struct ReplicationCheck<'a> {
    servers: &'a [Server],
    /// Number of replicas that each partition should have.
    target: usize,
}

impl<'a> ReplicationCheck<'a> {
    /// `servers` are all servers of the cluster.
    #[must_use]
    pub fn new(servers: &'a [Server], replication_factor: u32) -> Self {
        let active = servers.iter().filter(|server| server.state() == ServerState::Active).count();
        Self { servers, target: replicas_wanted(replication_factor, active) }
    }

    /// Whether fewer replicas are alive than the partition should have.
    #[must_use]
    pub fn is_under_replicated(&self, partition: &Partition) -> bool {
        self.live_replicas(partition) < self.target
    }

    /// The problems of a partition, the most severe first, or [`OK`].
    #[must_use]
    pub fn state(&self, partition: &Partition) -> String {
        let mut problems = Vec::new();
        if partition.leader.is_none() {
            problems.push("no leader".to_owned());
        }
        if self.is_under_replicated(partition) {
            let live = self.live_replicas(partition);
            problems.push(format!("under-replicated ({live} of {} alive)", self.target));
        }
        if !partition.failed.is_empty() {
            problems.push(format!("failed on {}", server_names(self.servers, &partition.failed)));
        }
        if let Some(archive) = partition.archive.filter(|archive| archive.missing_files > 0) {
            problems.push(format!("{} missing", plural(archive.missing_files as usize, "archive file")));
        }
        if !partition.leaving.is_empty() {
            problems.push(format!("moving away from {}", server_names(self.servers, &partition.leaving)));
        }
        match partition.seen_by {
            None => problems.push("offsets unknown".to_owned()),
            // If the leader did not answer, another replica has reported the offsets, which can be out of date.
            Some(reporter) if partition.leader != Some(reporter) => {
                problems.push(format!("offsets reported by {}", server_name(self.servers, reporter)));
            }
            Some(_) => {}
        }
        if problems.is_empty() { OK.into() } else { problems.join(", ") }
    }

    fn live_replicas(&self, partition: &Partition) -> usize {
        self.servers.iter().filter(|server| server.alive && partition.replicas.contains(&server.id)).count()
    }
}

/// The state of a topic: [`OK`], or the state of one partition with a problem, and the number of the others. A
/// partition without a leader has priority.
#[must_use]
pub fn topic_state(topic: &Topic, servers: &[Server]) -> String {
    if topic.incomplete {
        return "incomplete".into();
    }
    let replication = ReplicationCheck::new(servers, topic.replication_factor);
    let states = topic.partitions.iter().map(|partition| (partition, replication.state(partition)));
    let problems: Vec<(&Partition, String)> = states.filter(|(_, state)| state != OK).collect();
    let Some((partition, state)) = problems.iter().min_by_key(|(partition, _)| partition.leader.is_some())
    else {
        return OK.into();
    };
    let others = match problems.len() - 1 {
        0 => String::new(),
        others => format!(" and {others} more"),
    };
    format!("{state}: partition {}{others}", partition.partition)
}

/// Where the records of a topic came from, and which topics share them, as names and values. Empty for most topics.
#[must_use]
pub fn describe_origin(topic: &Topic) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    if let Some(origin) = &topic.origin {
        let source = match origin.backup.as_str() {
            "" => format!("branch of {}", origin.topic),
            backup => format!("topic {} of backup {backup} in {}", origin.topic, origin.store),
        };
        let until = origin.until_time.as_ref().and_then(ms_from_timestamp);
        let until = until.map(|ms| format!(", at {}", format_time(ms))).unwrap_or_default();
        lines.push(("origin", format!("{source}{until}")));
    }
    if topic.incomplete {
        let advice =
            "not usable yet; if its restore or branch was interrupted, repeat it or delete the topic";
        lines.push(("incomplete", advice.to_owned()));
    }
    if !topic.branches.is_empty() {
        lines.push(("branches", topic.branches.join(", ")));
    }
    lines.extend(topic.shared_bytes.map(|bytes| ("shared", human_bytes(bytes))));
    lines
}

/// Number of offsets in a partition; `None` if no server has reported them. After compaction, it has fewer records.
#[must_use]
pub fn offset_count(partition: &Partition) -> Option<u64> {
    Some(partition.high_watermark?.saturating_sub(partition.log_start_offset.unwrap_or(0)))
}

/// Whether compaction may have removed records of a topic. The gaps remain if compaction is switched off.
fn may_have_gaps(topic: &Topic) -> bool {
    is_compacted(topic) || archives(topic).any(|archive| archive.compacted)
}

/// The words before a number of records that was computed from offsets: `at most ` for a compacted topic, or else none.
#[must_use]
pub fn at_most(topic: &Topic) -> &'static str {
    if may_have_gaps(topic) { "at most " } else { "" }
}

/// Number of records in all partitions of a topic; `None` if some of them are unknown, or the topic is compacted.
#[must_use]
pub fn topic_records(topic: &Topic) -> Option<u64> {
    if may_have_gaps(topic) { None } else { topic.partitions.iter().map(offset_count).sum() }
}

/// The number of records of a topic in words: `1,234 records`, `at most 1,234 records`, or `at least 5 records; 2
/// partitions did not answer`.
#[must_use]
pub fn describe_records(topic: &Topic) -> String {
    let records = match known_records(topic) {
        Some((bound, records)) => format!("{bound}{}", count(records, "record")),
        None => "an unknown number of records".to_owned(),
    };
    match topic.partitions.iter().filter(|partition| offset_count(partition).is_none()).count() {
        0 => records,
        silent => format!("{records}; {} did not answer", plural(silent, "partition")),
    }
}

/// The same for a table: `1,234`, `at most 1,234`, or `at least 5`; `None` if the number is unknown.
#[must_use]
pub fn records_cell(topic: &Topic) -> Option<String> {
    known_records(topic).map(|(bound, records)| format!("{bound}{}", human_count(records)))
}

/// The same for one partition of the topic.
#[must_use]
pub fn partition_records_cell(topic: &Topic, partition: &Partition) -> Option<String> {
    offset_count(partition).map(|offsets| match offsets {
        0 => human_count(0),
        _ => format!("{}{}", at_most(topic), human_count(offsets)),
    })
}

/// The number of records of a topic, after the words that say whether it is a bound; `None` if there is no bound.
fn known_records(topic: &Topic) -> Option<(&'static str, u64)> {
    let known: Vec<u64> = topic.partitions.iter().filter_map(offset_count).collect();
    let is_complete = known.len() == topic.partitions.len();
    match known.iter().sum() {
        0 if is_complete => Some(("", 0)),
        offsets if is_complete => Some((at_most(topic), offsets)),
        offsets if offsets > 0 && !may_have_gaps(topic) => Some(("at least ", offsets)),
        _ => None,
    }
}

/// The name of a cleanup policy, as in Kafka.
#[must_use]
pub fn cleanup_policy_name(policy: CleanupPolicy) -> &'static str {
    match policy {
        CleanupPolicy::Unspecified | CleanupPolicy::Delete => "delete",
        CleanupPolicy::Compact => "compact",
        CleanupPolicy::CompactDelete => "compact,delete",
    }
}

/// Parses the name of a cleanup policy.
///
/// # Errors
/// The valid names, if it is another one.
pub fn parse_cleanup_policy(text: &str) -> Result<CleanupPolicy, String> {
    match text {
        "delete" => Ok(CleanupPolicy::Delete),
        "compact" => Ok(CleanupPolicy::Compact),
        "compact,delete" | "delete,compact" => Ok(CleanupPolicy::CompactDelete),
        _ => Err("use delete, compact, or compact,delete".to_owned()),
    }
}

/// Whether a topic is compacted.
#[must_use]
pub fn is_compacted(topic: &Topic) -> bool {
    let policy = topic.effective_settings.unwrap_or_default().cleanup_policy();
    matches!(policy, CleanupPolicy::Compact | CleanupPolicy::CompactDelete)
}

/// Whether a topic has remote storage, or still has records in the cluster's store.
#[must_use]
pub fn uses_store(topic: &Topic) -> bool {
    topic.effective_settings.unwrap_or_default().remote_storage()
        || archives(topic).any(|archive| archive.remote_bytes > 0)
}

/// Whether a topic has records that are not copied from their backup yet.
#[must_use]
pub fn is_restoring(topic: &Topic) -> bool {
    archives(topic).any(|archive| archive.restoring_bytes > 0)
}

fn archives(topic: &Topic) -> impl Iterator<Item = PartitionArchive> {
    topic.partitions.iter().filter_map(|partition| partition.archive)
}

/// What is left to compact in a partition: `12.0 MiB`, or `12.0 MiB (pass at 40 %)`.
#[must_use]
pub fn uncompacted_cell(archive: PartitionArchive) -> String {
    let dirty = human_bytes(archive.dirty_bytes);
    match archive.pass_percent {
        Some(percent) => format!("{dirty} (pass at {percent} %)"),
        None => dirty,
    }
}

/// Size of a topic in bytes, with one replica of each partition; `None` if that of a partition is unknown.
#[must_use]
pub fn topic_bytes(topic: &Topic) -> Option<u64> {
    topic.partitions.iter().map(|partition| partition.size_bytes).sum()
}

/// The name of the server with this id, or `server 4` if the cluster no longer has it.
#[must_use]
pub fn server_name(servers: &[Server], id: u64) -> String {
    let server = servers.iter().find(|server| server.id == id);
    server.map_or_else(|| format!("server {id}"), |server| server.name.clone())
}

/// The names of servers, separated by commas.
#[must_use]
pub fn server_names(servers: &[Server], ids: &[u64]) -> String {
    ids.iter().map(|id| server_name(servers, *id)).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use varve_api::v1::TopicSettings;

    use super::*;

    fn server(id: u64, alive: bool) -> Server {
        Server {
            id,
            name: format!("node-{id}"),
            alive,
            state: ServerState::Active as i32,
            ..Server::default()
        }
    }

    #[test]
    fn problems_of_partitions_are_shown() {
        let state =
            |servers: &[Server], partition: &Partition| ReplicationCheck::new(servers, 3).state(partition);
        let of = |replicas: &[u64]| Partition {
            leader: Some(1),
            replicas: replicas.to_vec(),
            seen_by: Some(1),
            ..Partition::default()
        };
        let three = [server(1, true), server(2, true), server(3, true)];
        assert_eq!(state(&three, &of(&[1, 2, 3])), "ok");
        assert_eq!(state(&three[..1], &of(&[1])), "ok");
        assert_eq!(state(&three[..2], &of(&[1])), "ok", "two replicas tolerate no more failures than one");
        assert_eq!(state(&three, &of(&[1])), "under-replicated (1 of 3 alive)");
        let one_dead = [server(1, true), server(2, true), server(3, false)];
        assert_eq!(state(&one_dead, &of(&[1, 2, 3])), "under-replicated (2 of 3 alive)");
        let lost = Partition { leader: None, leaving: vec![4, 5], seen_by: None, ..of(&[1, 2, 3]) };
        assert_eq!(state(&three, &lost), "no leader, moving away from server 4,server 5, offsets unknown");
        let unopened = Partition { failed: vec![2, 3], ..of(&[1, 2, 3]) };
        assert_eq!(state(&three, &unopened), "failed on node-2,node-3");
        let archive = Some(PartitionArchive { missing_files: 2, ..PartitionArchive::default() });
        assert_eq!(state(&three, &Partition { archive, ..of(&[1, 2, 3]) }), "2 archive files missing");
        let by_follower = Partition { seen_by: Some(2), ..of(&[1, 2, 3]) };
        assert_eq!(state(&three, &by_follower), "offsets reported by node-2");
        assert_eq!(state(&three, &Partition { seen_by: None, ..by_follower }), "offsets unknown");
    }

    #[test]
    fn the_state_of_a_topic_names_its_worst_partition() {
        let of = |partition, leader, failed: &[u64]| Partition {
            partition,
            leader,
            replicas: vec![1],
            seen_by: leader,
            failed: failed.to_vec(),
            ..Partition::default()
        };
        let state = |partitions: &[Partition]| {
            topic_state(&Topic { partitions: partitions.to_vec(), ..Topic::default() }, &[server(1, true)])
        };
        let good = of(0, Some(1), &[]);
        let damaged = of(1, Some(1), &[1]);
        let leaderless = of(2, None, &[]);
        assert_eq!(state(std::slice::from_ref(&good)), "ok");
        assert_eq!(state(&[good.clone(), damaged.clone()]), "failed on node-1: partition 1");
        assert_eq!(state(&[good, damaged, leaderless]), "no leader, offsets unknown: partition 2 and 1 more");
    }

    #[test]
    fn offsets_of_a_compacted_topic_are_an_upper_bound_of_its_records() {
        let compacted = |ends: &[Option<u64>]| {
            let of = |end: &Option<u64>| Partition { high_watermark: *end, ..Partition::default() };
            let cleanup_policy = Some(CleanupPolicy::Compact as i32);
            let effective_settings = Some(TopicSettings { cleanup_policy, ..TopicSettings::default() });
            Topic { partitions: ends.iter().map(of).collect(), effective_settings, ..Topic::default() }
        };
        let topic = compacted(&[Some(1000), Some(0)]);
        assert_eq!(describe_records(&topic), "at most 1,000 records");
        assert_eq!(topic_records(&topic), None);
        let cell = |number: usize| partition_records_cell(&topic, &topic.partitions[number]);
        assert_eq!((cell(0).as_deref(), cell(1).as_deref()), (Some("at most 1,000"), Some("0")));
        assert_eq!(describe_records(&compacted(&[Some(0)])), "0 records");
        assert_eq!(records_cell(&compacted(&[Some(1000), None])), None);
    }

    #[test]
    fn topic_with_unknown_offsets_is_not_empty() {
        let of = |high_watermark| Partition { high_watermark, ..Partition::default() };
        let described = |partitions: &[Partition]| {
            describe_records(&Topic { partitions: partitions.to_vec(), ..Topic::default() })
        };
        assert_eq!(described(&[of(Some(1000)), of(Some(0))]), "1,000 records");
        assert_eq!(described(&[of(Some(1)), of(None)]), "at least 1 record; 1 partition did not answer");
        let unknown = "an unknown number of records; 1 partition did not answer";
        assert_eq!(described(&[of(Some(0)), of(None)]), unknown);
        let in_table = |partitions: &[Partition]| {
            records_cell(&Topic { partitions: partitions.to_vec(), ..Topic::default() })
        };
        assert_eq!(in_table(&[of(Some(1000)), of(Some(0))]).as_deref(), Some("1,000"));
        assert_eq!(in_table(&[of(Some(1)), of(None)]).as_deref(), Some("at least 1"));
        assert_eq!(in_table(&[of(Some(0)), of(None)]), None);
    }
}
