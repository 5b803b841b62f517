//! Topic settings, with the node's defaults filled in.

use varve_controller::{CleanupPolicy, DirtyRatio, TopicSettings};
use varve_replica::{CompactionPolicy, PartitionSettings, PlacePolicy};
use varve_storage::{PartitionConfig, Retention};

/// For how long a topic with remote storage keeps its records on the disks if it has no limit of its own: one day.
const LOCAL_RETENTION_MS: u64 = 24 * 3_600_000;

/// The node's defaults for topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// Create a topic when a client first produces to it.
    pub auto_create: bool,
    /// Partitions of a new topic.
    pub partitions: u32,
    /// Replicas of each.
    pub replication_factor: u32,
    /// Minimum bytes that each partition keeps; `None` keeps everything.
    pub retention_bytes: Option<u64>,
    /// Milliseconds that records are kept; `None` keeps everything.
    pub retention_ms: Option<u64>,
    /// Bytes of a segment.
    pub segment_bytes: u64,
    /// Largest record, in bytes of key, value and headers.
    pub record_bytes_max: usize,
}

/// The settings in force for a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct EffectiveSettings {
    /// The treatment of old records.
    pub cleanup_policy: CleanupPolicy,
    /// When records are compacted, if the cleanup policy includes compaction.
    pub compaction: CompactionPolicy,
    /// Minimum bytes that each partition keeps; 0 keeps everything.
    pub retention_bytes: u64,
    /// Milliseconds that records are kept; 0 keeps everything.
    pub retention_ms: u64,
    /// Bytes of a segment.
    pub segment_bytes: u64,
    /// Largest record, in bytes of key, value and headers.
    pub record_bytes_max: usize,
    /// Whether old records move to the cluster's store.
    pub remote_storage: bool,
    /// Milliseconds after which records move there; 0 for no limit.
    pub local_retention_ms: u64,
    /// Bytes of each partition beyond which its oldest records move there; 0 for no limit.
    pub local_retention_bytes: u64,
}

impl TopicDefaults {
    /// The settings in force for a topic: its own settings, and these defaults for the others.
    pub(crate) fn apply(&self, settings: &TopicSettings) -> EffectiveSettings {
        let cleanup_policy = settings.cleanup_policy.unwrap_or_default();
        let (retention_bytes, retention_ms) = match cleanup_policy {
            CleanupPolicy::Delete | CleanupPolicy::CompactDelete => (
                settings.retention_bytes.or(self.retention_bytes).unwrap_or(0),
                settings.retention_ms.or(self.retention_ms).unwrap_or(0),
            ),
            // The newest record of each key must not be deleted.
            CleanupPolicy::Compact => (0, 0),
        };
        let record_bytes_max = match settings.record_bytes_max {
            Some(max) => usize::try_from(max).unwrap_or(usize::MAX),
            None => self.record_bytes_max,
        };
        let segment_bytes = settings.segment_bytes.unwrap_or(self.segment_bytes);
        let default = CompactionPolicy::default();
        let compaction = CompactionPolicy {
            min_lag_ms: settings.min_compaction_lag_ms.unwrap_or(default.min_lag_ms),
            // Kafka's clients write the greatest signed number for no limit.
            max_lag_ms: settings
                .max_compaction_lag_ms
                .filter(|ms| *ms < i64::MAX.unsigned_abs())
                .unwrap_or(default.max_lag_ms),
            segment_ms: settings.segment_ms.unwrap_or(default.segment_ms),
            dirty_ratio: settings.min_cleanable_dirty_ratio.map_or(default.dirty_ratio, DirtyRatio::get),
            delete_retention_ms: settings.delete_retention_ms.unwrap_or(default.delete_retention_ms),
        };
        let local_retention_bytes = settings.local_retention_bytes.unwrap_or(0);
        let default_local_ms = if local_retention_bytes == 0 { LOCAL_RETENTION_MS } else { 0 };
        EffectiveSettings {
            cleanup_policy,
            compaction,
            retention_bytes,
            retention_ms,
            segment_bytes,
            record_bytes_max,
            remote_storage: settings.has_remote_storage(),
            local_retention_ms: settings.local_retention_ms.unwrap_or(default_local_ms),
            local_retention_bytes,
        }
    }
}

impl EffectiveSettings {
    /// Whether the topic is compacted.
    #[must_use]
    pub fn compacts(&self) -> bool {
        self.cleanup_policy.compacts()
    }

    /// Where the archive files of the topic belong.
    pub(crate) fn place_policy(&self) -> PlacePolicy {
        if self.compacts() {
            PlacePolicy::Local
        } else if self.remote_storage {
            PlacePolicy::Remote {
                local_ms: limit(self.local_retention_ms),
                local_bytes: limit(self.local_retention_bytes),
                segment_ms: self.compaction.segment_ms,
            }
        } else {
            PlacePolicy::Keep
        }
    }

    /// The settings of the topic's partitions.
    pub(crate) fn partition(&self) -> PartitionSettings {
        let log = PartitionConfig { segment_bytes: self.segment_bytes, ..PartitionConfig::default() };
        PartitionSettings { log, retention: self.retention() }
    }

    fn retention(&self) -> Retention {
        let age_ms = limit(self.retention_ms).map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
        Retention { bytes: limit(self.retention_bytes), age_ms }
    }
}

/// The value of a setting for which 0 means no limit.
fn limit(value: u64) -> Option<u64> {
    Some(value).filter(|value| *value > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_settings_override_defaults_and_zero_keeps_everything() {
        let defaults = TopicDefaults {
            auto_create: true,
            partitions: 1,
            replication_factor: 3,
            retention_bytes: Some(1000),
            retention_ms: Some(5),
            segment_bytes: 1 << 20,
            record_bytes_max: 1 << 20,
        };
        let mut settings = TopicSettings::default();
        assert_eq!(defaults.apply(&settings).retention(), Retention { bytes: Some(1000), age_ms: Some(5) });
        settings.retention_bytes = Some(0);
        settings.retention_ms = Some(u64::MAX);
        let all = Retention { bytes: None, age_ms: Some(i64::MAX) };
        assert_eq!(defaults.apply(&settings).retention(), all);
        settings = TopicSettings { cleanup_policy: Some(CleanupPolicy::Compact), ..TopicSettings::default() };
        assert_eq!(defaults.apply(&settings).retention(), Retention { bytes: None, age_ms: None });
        settings.segment_bytes = Some(65536);
        settings.record_bytes_max = Some(9);
        assert_eq!(defaults.apply(&settings).partition().log.segment_bytes, 65536);
        assert_eq!(defaults.apply(&settings).record_bytes_max, 9);

        let local_limits = |local_retention_ms, local_retention_bytes| {
            let remote_storage = Some(true);
            let settings = TopicSettings {
                remote_storage,
                local_retention_ms,
                local_retention_bytes,
                ..Default::default()
            };
            match defaults.apply(&settings).place_policy() {
                PlacePolicy::Remote { local_ms, local_bytes, .. } => (local_ms, local_bytes),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(local_limits(None, None), (Some(LOCAL_RETENTION_MS), None));
        assert_eq!(local_limits(None, Some(7)), (None, Some(7)));
        assert_eq!(local_limits(Some(0), None), (None, None));
    }
}
