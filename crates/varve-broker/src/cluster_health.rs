//! The health report of the whole cluster: what the metadata and gossip show, and what each node reports about itself.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::time::Duration;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use varve_authz::{Action, Object};
use varve_controller::{Health, LastBackup, Metadata, PartitionCount, controller_voters_wanted};
use varve_types::{ApiError, NodeId, PartitionId, Timestamp};

use crate::access::RequestContext;
use crate::broker::Broker;
use crate::forward::BrokerRequest;
use crate::groups::ShardUsage;
use crate::limits::REPORTS_AT_ONCE;
use crate::local_topics::Replica;
use crate::replicas::{FollowerLag, follower_lags};

/// Problems and warnings that are listed, of each kind.
const LISTED_MAX: usize = 100;

/// Partitions or replicas that are named in one description.
const NAMED_MAX: usize = 5;

/// A follower counts as lagging if it lacks a committed record for this long. Shorter lags are normal.
const LAG_MS_MAX: u64 = 5_000;

/// A shard of the consumer groups, or the share of a subject in it, causes a warning if it has this many percent of its limit.
const SHARD_PERCENT_WARNING: usize = 80;

/// A topic that is incomplete for this long causes a warning: its restore or branch was probably interrupted.
const INCOMPLETE_WARNING_TIME: Duration = Duration::from_secs(3600);

/// The health of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterHealth {
    /// The summary of the metadata and gossip.
    pub summary: Health,
    /// The controller's leader, if it has one.
    pub controller_leader: Option<NodeId>,
    /// The reports of this node and of those that answered in time.
    pub reports: Vec<NodeReport>,
    /// Descriptions of all problems, the most severe first. Partitions with the same problem share one. The cluster is
    /// healthy if there are none.
    pub problems: Vec<String>,
    /// Descriptions of states that are no fault, but may be unintended.
    pub warnings: Vec<String>,
}

/// The part of a node's health that only the node itself can report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node.
    pub node: NodeId,
    /// Whether its disk is full.
    pub disk_full: bool,
    /// The number of followers that lag behind it.
    pub lagging_replicas: u32,
    /// The first of them.
    pub lagging: Vec<FollowerLag>,
    /// The number of its replicas that could not be opened, or were closed because they are damaged.
    pub unopened_replicas: u32,
    /// The first of them.
    pub unopened: Vec<UnopenedReplica>,
    /// The first partitions whose replica is damaged and continues, because it is the only one.
    pub damaged: Vec<PartitionId>,
    /// The partitions that it was the last to lead, and that have no leader now.
    pub leaderless: Vec<PartitionId>,
    /// The shards of the consumer groups that it leads.
    pub shards: Vec<ShardUsage>,
    /// Descriptions of the transactions that it coordinates, and that cannot write a marker.
    pub blocked_transactions: Vec<String>,
    /// Descriptions of those that are open after their timeout.
    pub late_transactions: Vec<String>,
    /// Its problems with object stores, in words that can follow its name.
    pub store_problems: Vec<String>,
    /// Its background work that keeps failing, in words that can follow its name.
    pub failing_work: Vec<String>,
    /// Bytes in the cluster's store, of the partitions that it leads.
    pub remote_bytes: u64,
    /// Bytes that are not copied from their backup yet, of the partitions that it leads.
    pub restoring_bytes: u64,
}

/// The state of the cluster's store, of restores, and of backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStatus {
    /// The address of the cluster's store, if it has one.
    pub url: Option<String>,
    /// Descriptions of the problems that servers have with this store or with a backup, and of servers that have not
    /// answered. The partitions that these lead are missing in the sizes.
    pub problems: Vec<String>,
    /// Bytes in the cluster's store. A file counts for each topic that shares it.
    pub remote_bytes: u64,
    /// Bytes of restored topics that are not copied from their backups yet.
    pub restoring_bytes: u64,
    /// The newest complete backup.
    pub last_backup: Option<LastBackup>,
}

/// A replica that its node could not open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnopenedReplica {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Why it could not be opened.
    pub error: String,
}

impl Broker {
    /// Reports the health of the cluster. The other nodes are asked if the request may be forwarded.
    pub async fn cluster_health(&self, ctx: &RequestContext) -> ClusterHealth {
        let mut reports = vec![self.node_report().await];
        let mut silent = Vec::new();
        if ctx.may_forward {
            for (node, report) in self.other_reports().await {
                match report {
                    Ok(report) => reports.push(report),
                    Err(error) => {
                        let addr = self.view.addresses.rpc_addr(node).unwrap_or_default();
                        silent.push((node, addr, error));
                    }
                }
            }
        }
        let state = self.view.state();
        let liveness = self.view.liveness();
        let mut summary = state.health(&liveness);
        let controller_leader = self.view.controller_leader();
        reports.iter().flat_map(|report| &report.leaderless).for_each(|id| summary.leaderless.add(*id));
        let voters = self.view.metadata.members().voters.len();
        let voters_wanted = controller_voters_wanted(&state, &liveness);
        let missing_voters = (voters < voters_wanted).then_some((voters, voters_wanted));
        let input = HealthInput {
            metadata: &state,
            summary: &summary,
            down_for: &self.view.gossip.down_for(&self.view.identity.cluster_id),
            reports: &reports,
            silent: &silent,
            missing_voters,
        };
        let mut problems = self.view.gossip.other_clusters(&self.view.identity.cluster_id);
        problems.extend(input.problems(controller_leader));
        problems.truncate(LISTED_MAX);
        let mut warnings = warnings(&state, self.view.metadata.append_time());
        warnings.extend(filled_shards(&reports, SHARD_PERCENT_WARNING..100));
        warnings.extend(reports.iter().flat_map(|report| &report.shards).filter_map(filled_share));
        warnings.extend(reports.iter().flat_map(|report| store_problems(&state, report)));
        warnings.extend(reports.iter().flat_map(|report| report.late_transactions.clone()));
        warnings.retain(|warning| !problems.contains(warning));
        warnings.truncate(LISTED_MAX);
        ClusterHealth { summary, controller_leader, reports, problems, warnings }
    }

    /// Describes the cluster's store, from the reports of all live nodes.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; if the controller has no leader.
    pub async fn describe_store(&self, ctx: &RequestContext) -> Result<StoreStatus, ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        self.topics.barrier().await?;
        let mut reports = self.other_reports().await;
        reports.insert(self.view.this(), Ok(self.node_report().await));
        let state = self.view.state();
        let mut status = StoreStatus {
            url: state.store().map(str::to_owned),
            problems: Vec::new(),
            remote_bytes: 0,
            restoring_bytes: 0,
            last_backup: state.last_backup().cloned(),
        };
        for (node, report) in reports {
            match report {
                Ok(report) => {
                    status.problems.extend(store_problems(&state, &report));
                    status.remote_bytes = status.remote_bytes.saturating_add(report.remote_bytes);
                    status.restoring_bytes = status.restoring_bytes.saturating_add(report.restoring_bytes);
                }
                Err(error) => {
                    status.problems.push(format!(
                        "{} has not answered: {}",
                        server(&state, node),
                        error.message
                    ));
                }
            }
        }
        // A partition without a leader may still need its backup.
        let leaderless = state.health(&self.view.liveness()).leaderless.count;
        if leaderless > 0 {
            status.problems.push(format!("the sizes leave out partitions without a leader: {leaderless}"));
        }
        status.problems.truncate(LISTED_MAX);
        Ok(status)
    }

    /// The part of this node's health that only the node itself can report.
    pub(crate) async fn node_report(&self) -> NodeReport {
        let alive = self.view.alive();
        let lags = follower_lags(&self.env, &self.view, &self.topics.local).await;
        // A failed node is a problem of its own.
        let lagging = lags.into_iter().filter(|lag| alive.contains(&lag.follower) && is_lagging(lag));
        let (lagging_replicas, lagging) = count_and_list(lagging);
        let topics = self.topics.all();
        let unopened = topics.values().flat_map(|topic| {
            topic.replicas().filter_map(|(partition, _, replica)| match replica {
                Replica::Failed(error) => {
                    let topic = topic.name.to_string();
                    let error = error.to_string();
                    Some(UnopenedReplica { topic, partition, error })
                }
                Replica::Open(_) | Replica::Elsewhere => None,
            })
        });
        let (unopened_replicas, unopened) = count_and_list(unopened);
        let node = self.view.this();
        let disk_full = self.view.metadata.is_disk_full();
        let damaged = topics.values().flat_map(|topic| topic.replicas()).filter_map(|(_, id, replica)| {
            let is_damaged = matches!(replica, Replica::Open(partition) if partition.damage().is_some());
            is_damaged.then_some(id)
        });
        let damaged = damaged.take(LISTED_MAX).collect();
        let (blocked_transactions, late_transactions) = self.overdue_transactions();
        NodeReport {
            node,
            disk_full,
            lagging_replicas,
            lagging,
            unopened_replicas,
            unopened,
            damaged,
            leaderless: self.topics.lost_leaderships(),
            shards: self.shard_usage(),
            blocked_transactions,
            late_transactions,
            store_problems: [self.stores.problems(), self.failing_work.failed_moves()].concat(),
            failing_work: self.failing_work.problems(),
            remote_bytes: self.topics.sum_of_led(|archive| archive.remote_bytes),
            restoring_bytes: self.topics.sum_of_led(|archive| archive.restoring_bytes),
        }
    }

    /// The reports of the other live nodes.
    async fn other_reports(&self) -> BTreeMap<NodeId, Result<NodeReport, ApiError>> {
        let others = self.view.alive().into_iter().filter(|node| *node != self.view.this());
        let known = others.filter(|node| self.view.addresses.rpc_addr(*node).is_some());
        let requests = stream::iter(known).map(|node| async move {
            (node, self.forwarder.read_report(node, &BrokerRequest::Health).await)
        });
        requests.buffer_unordered(REPORTS_AT_ONCE).collect().await
    }
}

fn is_lagging(lag: &FollowerLag) -> bool {
    lag.records > 0 && lag.lag_ms.is_none_or(|ms| ms >= LAG_MS_MAX)
}

/// Counts all items, and keeps the first.
fn count_and_list<T>(items: impl Iterator<Item = T>) -> (u32, Vec<T>) {
    let mut count = 0_u32;
    let mut listed = Vec::new();
    for item in items {
        count = count.saturating_add(1);
        if listed.len() < LISTED_MAX {
            listed.push(item);
        }
    }
    (count, listed)
}

/// The input for the descriptions of problems.
struct HealthInput<'a> {
    metadata: &'a Metadata,
    summary: &'a Health,
    /// How long this node has seen others not alive. It may have started after they failed.
    down_for: &'a BTreeMap<NodeId, Duration>,
    reports: &'a [NodeReport],
    /// Live nodes that have not answered, with their addresses and the errors.
    silent: &'a [(NodeId, String, ApiError)],
    /// The number of the controller's voters, and how many there should be, if there are too few.
    missing_voters: Option<(usize, usize)>,
}

impl HealthInput<'_> {
    fn problems(&self, controller_leader: Option<NodeId>) -> Vec<String> {
        let summary = self.summary;
        let partitions = |partitions: &PartitionCount, one: &str, many: &str| {
            let mut names = partitions.first.iter().map(|id| partition(self.metadata, *id));
            match partitions.count {
                0 => None,
                1 => names.next().map(|name| format!("{name} {one}")),
                count => Some(format!("{count} partitions {many}: {}", first_names(names, count))),
            }
        };
        // Failed servers first, because they cause most of the other problems.
        let mut problems: Vec<String> = summary.failed.iter().map(|node| self.failed(*node)).collect();
        problems.extend(self.silent.iter().map(|(node, addr, error)| {
            format!("{} is alive, but requests to {addr} fail: {}", self.server(*node), error.message)
        }));
        if controller_leader.is_none() {
            problems.push("the controller has no leader: most of its voters are unreachable".to_owned());
        }
        let leaderless = &summary.leaderless;
        problems.extend(partitions(leaderless, "has no leader at present", "have no leader at present"));
        problems.extend(
            self.missing_voters.map(|(voters, wanted)| {
                format!("the controller has {voters} voters, and should have {wanted}")
            }),
        );
        let lost = "lost its data and is being replaced";
        problems.extend(summary.lost.iter().map(|node| format!("{} {lost}", self.server(*node))));
        let full = self.reports.iter().filter(|report| report.disk_full);
        problems.extend(full.map(|report| {
            format!("the disk of {} is full: it accepts no records", self.server(report.node))
        }));
        let one = "has a damaged replica, which is being replaced";
        let many = "have damaged replicas, which are being replaced";
        problems.extend(partitions(&summary.damaged, one, many));
        problems.extend(self.reports.iter().flat_map(|report| self.damaged(report)));
        problems.extend(self.reports.iter().flat_map(|report| self.unopened(report)));
        let one = "has fewer live replicas than it should";
        let many = "have fewer live replicas than they should";
        problems.extend(partitions(&summary.under_replicated, one, many));
        problems.extend(self.lagging());
        problems.extend(self.reports.iter().flat_map(|report| report.blocked_transactions.clone()));
        problems.extend(filled_shards(self.reports, 100..));
        for report in self.reports {
            let server = self.server(report.node);
            problems.extend(report.failing_work.iter().map(|problem| format!("{server} {problem}")));
        }
        problems
    }

    fn failed(&self, node: NodeId) -> String {
        let server = self.server(node);
        match self.down_for.get(&node) {
            Some(time) if time.as_secs() > 0 => {
                format!("{server} is not alive, for at least {}", rough(*time))
            }
            _ => format!("{server} is not alive"),
        }
    }

    fn unopened(&self, report: &NodeReport) -> Vec<String> {
        let server = self.server(report.node);
        let describe = |UnopenedReplica { topic, partition, error }: &UnopenedReplica| {
            format!(
                "the replica of topic {topic} partition {partition} on {server} could not be opened: {error}"
            )
        };
        report.unopened.iter().map(describe).collect()
    }

    fn damaged(&self, report: &NodeReport) -> Vec<String> {
        let server = self.server(report.node);
        let describe =
            |id: &PartitionId| format!("{} has damaged records on {server}", partition(self.metadata, *id));
        report.damaged.iter().map(describe).collect()
    }

    fn lagging(&self) -> Option<String> {
        let count = self.reports.iter().map(|report| report.lagging_replicas as usize).sum();
        let mut lagging = self.reports.iter().flat_map(|report| &report.lagging);
        let name = |lag: &FollowerLag| {
            format!("topic {} partition {} on {}", lag.topic, lag.partition, self.server(lag.follower))
        };
        if count > 1 {
            return Some(format!("{count} replicas lack records: {}", first_names(lagging.map(name), count)));
        }
        let lag = lagging.next()?;
        let records = match lag.records {
            1 => "1 record".to_owned(),
            count => format!("{count} records"),
        };
        let since = lag.lag_ms.map_or_else(String::new, |ms| format!(", the first for {} s", ms / 1000));
        Some(format!("the replica of {} lacks {records}{since}", name(lag)))
    }

    fn server(&self, node: NodeId) -> String {
        server(self.metadata, node)
    }
}

fn server(metadata: &Metadata, node: NodeId) -> String {
    let name = metadata.node(node).map_or("", |node| node.name.as_str());
    format!("server {node} ({name})")
}

fn store_problems(metadata: &Metadata, report: &NodeReport) -> Vec<String> {
    report
        .store_problems
        .iter()
        .map(|problem| format!("{} {problem}", server(metadata, report.node)))
        .collect()
}

/// Describes the shards of the consumer groups whose size, in percent of the limit, is in a range.
fn filled_shards(reports: &[NodeReport], range: impl RangeBounds<usize>) -> Vec<String> {
    let describe = |ShardUsage { shard, percent, largest_group, .. }: &ShardUsage| {
        format!(
            "shard {shard} of the consumer groups is {percent} % full, and refuses new groups and members from 100 % on; \
             its largest group is {largest_group:?}"
        )
    };
    let shards = reports.iter().flat_map(|report| &report.shards);
    shards.filter(|shard| range.contains(&shard.percent)).map(describe).collect()
}

/// Describes the largest share of a subject in a shard, if it is nearly full. If all clients have the same subject, they
/// reach this limit long before that of the shard.
fn filled_share(usage: &ShardUsage) -> Option<String> {
    let (subject, percent) = usage.largest_share.as_ref()?;
    (*percent >= SHARD_PERCENT_WARNING).then(|| {
        format!(
            "the consumer groups of {subject:?} take {percent} % of its share of shard {}; from 100 % on, it cannot add \
             groups and members",
            usage.shard
        )
    })
}

/// The first names of `count` in all, and the number of the others.
fn first_names(names: impl Iterator<Item = String>, count: usize) -> String {
    let mut names: Vec<String> = names.take(NAMED_MAX).collect();
    match count.saturating_sub(names.len()) {
        0 => {}
        1 => names.push("1 other".to_owned()),
        others => names.push(format!("{others} others")),
    }
    names.join(", ")
}

/// One warning for each server in maintenance, for each topic that stays incomplete, and for each topic whose
/// replication factor is greater than the number of servers.
fn warnings(metadata: &Metadata, now: Timestamp) -> Vec<String> {
    let in_maintenance = metadata.nodes().filter_map(|node| {
        let left_ms = node.maintenance_end(now)?.get().abs_diff(now.get());
        let left = rough(Duration::from_millis(left_ms));
        Some(format!("server {} ({}) is in maintenance for at least another {left}", node.id, node.name))
    });
    let nodes = metadata.nodes().filter(|node| node.is_active()).count();
    let servers = if nodes == 1 { "1 server".to_owned() } else { format!("{nodes} servers") };
    let short = metadata
        .topics()
        .filter(|(_, topic)| !topic.is_internal() && topic.replication_factor as usize > nodes);
    let described = short.map(|(name, topic)| {
        let factor = topic.replication_factor;
        format!("topic {name} has replication factor {factor}, but the cluster has only {servers}")
    });
    let incomplete = metadata.topics().filter(|(_, topic)| topic.is_incomplete).filter_map(|(name, topic)| {
        let age = Duration::from_millis(now.get().saturating_sub(topic.created_ms.get()).try_into().ok()?);
        (age >= INCOMPLETE_WARNING_TIME).then(|| {
            format!(
                "topic {name} has been incomplete for {}: repeat the restore or branch that created it, or delete it",
                rough(age)
            )
        })
    });
    in_maintenance.chain(incomplete).chain(described).take(LISTED_MAX).collect()
}

/// A duration in one unit, rounded down.
fn rough(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn partition(metadata: &Metadata, id: PartitionId) -> String {
    match metadata.partition_name(id) {
        Some((topic, number)) => format!("topic {topic} partition {number}"),
        None => format!("partition {id}"),
    }
}

#[cfg(test)]
mod tests {
    use varve_controller::HEALTH_LISTED_MAX;
    use varve_types::Reason;

    use super::*;
    use crate::test_cluster::{create_topic, maintain, register};

    fn lag(follower: NodeId, records: u64, lag_ms: Option<u64>) -> FollowerLag {
        let topic = "a".to_owned();
        let partition = 0;
        let entries = records;
        let has_answered = true;
        FollowerLag { topic, partition, follower, entries, records, lag_ms, has_answered }
    }

    #[test]
    fn failed_servers_come_first_and_partitions_share_a_line() {
        let unreachable = ApiError::new(Reason::NoLeader, "expected node 4, but found node 5");
        let [first, second, third] = [1, 2, 3].map(NodeId::new);
        let leaderless = PartitionCount { count: 1, first: vec![PartitionId::new(7)] };
        let under_replicated = PartitionCount { count: 300, first: (0..100).map(PartitionId::new).collect() };
        let summary =
            Health { failed: vec![second, third], leaderless, under_replicated, ..Health::default() };
        let report = NodeReport {
            node: first,
            disk_full: false,
            lagging_replicas: 2,
            lagging: vec![lag(second, 1, None), lag(third, 1, None)],
            unopened_replicas: 0,
            unopened: Vec::new(),
            damaged: Vec::new(),
            leaderless: Vec::new(),
            shards: Vec::new(),
            blocked_transactions: Vec::new(),
            late_transactions: Vec::new(),
            store_problems: Vec::new(),
            failing_work: vec!["cannot compact topic a partition 0: reason".to_owned()],
            remote_bytes: 0,
            restoring_bytes: 0,
        };
        let input = HealthInput {
            metadata: &Metadata::default(),
            summary: &summary,
            down_for: &BTreeMap::from([
                (second, Duration::from_millis(900)),
                (third, Duration::from_secs(150)),
            ]),
            reports: &[report],
            silent: &[(NodeId::new(4), "host:8400".to_owned(), unreachable)],
            missing_voters: None,
        };
        let expected = [
            "server 2 () is not alive",
            "server 3 () is not alive, for at least 2 min",
            "server 4 () is alive, but requests to host:8400 fail: expected node 4, but found node 5",
            "partition 7 has no leader at present",
            "300 partitions have fewer live replicas than they should: partition 0, partition 1, partition 2, partition 3, partition 4, 295 others",
            "2 replicas lack records: topic a partition 0 on server 2 (), topic a partition 0 on server 3 ()",
            "server 1 () cannot compact topic a partition 0: reason",
        ];
        assert_eq!(input.problems(Some(first)), expected);
    }

    #[test]
    fn topic_with_many_partitions_does_not_hide_the_warning_about_another() {
        let mut metadata = Metadata::default();
        metadata.apply(&register("node-1")).unwrap();
        for (topic, replication_factor) in [("large", 3), ("small", 2), ("other", 1)] {
            let create = create_topic(topic, HEALTH_LISTED_MAX as u32, replication_factor, Vec::new());
            metadata.apply(&create).unwrap();
        }
        let expected = [
            "topic large has replication factor 3, but the cluster has only 1 server",
            "topic small has replication factor 2, but the cluster has only 1 server",
        ];
        assert_eq!(warnings(&metadata, Timestamp::new(0)), expected);
    }

    #[test]
    fn maintenance_is_a_warning_until_it_ends() {
        let mut metadata = Metadata::default();
        metadata.apply(&register("node-1")).unwrap();
        metadata.apply(&maintain(NodeId::new(1), 4 * 3_600_000)).unwrap();
        let warnings_after = |ms| warnings(&metadata, Timestamp::new(ms));
        let expected = "server 1 (node-1) is in maintenance for at least another 3 h";
        assert_eq!(warnings_after(1), [expected]);
        assert!(warnings_after(4 * 3_600_000).is_empty());
    }

    #[test]
    fn followers_lag_after_five_seconds() {
        let is_lagging = |records, lag_ms| is_lagging(&lag(NodeId::new(1), records, lag_ms));
        assert!(is_lagging(1, Some(5_000)) && is_lagging(1, None));
        assert!(!is_lagging(1, Some(4_999)) && !is_lagging(0, Some(9_000)));
    }
}
