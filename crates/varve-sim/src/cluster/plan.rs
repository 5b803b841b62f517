//! The parameters that a seed determines before the run.

use super::journal::TopicPartition;
use crate::check::Deletions;
use varve_env::{Entropy, SeededEntropy};
use varve_storage::TransactionLimits;

/// One of this many clusters has five nodes; the others have three.
const FIVE_NODES_ONE_IN: u64 = 6;

/// One of this many clusters with three nodes grows during the run.
const GROWS_ONE_IN: u64 = 4;

/// One of this many seeds uses TLS and a policy.
const SECURED_EVERY: u64 = 3;

/// In one of this many seeds, the topic with two partitions is compacted instead of the topic with one.
const COMPACTS_TWO_ONE_IN: u64 = 2;

/// In one of this many seeds, deletions do not expire.
const KEEPS_DELETIONS_ONE_IN: u64 = 4;

/// One of this many seeds with transactions has the default limits.
const DEFAULT_LIMITS_ONE_IN: u64 = 4;

/// The topic that transactional producers write to.
pub(super) const ORDERS: &str = "orders";
/// The topic that the copy job writes to.
pub(super) const INVOICES: &str = "invoices";
/// The consumer group of the copy job.
pub(super) const COPY_GROUP: &str = "copiers";
/// The partitions of the two topics.
pub(super) const TRANSACTION_PARTITIONS: [TopicPartition; 3] = [
    TopicPartition { topic: ORDERS, number: 0 },
    TopicPartition { topic: ORDERS, number: 1 },
    TopicPartition { topic: INVOICES, number: 0 },
];

/// The cluster's store.
pub(super) const REMOTE_STORE: &str = "s3://remote/log";
/// The store for backups. A directory, because a server can lack its mount.
pub(super) const BACKUP_STORE: &str = "/mnt/backups";

/// A topic of the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) partitions: u32,
    /// Small, so that a run uses many segments.
    pub(super) segment_bytes: u64,
    pub(super) compaction: Option<Compaction>,
    pub(super) remote: Option<RemoteStorage>,
    /// Whether the operator deletes its oldest records.
    pub(super) is_trimmed: bool,
}

impl Topic {
    fn new(name: &'static str, partitions: u32, segment_bytes: u64) -> Self {
        Self { name, partitions, segment_bytes, compaction: None, remote: None, is_trimmed: false }
    }

    fn partitions(&self) -> impl Iterator<Item = TopicPartition> + use<> {
        let topic = self.name;
        (0..self.partitions).map(move |number| TopicPartition { topic, number })
    }
}

/// The settings of a topic with remote storage. The limits are small, so that most records are only in the store.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteStorage {
    pub(super) segment_ms: u64,
    pub(super) local_retention_ms: Option<u64>,
    pub(super) local_retention_bytes: Option<u64>,
}

impl RemoteStorage {
    fn of(entropy: &SeededEntropy) -> Self {
        let is_by_age = entropy.below(2) == 0;
        Self {
            segment_ms: 200 << entropy.below(3),
            local_retention_ms: is_by_age.then(|| 100 << entropy.below(4)),
            local_retention_bytes: (!is_by_age).then(|| 1024 << entropy.below(6)),
        }
    }
}

/// The settings of a compacted topic. The times are short, so that a run has many passes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compaction {
    pub(super) segment_ms: u64,
    pub(super) dirty_ratio: f64,
    /// `None` is the default, which is longer than a run and than the errors of its clocks.
    pub(super) delete_retention_ms: Option<u64>,
}

impl Compaction {
    fn of(entropy: &SeededEntropy) -> Self {
        let deletions_expire = entropy.below(KEEPS_DELETIONS_ONE_IN) > 0;
        Self {
            segment_ms: 50 << entropy.below(5),
            dirty_ratio: if entropy.below(2) == 0 { 0.1 } else { 0.5 },
            delete_retention_ms: deletions_expire.then(|| 200 << entropy.below(4)),
        }
    }

    pub(super) fn deletions(self) -> Deletions {
        if self.delete_retention_ms.is_some() { Deletions::Expire } else { Deletions::Kept }
    }
}

/// The parameters of a run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The initial nodes.
    pub(super) nodes: usize,
    /// Nodes that join while faults occur.
    pub(super) late_nodes: usize,
    /// Whether the cluster uses TLS and a policy.
    pub(super) is_secured: bool,
    pub(super) topics: Vec<Topic>,
    /// Further topics that only transactions write to; none in half of the seeds.
    pub(super) transaction_topics: Vec<Topic>,
    /// Whether an operator makes and restores backups, and makes a branch, while faults occur.
    pub(super) backs_up: bool,
    /// Whether that operator also prunes the backups.
    pub(super) prunes: bool,
    /// Whether unused files in the cluster's store are deleted after seconds instead of a day. No clock jumps then,
    /// because that time must be longer than the errors of the clocks.
    pub(super) sweeps_early: bool,
    /// Whether one node at a time sees empty stores of its own.
    pub(super) loses_mounts: bool,
    /// Tiny in most seeds with transactions, so that they are reached.
    pub(super) transaction_limits: TransactionLimits,
    /// Duration of the faults, in simulated milliseconds.
    pub(super) faults_ms: u64,
    /// Maximum pause between two faults, in milliseconds.
    pub(super) pause_ms_max: u64,
    /// Maximum latency of a message without faults, in milliseconds.
    pub(super) latency_ms_max: u64,
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let entropy = SeededEntropy::new(seed ^ 0x0070_6C61_6E00);
        let nodes = if entropy.below(FIVE_NODES_ONE_IN) == 0 { 5 } else { 3 };
        let grows = nodes == 3 && entropy.below(GROWS_ONE_IN) == 0;
        let late_nodes = if grows { 1 + usize::try_from(entropy.below(2)).unwrap_or(0) } else { 0 };
        let segment_bytes = varve_storage::SEGMENT_BYTES_MIN.max((16 * 1024) << entropy.below(4));
        let is_secured = seed.is_multiple_of(SECURED_EVERY);
        let faults_ms = 8_000 + entropy.below(8_000);
        let latency_ms_max = 1 + entropy.below(8);
        let mut topics = vec![Topic::new("events", 2, segment_bytes), Topic::new("audit", 1, segment_bytes)];
        let (compacted, complete) = if entropy.below(COMPACTS_TWO_ONE_IN) == 0 { (0, 1) } else { (1, 0) };
        topics[compacted].compaction = Some(Compaction::of(&entropy));
        let mut plan = Self {
            nodes,
            late_nodes,
            is_secured,
            topics,
            transaction_topics: Vec::new(),
            backs_up: false,
            prunes: entropy.below(2) == 0,
            sweeps_early: false,
            loses_mounts: false,
            transaction_limits: TransactionLimits::default(),
            faults_ms,
            pause_ms_max: 900,
            latency_ms_max,
        };
        // Any four consecutive seeds have all four kinds.
        match seed % 4 {
            0 => {}
            2 => {
                plan.backs_up = true;
                plan.topics[complete].remote = (entropy.below(2) == 0).then(|| RemoteStorage::of(&entropy));
            }
            _ => plan.mix_all_features(&entropy, complete),
        }
        plan
    }

    /// Adds transactions, remote storage, trims and backups to the compaction that each seed has.
    fn mix_all_features(&mut self, entropy: &SeededEntropy, uncompacted: usize) {
        self.topics[uncompacted].remote = Some(RemoteStorage::of(entropy));
        self.topics[uncompacted].is_trimmed = entropy.below(2) == 0;
        let segment_bytes = self.topics[uncompacted].segment_bytes;
        let mut orders = Topic::new(ORDERS, 2, segment_bytes);
        match entropy.below(3) {
            0 => orders.compaction = Some(Compaction::of(entropy)),
            1 => orders.remote = Some(RemoteStorage::of(entropy)),
            _ => {}
        }
        self.transaction_topics =
            vec![orders, Topic { is_trimmed: true, ..Topic::new(INVOICES, 1, segment_bytes) }];
        self.backs_up = true;
        self.sweeps_early = entropy.below(2) == 0;
        self.loses_mounts = entropy.below(2) == 0;
        if entropy.below(DEFAULT_LIMITS_ONE_IN) > 0 {
            let aborted_max = 8 << entropy.below(3);
            let open_max = 2 + entropy.below(3) as usize;
            self.transaction_limits =
                TransactionLimits { open_max, aborted_max, archive_threshold: aborted_max / 4 };
        }
        // A transaction needs several groups to have leaders. With more faults, hardly any would be committed.
        self.pause_ms_max = 2_000 << entropy.below(2);
    }

    /// The topics with and without transactions.
    pub(super) fn all_topics(&self) -> Vec<Topic> {
        [self.topics.as_slice(), &self.transaction_topics].concat()
    }

    pub(super) fn trimmed_partitions(&self) -> Vec<TopicPartition> {
        self.all_topics().iter().filter(|topic| topic.is_trimmed).flat_map(Topic::partitions).collect()
    }

    pub(super) fn has_transactions(&self) -> bool {
        !self.transaction_topics.is_empty()
    }

    /// Whether a topic has remote storage.
    pub(super) fn has_remote_storage(&self) -> bool {
        self.topics.iter().any(|topic| topic.remote.is_some())
    }

    /// Whether a partition moves its records to the store.
    pub(super) fn is_remote(&self, partition: TopicPartition) -> bool {
        self.topics.iter().any(|topic| topic.name == partition.topic && topic.remote.is_some())
    }

    /// The settings of a partition's compaction, if it is compacted.
    pub(super) fn compaction(&self, partition: TopicPartition) -> Option<Compaction> {
        self.topics.iter().find(|topic| topic.name == partition.topic)?.compaction
    }

    /// The partitions without transactions.
    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        self.topics.iter().flat_map(Topic::partitions)
    }

    /// The final number of nodes.
    pub(super) fn final_nodes(&self) -> usize {
        self.nodes + self.late_nodes
    }

    /// The address for clients.
    pub(super) fn address(&self) -> String {
        let nodes: Vec<_> = (1..=self.nodes).map(|number| format!("{}:{PORT}", name_of(number))).collect();
        format!("varve://{}", nodes.join(","))
    }
}

/// The port of all nodes.
pub(super) const PORT: u16 = 8400;

/// The name of a node and its host.
pub(super) fn name_of(number: usize) -> String {
    format!("node-{number}")
}
