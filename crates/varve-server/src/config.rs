//! Configuration of a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use varve_broker::StoreTiming;
use varve_broker::limits::PRODUCE_BYTES_IN_FLIGHT_MAX;
use varve_broker::topics::TopicDefaults;
use varve_env::store::Stores;
use varve_net::MuxLimits;
use varve_replica::{CompactionLimits, RaftTiming};
use varve_storage::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, StorageConfig};
use varve_store::CloudStores;
use varve_tls::ServerTlsSettings;
use varve_types::{RECORD_BYTES_MAX, RECORD_BYTES_SETTING_MAX};

use crate::discovery::Discovery;
use crate::http::OpsPages;
use crate::inspection::Inspection;
use crate::{
    DRAIN_TIMEOUT, GROUP_RETENTION, METRICS_TOPICS_MAX, RECOVERY_CONFIRMATION, REPLACEMENT_DELAY,
    RETENTION_INTERVAL, SLOW_REQUEST,
};

/// The default port.
const RPC_PORT: u16 = 8400;

const MIB: u64 = 1024 * 1024;

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The node's name, unique in its cluster.
    pub node_name: String,
    /// The address to listen on; port 0 chooses a free one.
    pub rpc_addr: SocketAddr,
    /// Certificates and policy. Without them, connections are not encrypted and every client may do everything.
    pub security: Option<SecurityConfig>,
    /// Serve without encryption on an address that other machines can reach.
    pub insecure_serve_beyond_loopback: bool,
    /// The address that clients and other nodes use, as `host:port`, if it differs from `rpc_addr`.
    pub advertise_addr: Option<String>,
    /// The node's rack or zone; may be empty.
    pub rack: String,
    /// Create a new cluster if the data directory is empty.
    pub bootstrap: bool,
    /// How other nodes are found.
    pub discovery: Discovery,
    /// The timing of elections. It must be the same on all nodes.
    pub timing: RaftTiming,
    /// The time after which a failed node's replicas are replaced.
    pub replacement_delay: Duration,
    /// For how long the other nodes must agree before the controller continues with this one alone. Longer than the
    /// restart of a node.
    pub recovery_confirmation: Duration,
    /// Create a topic when a client first produces to it.
    pub auto_create_topics: bool,
    /// Default number of partitions of a topic.
    pub default_partitions: u32,
    /// Default number of replicas of a partition. There are fewer while there are fewer nodes.
    pub default_replication_factor: u32,
    /// Default of the retention by size, in bytes: the oldest segment of a partition is deleted if the others are at
    /// least this large. `None` keeps everything.
    pub retention_bytes: Option<u64>,
    /// Default of the milliseconds that records are kept; `None` keeps everything.
    pub retention_ms: Option<u64>,
    /// Default size of a segment, in bytes.
    pub segment_bytes: u64,
    /// Default size of the largest record, in bytes of key, value and headers.
    pub record_bytes_max: usize,
    /// How often retention is applied. Compaction is checked at least as often.
    pub retention_interval: Duration,
    /// Memory for the keys of the partition that is being compacted, in bytes.
    pub compaction_memory_bytes: u64,
    /// Limit for building, fetching, uploading and verifying archive files, in bytes per second.
    pub archive_rate_bytes: u64,
    /// Memory for records that are read from object stores, in bytes.
    pub remote_cache_bytes: u64,
    /// Opens object stores.
    pub stores: Arc<dyn Stores>,
    /// The timing of the periodic work on the cluster's store.
    pub store_timing: StoreTiming,
    /// How long a consumer group without members keeps its offsets.
    pub group_retention: Duration,
    /// The longest timeout that a producer may choose for its transactions. More than an hour has no effect.
    pub transaction_timeout_max: Duration,
    /// Bytes of all produce requests that are arriving or not yet answered.
    pub produce_bytes_in_flight_max: usize,
    /// Longest time that a stopping node waits for requests in progress.
    pub drain_timeout: Duration,
    /// Limits on connections.
    pub listener: MuxLimits,
    /// Settings of storage.
    pub storage: StorageConfig,
    /// A second address for probes and metrics, without encryption.
    pub ops_addr: Option<SocketAddr>,
    /// Further pages to serve at `ops_addr`, such as the web console.
    pub ops_pages: Option<Arc<dyn OpsPages>>,
    /// Number of topics with metrics of their own.
    pub metrics_topics_max: usize,
    /// Requests that take longer are logged.
    pub slow_request: Option<Duration>,
    /// The version.
    pub build: BuildInfo,
    /// Gives administrators access to logs and profiles of the process.
    pub process: Option<Arc<dyn Inspection>>,
}

/// The version of the program, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BuildInfo {
    /// The version.
    pub version: &'static str,
    /// The revision of its source, if it is known.
    pub revision: &'static str,
}

/// Certificates and policy of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityConfig {
    /// This node's certificates, and the authorities that issue the certificates of clients and other nodes.
    pub tls: ServerTlsSettings,
    /// The policy.
    pub acl: AclFiles,
    /// The age at which gRPC clients and nodes have to connect again, so that both sides show their current certificates.
    /// Most have to do so up to a fifth earlier, so that they do not all connect at the same time.
    pub connection_age_max: Duration,
    /// How often the files are checked for changes.
    pub reload_interval: Duration,
}

/// The files of an access control list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFiles {
    /// The Casbin model; `None` for the built-in one.
    pub model: Option<PathBuf>,
    /// The rules.
    pub policy: PathBuf,
}

/// Invalid settings.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// Other machines could connect without encryption.
    #[error(
        "other machines can reach {addr}, and nothing would be encrypted: give certificates (server-tls-cert-file and others), serve on \
         127.0.0.1, or set insecure-serve-beyond-loopback"
    )]
    BeyondLoopback {
        /// The address.
        addr: SocketAddr,
    },
    /// Other nodes cannot use the address.
    #[error(
        "{addr} stands for every address of this machine: set advertise-addr to the one that other nodes and clients use"
    )]
    NoAddress {
        /// The address.
        addr: SocketAddr,
    },
    /// A number is out of its range.
    #[error("{setting} is {found}: it must be {min} to {max}")]
    OutOfRange {
        /// The setting's name.
        setting: &'static str,
        /// Its value.
        found: u64,
        /// The smallest valid value.
        min: u64,
        /// The greatest valid value.
        max: u64,
    },
}

impl NodeConfig {
    /// The defaults for this data directory.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            node_name: "node-1".to_owned(),
            rpc_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, RPC_PORT)),
            security: None,
            insecure_serve_beyond_loopback: false,
            advertise_addr: None,
            rack: String::new(),
            bootstrap: false,
            discovery: Discovery::Alone,
            timing: RaftTiming::default(),
            replacement_delay: REPLACEMENT_DELAY,
            recovery_confirmation: RECOVERY_CONFIRMATION,
            auto_create_topics: true,
            default_partitions: 1,
            default_replication_factor: 3,
            retention_bytes: None,
            retention_ms: None,
            segment_bytes: varve_storage::PartitionConfig::default().segment_bytes,
            record_bytes_max: RECORD_BYTES_MAX,
            retention_interval: RETENTION_INTERVAL,
            compaction_memory_bytes: varve_replica::CompactionLimits::default().memory_bytes as u64,
            archive_rate_bytes: varve_replica::ARCHIVE_RATE_DEFAULT,
            remote_cache_bytes: varve_replica::REMOTE_CACHE_BYTES_DEFAULT as u64,
            stores: Arc::new(CloudStores::default()),
            store_timing: StoreTiming::default(),
            group_retention: GROUP_RETENTION,
            transaction_timeout_max: varve_broker::transactions::TIMEOUT_MAX,
            produce_bytes_in_flight_max: PRODUCE_BYTES_IN_FLIGHT_MAX,
            drain_timeout: DRAIN_TIMEOUT,
            listener: MuxLimits::default(),
            storage: StorageConfig::default(),
            ops_addr: None,
            ops_pages: None,
            metrics_topics_max: METRICS_TOPICS_MAX,
            slow_request: Some(SLOW_REQUEST),
            build: BuildInfo::default(),
            process: None,
        }
    }

    /// The maximum age of connections; `None` without certificates.
    pub(crate) fn connection_age_max(&self) -> Option<Duration> {
        self.security.as_ref().map(|security| security.connection_age_max)
    }

    /// The defaults for topics.
    pub(crate) fn topic_defaults(&self) -> TopicDefaults {
        TopicDefaults {
            auto_create: self.auto_create_topics,
            partitions: self.default_partitions,
            replication_factor: self.default_replication_factor,
            retention_bytes: self.retention_bytes,
            retention_ms: self.retention_ms,
            segment_bytes: self.segment_bytes,
            record_bytes_max: self.record_bytes_max,
        }
    }

    /// The limits of compaction.
    pub(crate) fn compaction_limits(&self) -> CompactionLimits {
        let memory_bytes = usize::try_from(self.compaction_memory_bytes).unwrap_or(usize::MAX);
        CompactionLimits { memory_bytes, ..CompactionLimits::default() }
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// The first invalid one.
    pub fn check(&self) -> Result<(), ConfigError> {
        let is_open = self.security.is_none() && !self.rpc_addr.ip().is_loopback();
        if is_open && !self.insecure_serve_beyond_loopback {
            return Err(ConfigError::BeyondLoopback { addr: self.rpc_addr });
        }
        if self.rpc_addr.ip().to_canonical().is_unspecified() && self.advertise_addr.is_none() {
            return Err(ConfigError::NoAddress { addr: self.rpc_addr });
        }
        let partitions_max = varve_controller::PARTITIONS_MAX as u64;
        check_range("default-partitions", u64::from(self.default_partitions), 1, partitions_max)?;
        let replicas_max = u64::from(varve_controller::REPLICATION_FACTOR_MAX);
        check_range(
            "default-replication-factor",
            u64::from(self.default_replication_factor),
            1,
            replicas_max,
        )?;
        check_range("compaction-memory", self.compaction_memory_bytes, MIB, 4096 * MIB)?;
        check_range("archive-rate", self.archive_rate_bytes, MIB, 65_536 * MIB)?;
        check_range("remote-cache", self.remote_cache_bytes, 32 * MIB, 65_536 * MIB)?;
        let record_max = RECORD_BYTES_SETTING_MAX as u64;
        check_range("record-bytes-max", self.record_bytes_max as u64, 1, record_max)?;
        check_range("segment-bytes", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
    }
}

fn check_range(setting: &'static str, found: u64, min: u64, max: u64) -> Result<(), ConfigError> {
    match (min..=max).contains(&found) {
        true => Ok(()),
        false => Err(ConfigError::OutOfRange { setting, found, min, max }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_is_served_without_encryption_by_default() {
        let mut config = NodeConfig::new("/data");
        assert_eq!(config.check(), Ok(()));
        config.rpc_addr = "[::1]:0".parse().unwrap();
        assert_eq!(config.check(), Ok(()));
        for open in ["0.0.0.0:8400", "[::]:8400", "192.0.2.1:8400"] {
            config.rpc_addr = open.parse().unwrap();
            assert_eq!(config.check(), Err(ConfigError::BeyondLoopback { addr: config.rpc_addr }));
        }
        config.insecure_serve_beyond_loopback = true;
        assert_eq!(config.check(), Ok(()));
        config.rpc_addr = "0.0.0.0:8400".parse().unwrap();
        assert_eq!(config.check(), Err(ConfigError::NoAddress { addr: config.rpc_addr }));
        config.advertise_addr = Some("varve-1:8400".to_owned());
        assert_eq!(config.check(), Ok(()));
    }

    #[test]
    fn numbers_out_of_range_are_refused() {
        let refuse = |change: fn(&mut NodeConfig)| {
            let mut config = NodeConfig::new("/data");
            change(&mut config);
            config.check().unwrap_err().to_string()
        };
        assert!(refuse(|c| c.default_partitions = 0).contains("default-partitions is 0"));
        assert!(refuse(|c| c.record_bytes_max = varve_types::BATCH_BYTES_MAX).contains("record-bytes-max"));
        assert!(refuse(|c| c.segment_bytes = 0).contains("segment-bytes is 0"));
        assert!(refuse(|c| c.segment_bytes = SEGMENT_BYTES_MAX + 1).contains("segment-bytes"));
    }
}
