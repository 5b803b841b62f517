//! Values that are read when metrics are collected.

use std::sync::Arc;

use varve_broker::cluster::ClusterView;
use varve_broker::groups::{GroupLag, GroupMetrics};
use varve_broker::metrics::{StreamLag, Traffic};
use varve_broker::replicas::FollowerLag;
use varve_broker::topics::{Replica, Topic, Topics};
use varve_broker::transactions::TransactionMetrics;
use varve_broker::{Broker, NodeHealth};
use varve_env::telemetry::{KeyValue, Metric, Observer, Telemetry, catalogue as c};
use varve_gossip::MemberStatus;
use varve_net::{ConnectionStats, MuxLimits, Protocol, RejectReason};
use varve_replica::{ArchiveStatus, Partition};
use varve_storage::Storage;
use varve_types::NodeId;

use super::SpaceWatch;
use super::process;
use crate::BuildInfo;
use crate::http::OpsConnections;
use crate::security::{Security, expiry_times};

/// The sources of the metrics that exist before the node has joined its cluster.
pub(crate) struct StartupSources<'a> {
    pub(crate) build: BuildInfo,
    pub(crate) connections: ConnectionStats,
    pub(crate) ops_connections: OpsConnections,
    pub(crate) limits: MuxLimits,
    pub(crate) security: Option<&'a Security>,
    pub(crate) storage: &'a Storage,
    pub(crate) space: &'a SpaceWatch,
    pub(crate) health: &'a NodeHealth,
}

/// Registers the metrics of the process, the port, the disk and the node's health.
pub(crate) fn register_startup(telemetry: &Telemetry, sources: StartupSources<'_>) {
    let StartupSources { build, connections, ops_connections, limits, security, storage, space, health } =
        sources;
    telemetry.observe(&c::BUILD_INFO, move |report| {
        report(1.0, &[KeyValue::new("version", build.version), KeyValue::new("revision", build.revision)]);
    });
    register_process(telemetry);
    let open_connections = connections.clone();
    telemetry.observe(&c::CONNECTIONS, move |report| {
        for (protocol, name) in [
            (Protocol::Http2, "grpc"),
            (Protocol::Http1, "http"),
            (Protocol::Peer, "peer"),
            (Protocol::Kafka, "kafka"),
        ] {
            report(open_connections.open(protocol) as f64, &[KeyValue::new("protocol", name)]);
        }
        report(ops_connections.open_count() as f64, &[KeyValue::new("protocol", "ops")]);
    });
    telemetry.observe(&c::CONNECTIONS_REFUSED, move |report| {
        for reason in RejectReason::ALL {
            report(connections.rejected(reason) as f64, &[KeyValue::new("reason", refusal_name(reason))]);
        }
    });
    telemetry.observe(&c::CONNECTIONS_LIMIT, move |report| report(limits.connections_max as f64, &[]));
    if let Some(tls) = security.map(|security| security.tls.clone()) {
        telemetry.observe(&c::CERTIFICATE_EXPIRY, move |report| {
            for (usage, not_after) in expiry_times(&tls) {
                report(not_after as f64, &[KeyValue::new("use", usage)]);
            }
        });
    }
    register_disk(telemetry, storage, space);
    let health = health.clone();
    telemetry.observe(&c::HEALTH, move |report| {
        for check in health.now().all() {
            report(f64::from(u8::from(check.is_ok())), &[KeyValue::new("check", check.name)]);
        }
    });
}

fn register_process(telemetry: &Telemetry) {
    let observe = |metric: &Metric, value: fn() -> Option<f64>| {
        telemetry.observe(metric, move |report| report_known(report, value()));
    };
    observe(&c::MEMORY_USED, || process::memory_used().map(|bytes| bytes as f64));
    observe(&c::MEMORY_LIMIT, || process::memory_limit().map(|bytes| bytes as f64));
    observe(&c::CPU_TIME, process::cpu_used);
    observe(&c::FILES_OPEN, || process::files_open().map(|files| files as f64));
    observe(&c::FILES_LIMIT, || process::files_limit().map(|files| files as f64));
    observe(&c::UPTIME, process::uptime);
}

fn register_disk(telemetry: &Telemetry, storage: &Storage, space: &SpaceWatch) {
    let observe = |metric: &Metric, value: fn(&SpaceWatch) -> Option<f64>| {
        let space = space.clone();
        telemetry.observe(metric, move |report| report_known(report, value(&space)));
    };
    observe(&c::DISK_SIZE, |space| Some(space.latest()?.total_bytes as f64));
    observe(&c::DISK_AVAILABLE, |space| Some(space.latest()?.available_bytes as f64));
    observe(&c::DISK_TIME_TO_FULL, |space| Some(space.time_to_full()?.as_secs_f64()));
    // This does not keep the data directory open: metrics may be collected after the node has stopped.
    let queued_writes = storage.queued_writes();
    telemetry.observe(&c::WRITE_QUEUE, move |report| report(queued_writes() as f64, &[]));
}

/// Registers the node's identity, and the metrics of the controller and of gossip.
pub(crate) fn register_cluster(telemetry: &Telemetry, view: &ClusterView) {
    let identity = [
        KeyValue::new("node_id", view.this().get().cast_signed()),
        KeyValue::new("cluster_id", view.identity.cluster_id.clone()),
    ];
    telemetry.observe(&c::NODE_INFO, move |report| report(1.0, &identity));
    let observe = |metric: &Metric, value: fn(&ClusterView) -> bool| {
        let view = view.clone();
        telemetry.observe(metric, move |report| {
            report(f64::from(u8::from(value(&view))), &[KeyValue::new("group", "controller")]);
        });
    };
    observe(&c::HAS_LEADER, |view| view.controller_leader().is_some());
    observe(&c::RAFT_GROUPS, |_| true);
    observe(&c::LEADS, |view| view.controller_leader() == Some(view.this()));
    let view = view.clone();
    telemetry.observe(&c::GOSSIP_MEMBERS, move |report| {
        for status in [MemberStatus::Alive, MemberStatus::Failed, MemberStatus::Stopped, MemberStatus::Left] {
            let state = KeyValue::new("state", status.to_string());
            report(view.gossip_members(status) as f64, &[state]);
        }
    });
}

/// Registers the metrics of topics, streams and partitions. At most `topics_max` topics have metrics of their own.
pub(crate) fn register_broker(telemetry: &Telemetry, broker: &Arc<Broker>, topics_max: usize) {
    let Broker { topics, view, streams, follower_lags, group_metrics, produce_budget, .. } = &**broker;
    register_traffic(telemetry, topics.traffic());
    register_topics(telemetry, topics, topics_max);
    register_partitions(telemetry, view, topics);
    register_compaction(telemetry, broker, topics_max);
    register_stores(telemetry, broker);
    register_transactions(telemetry, broker);
    let open_streams = streams.clone();
    telemetry.observe(&c::STREAMS_OPEN, move |report| {
        report(open_streams.producing() as f64, &[KeyValue::new("kind", "produce")]);
        report(open_streams.consuming() as f64, &[KeyValue::new("kind", "consume")]);
    });
    let lags = streams.clone();
    telemetry.observe(&c::STREAM_LAG, move |report| {
        for lag in lags.lags() {
            report(lag.records as f64, &stream_labels(&lag));
        }
    });
    let lags = streams.clone();
    telemetry.observe(&c::STREAM_LAG_SECONDS, move |report| {
        for lag in lags.lags() {
            report(lag.time.as_secs_f64(), &stream_labels(&lag));
        }
    });
    let lags = follower_lags.clone();
    telemetry.observe(&c::LAG_ENTRIES, move |report| {
        for lag in lags.latest() {
            report(lag.entries as f64, &follower_labels(&lag));
        }
    });
    let lags = follower_lags.clone();
    telemetry.observe(&c::LAG_SECONDS, move |report| {
        for lag in lags.latest() {
            let lag_ms = if lag.records > 0 { lag.lag_ms.unwrap_or(0) } else { 0 };
            report(lag_ms as f64 / 1000.0, &follower_labels(&lag));
        }
    });
    register_groups(telemetry, group_metrics);
    let budget = produce_budget.clone();
    let limit = produce_budget.limit_bytes();
    telemetry.observe(&c::IN_FLIGHT, move |report| report(budget.used_bytes() as f64, &[]));
    telemetry.observe(&c::IN_FLIGHT_LIMIT, move |report| report(limit as f64, &[]));
    let metadata = view.metadata.clone();
    telemetry.observe(&c::DISK_FULL, move |report| {
        report(f64::from(u8::from(metadata.is_disk_full())), &[]);
    });
}

fn register_groups(telemetry: &Telemetry, groups: &GroupMetrics) {
    let observe = |metric: &Metric, value: fn(&GroupLag) -> f64| {
        let groups = groups.clone();
        telemetry.observe(metric, move |report| {
            for lag in groups.lags() {
                let group = KeyValue::new("consumer_group", lag.group.clone());
                report(value(&lag), &[group, KeyValue::new("topic", lag.topic.clone())]);
            }
        });
    };
    observe(&c::GROUP_LAG, |lag| lag.records as f64);
    observe(&c::GROUP_LAG_SECONDS, |lag| lag.time_ms as f64 / 1000.0);
    observe(&c::GROUP_COMMITTED, |lag| lag.committed as f64);
    let members = groups.clone();
    telemetry.observe(&c::GROUP_MEMBERS, move |report| {
        for (group, count) in members.members() {
            report(count as f64, &[KeyValue::new("consumer_group", group)]);
        }
    });
    let shards = groups.clone();
    telemetry.observe(&c::GROUP_SHARD_USAGE, move |report| {
        for usage in shards.shards() {
            report(usage.percent as f64 / 100.0, &[KeyValue::new("shard", i64::from(usage.shard))]);
        }
    });
    let commits = groups.clone();
    telemetry.observe(&c::GROUP_COMMITS, move |report| report(commits.commits() as f64, &[]));
    let rebalances = groups.clone();
    telemetry.observe(&c::GROUP_REBALANCES, move |report| report(rebalances.rebalances() as f64, &[]));
}

fn register_transactions(telemetry: &Telemetry, broker: &Arc<Broker>) {
    // Metrics may be collected after the node has stopped.
    let broker = Arc::downgrade(broker);
    let measure = move || broker.upgrade().map(|broker| broker.transaction_metrics()).unwrap_or_default();
    let observe = |metric: &Metric, value: fn(TransactionMetrics) -> f64| {
        let measure = measure.clone();
        telemetry.observe(metric, move |report| report(value(measure()), &[]));
    };
    observe(&c::TRANSACTIONS_OPEN, |metrics| metrics.open as f64);
    observe(&c::TRANSACTIONS_OVERDUE, |metrics| metrics.overdue as f64);
    observe(&c::TRANSACTION_MARKERS_WAITING, |metrics| metrics.waiting_markers as f64);
    observe(&c::TRANSACTION_OLDEST, |metrics| metrics.oldest_age.as_secs_f64());
    observe(&c::TRANSACTION_UNSTABLE, |metrics| metrics.unstable_offsets as f64);
    telemetry.observe(&c::TRANSACTIONS_ENDED, move |report| {
        let TransactionMetrics { committed, aborted, timed_out, .. } = measure();
        for (outcome, count) in [("commit", committed), ("abort", aborted), ("timeout", timed_out)] {
            report(count as f64, &[KeyValue::new("outcome", outcome)]);
        }
    });
}

fn register_traffic(telemetry: &Telemetry, traffic: &Traffic) {
    let observe = |metric: &Metric, value: fn(&Traffic) -> u64| {
        let traffic = traffic.clone();
        telemetry.observe(metric, move |report| report(value(&traffic) as f64, &[]));
    };
    observe(&c::PRODUCED_RECORDS, |traffic| traffic.total().produced.records());
    observe(&c::PRODUCED_BYTES, |traffic| traffic.total().produced.bytes());
    observe(&c::PRODUCED_BATCHES, |traffic| traffic.total().produced_batches());
    observe(&c::PRODUCED_DUPLICATES, |traffic| traffic.total().duplicates());
    observe(&c::CONSUMED_RECORDS, |traffic| traffic.total().consumed.records());
    observe(&c::CONSUMED_BYTES, |traffic| traffic.total().consumed.bytes());
}

fn register_topics(telemetry: &Telemetry, topics: &Topics, topics_max: usize) {
    let observe = |metric: &Metric, value: fn(&Topic) -> u64| {
        let topics = topics.clone();
        telemetry.observe(metric, move |report| {
            for topic in topics.all().values().take(topics_max) {
                report(value(topic) as f64, &[KeyValue::new("topic", topic.name.to_string())]);
            }
        });
    };
    observe(&c::TOPIC_PRODUCED_RECORDS, |topic| topic.traffic.own().produced.records());
    observe(&c::TOPIC_PRODUCED_BYTES, |topic| topic.traffic.own().produced.bytes());
    observe(&c::TOPIC_CONSUMED_RECORDS, |topic| topic.traffic.own().consumed.records());
    observe(&c::TOPIC_CONSUMED_BYTES, |topic| topic.traffic.own().consumed.bytes());
    observe(&c::TOPIC_SIZE, |topic| {
        topic.open_replicas().map(|(_, partition)| partition.status().size_bytes).sum()
    });
    let topics = topics.clone();
    telemetry.observe(&c::TOPICS_UNLISTED, move |report| {
        // With a maximum of 0, the metrics of topics are switched off.
        let unlisted = if topics_max == 0 { 0 } else { topics.all().len().saturating_sub(topics_max) };
        report(unlisted as f64, &[]);
    });
}

fn register_partitions(telemetry: &Telemetry, view: &ClusterView, topics: &Topics) {
    let observe = |metric: &Metric, is_counted: fn(&ClusterView, &Partition) -> bool| {
        let view = view.clone();
        let topics = topics.clone();
        telemetry.observe(metric, move |report| {
            let count = count_open(&topics, |partition| is_counted(&view, partition));
            report(count as f64, &[KeyValue::new("group", "partitions")]);
        });
    };
    observe(&c::HAS_LEADER, |_, partition| partition.progress().leader.is_some());
    observe(&c::RAFT_GROUPS, |_, _| true);
    observe(&c::LEADS, |view, partition| partition.progress().leader == Some(view.this()));
    let all_topics = topics.clone();
    telemetry.observe(&c::DAMAGE, move |report| {
        let unopened: usize = all_topics.all().values().map(|topic| count_unopened(topic)).sum();
        let damaged = count_open(&all_topics, |partition| partition.damage().is_some());
        report((damaged + unopened) as f64, &[]);
    });
    let observe = |metric: &Metric, value: fn(&varve_controller::Health, &Topics) -> usize| {
        let view = view.clone();
        let topics = topics.clone();
        telemetry.observe(metric, move |report| {
            report(value(&view.state().health(&view.liveness()), &topics) as f64, &[]);
        });
    };
    observe(&c::UNDER_REPLICATED, |health, _| health.under_replicated.count);
    observe(&c::LEADERLESS, |health, topics| health.leaderless.count + topics.lost_leaderships().len());
    observe(&c::PARTITIONS, |health, _| health.partitions);
    let topics = topics.clone();
    telemetry.observe(&c::TOPICS, move |report| report(topics.all().len() as f64, &[]));
}

fn register_compaction(telemetry: &Telemetry, broker: &Broker, topics_max: usize) {
    let this = broker.view.this();
    // All topics count: one whose compaction was switched off keeps its archive.
    let observe = |metric: &Metric, value: fn(&ArchiveStatus) -> u64| {
        let topics = broker.topics.clone();
        telemetry.observe(metric, move |report| {
            let all = topics.all();
            let replicas = all.values().flat_map(|topic| topic.open_replicas());
            report(replicas.map(|(_, replica)| value(&replica.status().archive)).sum::<u64>() as f64, &[]);
        });
    };
    observe(&c::ARCHIVE_SIZE, |archive| archive.size_bytes);
    observe(&c::ARCHIVE_FILES_MISSING, |archive| archive.missing_files as u64);
    let topics = broker.topics.clone();
    telemetry.observe(&c::COMPACTION_DIRTY, move |report| {
        report(topics.all().values().map(|topic| dirty_bytes(topic, this)).sum::<u64>() as f64, &[]);
    });
    let topics = broker.topics.clone();
    telemetry.observe(&c::TOPIC_COMPACTION_DIRTY, move |report| {
        for topic in topics.all().values().take(topics_max).filter(|topic| topic.settings.compacts()) {
            report(dirty_bytes(topic, this) as f64, &[KeyValue::new("topic", topic.name.to_string())]);
        }
    });
    let passes = broker.compaction.clone();
    telemetry.observe(&c::COMPACTION_PASSES, move |report| {
        report(passes.completed() as f64, &[KeyValue::new("result", "completed")]);
        report(passes.interrupted() as f64, &[KeyValue::new("result", "interrupted")]);
        report(passes.failed() as f64, &[KeyValue::new("result", "failed")]);
    });
    let passes = broker.compaction.clone();
    telemetry.observe(&c::COMPACTION_PROCESSED, move |report| report(passes.bytes_processed() as f64, &[]));
    let topics = broker.topics.clone();
    telemetry.observe(&c::COMPACTION_ACTIVE, move |report| {
        report(f64::from(u8::from(running_pass(&topics, this).is_some())), &[]);
    });
    let topics = broker.topics.clone();
    telemetry.observe(&c::COMPACTION_PROGRESS, move |report| {
        if let Some((progress, labels)) = running_pass(&topics, this) {
            report(progress, &labels);
        }
    });
}

fn register_stores(telemetry: &Telemetry, broker: &Broker) {
    let stores = broker.stores.clone();
    telemetry.observe(&c::STORE_UP, move |report| {
        report_known(report, stores.is_up().map(|is_up| f64::from(u8::from(is_up))));
    });
    let observe = |metric: &Metric, value: fn(&ArchiveStatus) -> u64| {
        let topics = broker.topics.clone();
        telemetry.observe(metric, move |report| report(topics.sum_of_led(value) as f64, &[]));
    };
    observe(&c::STORE_SIZE, |archive| archive.remote_bytes);
    observe(&c::RESTORE_REMAINING, |archive| archive.restoring_bytes);
    let cache_bytes = broker.remote_cache_bytes();
    telemetry.observe(&c::STORE_CACHE_SIZE, move |report| report(cache_bytes() as f64, &[]));
    let view = broker.view.clone();
    telemetry.observe(&c::BACKUP_LAST_START, move |report| {
        report_known(
            report,
            view.state().last_backup().map(|backup| backup.started_ms.get() as f64 / 1000.0),
        );
    });
}

/// The archives of the partitions that the node `this` compacts in a topic, with the numbers of the partitions.
fn compacted_archives(topic: &Topic, this: NodeId) -> impl Iterator<Item = (u32, ArchiveStatus)> {
    let is_compacted_here =
        move |replica: &Partition| topic.settings.compacts() && replica.progress().leader == Some(this);
    let replicas = topic.open_replicas().filter(move |(_, replica)| is_compacted_here(replica));
    replicas.map(|(partition, replica)| (partition, replica.status().archive))
}

fn dirty_bytes(topic: &Topic, this: NodeId) -> u64 {
    compacted_archives(topic, this).map(|(_, archive)| archive.dirty_bytes).sum()
}

/// The progress and the labels of the pass of compaction that is running. A node runs one at a time.
fn running_pass(topics: &Topics, this: NodeId) -> Option<(f64, [KeyValue; 2])> {
    topics.all().values().find_map(|topic| {
        let (partition, progress) = compacted_archives(topic, this)
            .find_map(|(partition, archive)| Some((partition, archive.pass_progress?)))?;
        let name = KeyValue::new("topic", topic.name.to_string());
        Some((progress, [name, KeyValue::new("partition", i64::from(partition))]))
    })
}

fn count_open(topics: &Topics, is_counted: impl Fn(&Partition) -> bool) -> usize {
    let all = topics.all();
    all.values()
        .flat_map(|topic| topic.open_replicas())
        .filter(|(_, partition)| is_counted(partition))
        .count()
}

/// Replicas of this node that could not be opened.
fn count_unopened(topic: &Topic) -> usize {
    topic.replicas().filter(|(_, _, replica)| matches!(replica, Replica::Failed(_))).count()
}

fn refusal_name(reason: RejectReason) -> &'static str {
    match reason {
        RejectReason::Handshake => "handshake",
        RejectReason::Limit => "limit",
        RejectReason::Silent => "silent",
        RejectReason::Protocol => "protocol",
    }
}

fn stream_labels(lag: &StreamLag) -> [KeyValue; 3] {
    [
        KeyValue::new("topic", lag.topic.clone()),
        KeyValue::new("partition", i64::from(lag.partition)),
        KeyValue::new("stream", lag.number as i64),
    ]
}

fn follower_labels(lag: &FollowerLag) -> [KeyValue; 3] {
    [
        KeyValue::new("topic", lag.topic.clone()),
        KeyValue::new("partition", i64::from(lag.partition)),
        KeyValue::new("follower", lag.follower.get() as i64),
    ]
}

fn report_known(report: Observer<'_>, value: Option<f64>) {
    if let Some(value) = value {
        report(value, &[]);
    }
}
