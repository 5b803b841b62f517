//! The catalogue of all metrics.
//!
//! Metrics that other programs have too (`process.`, `rpc.`) have their usual names. All others start with `varve.`.
//! Those of Raft are named after the metrics of etcd. A metric without labels is the sum for the node. The number of
//! series by topic, partition or stream is bounded, so that clients cannot create arbitrarily many.

use crate::telemetry::metric::{Kind, Label, Metric};

/// Buckets for durations from microseconds to seconds, in seconds.
const DURATIONS: Kind = Kind::Histogram(&DURATION_BOUNDS);
pub(crate) const DURATION_BOUNDS: [f64; 19] = [
    0.000_05, 0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_6, 0.003_2, 0.006_4, 0.012_8, 0.025_6, 0.051_2, 0.1,
    0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8,
];

/// Buckets for numbers of entries.
const COUNTS: Kind =
    Kind::Histogram(&[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0]);

const METHOD: Label = Label {
    name: "rpc.method",
    values: "the request, as package.Service/Method or kafka/Name; `other` if it is unknown",
};
const STATUS: Label = Label { name: "rpc.response.status_code", values: "the gRPC status, such as `OK`" };
const TOPIC: Label = Label { name: "topic", values: "name of the topic" };
const PARTITION: Label = Label { name: "partition", values: "number of the partition in its topic" };
const FOLLOWER: Label = Label { name: "follower", values: "node id of the follower" };
const STREAM: Label = Label { name: "stream", values: "number of the stream; reused after it is closed" };
const PEER: Label = Label { name: "peer", values: "id of the other node" };
const RAFT_GROUP: Label = Label { name: "group", values: "`controller`, or `partitions` for all others" };
const CONSUMER_GROUP: Label = Label { name: "consumer_group", values: "name of the consumer group" };
const STAGE: Label = Label { name: "stage", values: "`queue`, `append`, `fsync`, `replicate`, `apply`" };
const REASON: Label = Label { name: "reason", values: "the reason of the error, as in `docs/errors.md`" };
const PROTOCOL: Label = Label {
    name: "protocol",
    values: "`grpc`, `http`, `kafka`, `peer` (other nodes) on the main port; `ops` at `ops-addr`",
};

macro_rules! metrics {
    ($($(#[doc = $doc:literal])+ $id:ident = $kind:expr, $name:literal, $unit:literal, [$($label:expr),*];)+) => {
        $(
            $(#[doc = $doc])+
            pub const $id: Metric = Metric {
                name: $name,
                kind: $kind,
                unit: $unit,
                labels: &[$($label),*],
                description: concat!($($doc),+),
            };
        )+
        /// All metrics, in the order of the reference.
        pub const ALL: &[Metric] = &[$($id),+];
    };
}

metrics! {
    // Latency.
    /// Duration of requests, from their headers to their last answer. For a stream, the time for which it was open.
    RPC_DURATION = DURATIONS, "rpc.server.call.duration", "s", [METHOD, STATUS];
    /// Duration of each stage of a commit: waiting for the proposer, writing the leader's log, syncing it, replication
    /// to a majority, applying and answering.
    COMMIT_STAGE_DURATION = DURATIONS, "varve.commit.stage.duration", "s", [STAGE];
    /// Time from the arrival of a batch at the leader to its answer.
    COMMIT_DURATION = DURATIONS, "varve.commit.duration", "s", [];
    /// Duration of a file sync.
    FSYNC_DURATION = DURATIONS, "varve.storage.fsync.duration", "s", [];
    /// Entries made durable by one file sync.
    FSYNC_ENTRIES = COUNTS, "varve.storage.fsync.entries", "{entry}", [];
    /// Time until another node answers a message.
    PEER_ROUND_TRIP = DURATIONS, "varve.raft.peer.round_trip.duration", "s", [PEER];

    // Traffic.
    /// Requests in progress, including streams.
    RPC_ACTIVE = Kind::Gauge, "varve.rpc.active", "{call}", [METHOD];
    /// Records appended to partitions that this node leads, and acknowledged.
    PRODUCED_RECORDS = Kind::Counter, "varve.produce.records", "{record}", [];
    /// Bytes of the batches appended to partitions that this node leads, and acknowledged, as stored.
    PRODUCED_BYTES = Kind::Counter, "varve.produce", "By", [];
    /// Batches appended to partitions that this node leads, and acknowledged.
    PRODUCED_BATCHES = Kind::Counter, "varve.produce.batches", "{batch}", [];
    /// Batches that a producer sent again, and that were appended before.
    PRODUCED_DUPLICATES = Kind::Counter, "varve.produce.duplicates", "{batch}", [];
    /// Records sent to consumers.
    CONSUMED_RECORDS = Kind::Counter, "varve.consume.records", "{record}", [];
    /// Bytes sent to consumers: of batches as stored, or of the keys, values and headers of records.
    CONSUMED_BYTES = Kind::Counter, "varve.consume", "By", [];
    /// `varve.produce.records` by topic.
    TOPIC_PRODUCED_RECORDS = Kind::Counter, "varve.topic.produce.records", "{record}", [TOPIC];
    /// `varve.produce` by topic.
    TOPIC_PRODUCED_BYTES = Kind::Counter, "varve.topic.produce", "By", [TOPIC];
    /// `varve.consume.records` by topic.
    TOPIC_CONSUMED_RECORDS = Kind::Counter, "varve.topic.consume.records", "{record}", [TOPIC];
    /// `varve.consume` by topic.
    TOPIC_CONSUMED_BYTES = Kind::Counter, "varve.topic.consume", "By", [TOPIC];
    /// Bytes of a topic on this node.
    TOPIC_SIZE = Kind::DynamicGauge, "varve.topic.size", "By", [TOPIC];
    /// Topics without metrics of their own, because there are more than `metrics-topics-max`.
    TOPICS_UNLISTED = Kind::Gauge, "varve.topics.unlisted", "{topic}", [];
    /// Open produce and consume streams.
    STREAMS_OPEN = Kind::Gauge, "varve.streams.open", "{stream}", [Label { name: "kind", values: "`produce`, `consume`" }];

    // Errors.
    /// Requests, and batches of produce streams, that were answered with an error.
    ERRORS = Kind::Counter, "varve.errors", "{error}", [METHOD, REASON];
    /// Connections that were rejected, or closed before they sent a valid request.
    CONNECTIONS_REFUSED = Kind::Counter, "varve.connections.refused", "{connection}",
        [Label { name: "reason", values: "`handshake` (TLS failed), `limit` (too many), `silent` (no data in time), `protocol` (unknown protocol)" }];
    /// Replicas on this node that are damaged or cannot be opened.
    DAMAGE = Kind::Gauge, "varve.replicas.damaged", "{replica}", [];

    // Saturation.
    /// Memory used by the process.
    MEMORY_USED = Kind::Gauge, "process.memory.usage", "By", [];
    /// Memory available to the process: the lowest limit of its control groups, or the memory of the machine.
    MEMORY_LIMIT = Kind::Gauge, "varve.memory.limit", "By", [];
    /// Processor time used by the process.
    CPU_TIME = Kind::Counter, "process.cpu.time", "s", [];
    /// Open files and sockets.
    FILES_OPEN = Kind::Gauge, "process.open_fds", "{file}", [];
    /// Maximum number of open files and sockets.
    FILES_LIMIT = Kind::Gauge, "varve.files.limit", "{file}", [];
    /// Time since the start of the process.
    UPTIME = Kind::Gauge, "process.uptime", "s", [];
    /// Size of the disk with the data directory.
    DISK_SIZE = Kind::Gauge, "varve.disk.size", "By", [];
    /// Free space on this disk.
    DISK_AVAILABLE = Kind::Gauge, "varve.disk.available", "By", [];
    /// Time until the disk is full at the rate of the last minutes. Absent while the used space does not grow.
    DISK_TIME_TO_FULL = Kind::DynamicGauge, "varve.disk.time_to_full", "s", [];
    /// 1 while the disk is too full for new records, otherwise 0.
    DISK_FULL = Kind::Gauge, "varve.disk.full", "", [];
    /// Writes waiting for the disk.
    WRITE_QUEUE = Kind::Gauge, "varve.storage.queue", "{write}", [];
    /// Bytes of batches that are not answered yet.
    IN_FLIGHT = Kind::Gauge, "varve.produce.in_flight", "By", [];
    /// Limit of `varve.produce.in_flight`. Beyond it, streams wait and single requests fail with OVERLOADED.
    IN_FLIGHT_LIMIT = Kind::Gauge, "varve.produce.in_flight.limit", "By", [];
    /// Open connections, without those of clients that have not authenticated.
    CONNECTIONS = Kind::Gauge, "varve.connections.open", "{connection}", [PROTOCOL];
    /// Maximum number of connections to the main port.
    CONNECTIONS_LIMIT = Kind::Gauge, "varve.connections.limit", "{connection}", [];

    // Consensus.
    /// Raft groups on this node whose leader is known.
    HAS_LEADER = Kind::Gauge, "varve.raft.has_leader", "{group}", [RAFT_GROUP];
    /// Raft groups with a replica on this node.
    RAFT_GROUPS = Kind::Gauge, "varve.raft.groups", "{group}", [RAFT_GROUP];
    /// Raft groups led by this node.
    LEADS = Kind::Gauge, "varve.raft.is_leader", "{group}", [RAFT_GROUP];
    /// Leader changes seen in the Raft groups on this node.
    LEADER_CHANGES = Kind::Counter, "varve.raft.leader_changes_seen", "{change}", [RAFT_GROUP];
    /// Committed entries, as known to this node.
    PROPOSALS_COMMITTED = Kind::Counter, "varve.raft.proposals.committed", "{entry}", [];
    /// Batches proposed by this node that are neither committed nor rejected yet.
    PROPOSALS_PENDING = Kind::Gauge, "varve.raft.proposals.pending", "{batch}", [];
    /// Batches proposed by this node that were not committed, or whose outcome is unknown.
    PROPOSALS_FAILED = Kind::Counter, "varve.raft.proposals.failed", "{batch}", [];
    /// Entries applied by this node.
    PROPOSALS_APPLIED = Kind::Counter, "varve.raft.proposals.applied", "{entry}", [];
    /// Entries that a follower lacks, for partitions led by this node. Absent until the follower has answered this
    /// leader.
    LAG_ENTRIES = Kind::DynamicGauge, "varve.replica.lag", "{entry}", [TOPIC, PARTITION, FOLLOWER];
    /// Time for which a follower has been behind, for partitions led by this node.
    LAG_SECONDS = Kind::DynamicGauge, "varve.replica.lag.duration", "s", [TOPIC, PARTITION, FOLLOWER];
    /// Partitions with too few live replicas, as seen by this node.
    UNDER_REPLICATED = Kind::Gauge, "varve.partitions.under_replicated", "{partition}", [];
    /// Partitions without a leader, as seen by this node.
    LEADERLESS = Kind::Gauge, "varve.partitions.leaderless", "{partition}", [];
    /// Partitions in the cluster.
    PARTITIONS = Kind::Gauge, "varve.partitions", "{partition}", [];
    /// Topics in the cluster.
    TOPICS = Kind::Gauge, "varve.topics", "{topic}", [];

    // Compaction.
    /// Bytes of the archives of the replicas on this node.
    ARCHIVE_SIZE = Kind::Gauge, "varve.archive.size", "By", [];
    /// Archive files that replicas on this node lack, or that are damaged.
    ARCHIVE_FILES_MISSING = Kind::Gauge, "varve.archive.files.missing", "{file}", [];
    /// Bytes that are not compacted yet, in the partitions of compacted topics that this node leads.
    COMPACTION_DIRTY = Kind::Gauge, "varve.compaction.dirty", "By", [];
    /// `varve.compaction.dirty` by topic.
    TOPIC_COMPACTION_DIRTY = Kind::DynamicGauge, "varve.topic.compaction.dirty", "By", [TOPIC];
    /// Passes of compaction that have ended on this node.
    COMPACTION_PASSES = Kind::Counter, "varve.compaction.passes", "{pass}",
        [Label { name: "result", values: "`completed`, `interrupted` (the leader, the replicas or the settings changed), `failed`" }];
    /// Bytes read and written by completed passes of compaction.
    COMPACTION_PROCESSED = Kind::Counter, "varve.compaction.processed", "By", [];
    /// 1 while a pass of compaction is running on this node, otherwise 0.
    COMPACTION_ACTIVE = Kind::Gauge, "varve.compaction.active", "", [];
    /// Progress of the running pass of compaction, from 0 to 1.
    COMPACTION_PROGRESS = Kind::DynamicGauge, "varve.compaction.progress", "1", [TOPIC, PARTITION];

    // Object storage and backups.
    /// Requests of this node to object stores, including those of backups. A request includes its retries.
    STORE_REQUESTS = Kind::Counter, "varve.store.requests", "{request}",
        [Label { name: "operation", values: "`put`, `get`, `list`, `delete`" }, Label { name: "result", values: "`ok`, `not_found`, `failed`" }];
    /// Bytes that this node has written to object stores, and read from them.
    STORE_TRANSFERRED = Kind::Counter, "varve.store.transferred", "By",
        [Label { name: "direction", values: "`upload`, `download`" }];
    /// 1 if this node could write, read and delete an object in the cluster's store at its last attempt, otherwise 0.
    /// Absent if the cluster has no store.
    STORE_UP = Kind::DynamicGauge, "varve.store.up", "", [];
    /// Bytes in the cluster's store, of the partitions that this node leads. A file counts for each topic that shares it.
    STORE_SIZE = Kind::Gauge, "varve.store.size", "By", [];
    /// Memory used for records that were read from object stores.
    STORE_CACHE_SIZE = Kind::Gauge, "varve.store.cache.size", "By", [];
    /// Bytes that are still read from a backup because they are not copied yet, of the partitions that this node leads.
    RESTORE_REMAINING = Kind::Gauge, "varve.restore.remaining", "By", [];
    /// Time at which the last complete backup of the cluster started, in seconds since 1970. Absent if there never was one.
    BACKUP_LAST_START = Kind::DynamicGauge, "varve.backup.last_start", "s", [];

    // Consumers.
    /// Records that a consume stream has not received yet, for the streams that are furthest behind.
    STREAM_LAG = Kind::DynamicGauge, "varve.stream.lag", "{record}", [TOPIC, PARTITION, STREAM];
    /// Age of the oldest record that a consume stream has not received yet.
    STREAM_LAG_SECONDS = Kind::DynamicGauge, "varve.stream.lag.duration", "s", [TOPIC, PARTITION, STREAM];

    // Consumer groups.
    /// Records of a topic that a consumer group has not committed yet, for the groups that are furthest behind.
    /// Partitions without a committed offset count from their start if no member reads the topic, and otherwise not at all.
    GROUP_LAG = Kind::DynamicGauge, "varve.group.lag", "{record}", [CONSUMER_GROUP, TOPIC];
    /// Age of the oldest record of a topic that a consumer group has not committed yet.
    GROUP_LAG_SECONDS = Kind::DynamicGauge, "varve.group.lag.duration", "s", [CONSUMER_GROUP, TOPIC];
    /// Sum of the offsets that a consumer group has committed for a topic. It does not increase while the group makes no progress.
    GROUP_COMMITTED = Kind::DynamicGauge, "varve.group.committed", "{record}", [CONSUMER_GROUP, TOPIC];
    /// Members of a consumer group.
    GROUP_MEMBERS = Kind::DynamicGauge, "varve.group.members", "{member}", [CONSUMER_GROUP];
    /// Size of a shard of the consumer groups that this node leads, as a part of its limit. From 1 on, it refuses new groups and members.
    GROUP_SHARD_USAGE = Kind::DynamicGauge, "varve.group.shard.usage", "1",
        [Label { name: "shard", values: "number of the shard" }];
    /// Commits of offsets by consumer groups that this node coordinates.
    GROUP_COMMITS = Kind::Counter, "varve.group.commits", "{commit}", [];
    /// Assignments of partitions to the members of consumer groups that this node coordinates.
    GROUP_REBALANCES = Kind::Counter, "varve.group.rebalances", "{rebalance}", [];

    // Transactions.
    /// Open transactions that this node coordinates.
    TRANSACTIONS_OPEN = Kind::Gauge, "varve.transactions.open", "{transaction}", [];
    /// Transactions that this node has ended as their coordinator.
    TRANSACTIONS_ENDED = Kind::Counter, "varve.transactions.ended", "{transaction}",
        [Label { name: "outcome", values: "`commit`, `abort`, `timeout` (aborted by the server)" }];
    /// Transactions that this node coordinates, and that have waited for a marker, or been past their timeout, for 10 seconds.
    TRANSACTIONS_OVERDUE = Kind::Gauge, "varve.transactions.overdue", "{transaction}", [];
    /// Markers of ended transactions that this node still has to write to their partitions.
    TRANSACTION_MARKERS_WAITING = Kind::Gauge, "varve.transactions.markers.waiting", "{marker}", [];
    /// Age of the oldest open transaction in the partitions that this node leads.
    TRANSACTION_OLDEST = Kind::Gauge, "varve.transactions.oldest.duration", "s", [];
    /// Offsets from the last stable offset to the high watermark, in the partitions that this node leads. Committed reads wait for them.
    TRANSACTION_UNSTABLE = Kind::Gauge, "varve.transactions.unstable", "{offset}", [];

    // Cluster and access control.
    /// Nodes known to gossip.
    GOSSIP_MEMBERS = Kind::Gauge, "varve.gossip.members", "{node}",
        [Label { name: "state", values: "`alive`, `failed`, `stopped`, `left`" }];
    /// 1 if a health check succeeds, otherwise 0.
    HEALTH = Kind::Gauge, "varve.health", "",
        [Label { name: "check", values: "`started`, `connected`, `storage`, `disk`, `replicas`, `current`, `serving`" }];
    /// Time at which a certificate, a CA or a list of revoked certificates expires, in seconds since 1970.
    CERTIFICATE_EXPIRY = Kind::DynamicGauge, "varve.certificate.not_after", "s",
        [Label { name: "use", values: "`server`: this node's certificate for clients; `peer`: its certificate for other nodes; `server-ca`, `peer-ca`: the CA of clients, or of other nodes, that expires first; `crl`: the list of revoked certificates that expires first" }];
    /// Decisions of the access control policy.
    AUTHORIZATIONS = Kind::Counter, "varve.authorization.decisions", "{decision}",
        [Label { name: "decision", values: "`allow`, `deny`" }, Label { name: "action", values: "the requested action, such as `produce`" }];
    /// Always 1. The labels describe the build.
    BUILD_INFO = Kind::Gauge, "varve.build.info", "",
        [Label { name: "version", values: "version of Varve" }, Label { name: "revision", values: "revision of the source; empty if unknown" }];
    /// Always 1. Join it with other series to translate their node ids into instances.
    NODE_INFO = Kind::Gauge, "varve.node.info", "",
        [Label { name: "node_id", values: "id of the node" }, Label { name: "cluster_id", values: "id of the cluster, 32 hexadecimal digits" }];
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique() {
        let mut names = BTreeSet::new();
        for series in ALL.iter().flat_map(Metric::prometheus_series) {
            assert!(names.insert(series.clone()), "{series} twice");
        }
    }

    /// Suffixes that `promtool check metrics` reserves for histograms and counters.
    #[test]
    fn names_pass_promtool() {
        for metric in ALL {
            let name = metric.prometheus_name();
            let is_misleading = ["_bucket", "_count", "_sum"].iter().any(|suffix| name.ends_with(suffix))
                || (name.ends_with("_total") && metric.kind != Kind::Counter);
            assert!(!is_misleading, "{name}");
        }
    }

    #[test]
    fn every_metric_has_a_description() {
        for metric in ALL {
            let description = metric.description.trim();
            assert!(description.ends_with('.') && description.len() > 10, "{}", metric.name);
            assert!(
                metric.name.starts_with("varve.")
                    || metric.name.starts_with("process.")
                    || metric.name.starts_with("rpc.")
            );
        }
    }
}
