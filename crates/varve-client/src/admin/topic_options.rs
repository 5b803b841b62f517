//! The settings of topics, and changes to them.

use std::time::Duration;

use varve_api::v1;

/// Which old records of a topic are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CleanupPolicy {
    /// Records beyond the retention time or size.
    Delete,
    /// Records that a newer one with the same key replaces. The retention has no effect.
    Compact,
    /// Both kinds of records.
    CompactDelete,
}

/// One setting of a topic, for [`TopicOptions::set`].
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum TopicSetting {
    /// Sets [`TopicSettings::retention_bytes`].
    RetentionBytes(u64),
    /// Sets [`TopicSettings::retention_time`], rounded up to milliseconds.
    RetentionTime(Duration),
    /// Sets [`TopicSettings::segment_bytes`].
    SegmentBytes(u64),
    /// Sets [`TopicSettings::record_bytes_max`].
    RecordBytesMax(u64),
    /// Sets [`TopicSettings::cleanup_policy`].
    CleanupPolicy(CleanupPolicy),
    /// Sets [`TopicSettings::min_compaction_lag`], rounded up to milliseconds.
    MinCompactionLag(Duration),
    /// Sets [`TopicSettings::max_compaction_lag`], rounded up to milliseconds.
    MaxCompactionLag(Duration),
    /// Sets [`TopicSettings::delete_retention`], rounded up to milliseconds.
    DeleteRetention(Duration),
    /// Sets [`TopicSettings::segment_time`], rounded up to milliseconds.
    SegmentTime(Duration),
    /// Sets [`TopicSettings::min_cleanable_dirty_ratio`].
    MinCleanableDirtyRatio(f64),
    /// Sets [`TopicSettings::remote_storage`].
    RemoteStorage(bool),
    /// Sets [`TopicSettings::local_retention_time`], rounded up to milliseconds.
    LocalRetentionTime(Duration),
    /// Sets [`TopicSettings::local_retention_bytes`].
    LocalRetentionBytes(u64),
}

/// The settings of a topic. `None` stands for the server's default.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct TopicSettings {
    /// The size that each partition retains at least. 0 retains everything.
    pub retention_bytes: Option<u64>,
    /// How long records are retained after they were appended. 0 retains everything.
    pub retention_time: Option<Duration>,
    /// The size at which a new segment is started.
    pub segment_bytes: Option<u64>,
    /// The size of the largest record that is accepted: key, value and headers together.
    pub record_bytes_max: Option<u64>,
    /// Which old records are deleted.
    pub cleanup_policy: Option<CleanupPolicy>,
    /// How long after it was appended a record is not compacted.
    pub min_compaction_lag: Option<Duration>,
    /// How long after it was appended a record is due for compaction. By default there is no limit.
    pub max_compaction_lag: Option<Duration>,
    /// How long a deletion stays readable at least, after it was first compacted.
    pub delete_retention: Option<Duration>,
    /// The age at which records can be compacted although their segment is not complete.
    pub segment_time: Option<Duration>,
    /// The share of a partition that has to be uncompacted before compaction starts, from 0 to 1.
    pub min_cleanable_dirty_ratio: Option<f64>,
    /// Whether old records move from the disks to the cluster's store. Those that have moved stay there if this is
    /// switched off.
    pub remote_storage: Option<bool>,
    /// How long after they were appended records move to the store. 0 means no limit. The default is one day, or no
    /// limit if the size has one.
    pub local_retention_time: Option<Duration>,
    /// The size on the disks beyond which the oldest records of a partition move to the store. 0 means no limit.
    pub local_retention_bytes: Option<u64>,
}

impl TopicSettings {
    pub(super) fn from_proto(settings: v1::TopicSettings) -> Self {
        Self {
            retention_bytes: settings.retention_bytes,
            retention_time: settings.retention_ms.map(Duration::from_millis),
            segment_bytes: settings.segment_bytes,
            record_bytes_max: settings.record_bytes_max,
            cleanup_policy: match settings.cleanup_policy() {
                v1::CleanupPolicy::Unspecified => None,
                v1::CleanupPolicy::Delete => Some(CleanupPolicy::Delete),
                v1::CleanupPolicy::Compact => Some(CleanupPolicy::Compact),
                v1::CleanupPolicy::CompactDelete => Some(CleanupPolicy::CompactDelete),
            },
            min_compaction_lag: settings.min_compaction_lag_ms.map(Duration::from_millis),
            max_compaction_lag: settings.max_compaction_lag_ms.map(Duration::from_millis),
            delete_retention: settings.delete_retention_ms.map(Duration::from_millis),
            segment_time: settings.segment_ms.map(Duration::from_millis),
            min_cleanable_dirty_ratio: settings.min_cleanable_dirty_ratio,
            remote_storage: settings.remote_storage,
            local_retention_time: settings.local_retention_ms.map(Duration::from_millis),
            local_retention_bytes: settings.local_retention_bytes,
        }
    }
}

/// Options for creating or altering a topic. What is not given has the server's default in a new topic, and stays as it
/// is in an existing one.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct TopicOptions {
    partitions: Option<u32>,
    replication_factor: Option<u32>,
    settings: v1::TopicSettings,
    reset_settings: Vec<String>,
}

impl TopicOptions {
    /// Returns options in which nothing is given.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of partitions. It can be increased later, but not reduced.
    pub fn partitions(mut self, partitions: u32) -> Self {
        self.partitions = Some(partitions);
        self
    }

    /// The number of replicas of each partition, at most 7.
    pub fn replication_factor(mut self, replicas: u32) -> Self {
        self.replication_factor = Some(replicas);
        self
    }

    /// Sets one setting.
    pub fn set(mut self, setting: TopicSetting) -> Self {
        let ms = |time| Some(ms_rounded_up(time));
        let settings = &mut self.settings;
        match setting {
            TopicSetting::RetentionBytes(bytes) => settings.retention_bytes = Some(bytes),
            TopicSetting::RetentionTime(time) => settings.retention_ms = ms(time),
            TopicSetting::SegmentBytes(bytes) => settings.segment_bytes = Some(bytes),
            TopicSetting::RecordBytesMax(bytes) => settings.record_bytes_max = Some(bytes),
            TopicSetting::CleanupPolicy(policy) => settings.set_cleanup_policy(match policy {
                CleanupPolicy::Delete => v1::CleanupPolicy::Delete,
                CleanupPolicy::Compact => v1::CleanupPolicy::Compact,
                CleanupPolicy::CompactDelete => v1::CleanupPolicy::CompactDelete,
            }),
            TopicSetting::MinCompactionLag(time) => settings.min_compaction_lag_ms = ms(time),
            TopicSetting::MaxCompactionLag(time) => settings.max_compaction_lag_ms = ms(time),
            TopicSetting::DeleteRetention(time) => settings.delete_retention_ms = ms(time),
            TopicSetting::SegmentTime(time) => settings.segment_ms = ms(time),
            TopicSetting::MinCleanableDirtyRatio(ratio) => settings.min_cleanable_dirty_ratio = Some(ratio),
            TopicSetting::RemoteStorage(is_on) => settings.remote_storage = Some(is_on),
            TopicSetting::LocalRetentionTime(time) => settings.local_retention_ms = ms(time),
            TopicSetting::LocalRetentionBytes(bytes) => settings.local_retention_bytes = Some(bytes),
        }
        self
    }

    /// Returns a setting of an existing topic to the server's default. The names are `retention_bytes`, `retention_ms`,
    /// `segment_bytes`, `record_bytes_max`, `cleanup_policy`, `min_compaction_lag_ms`, `max_compaction_lag_ms`,
    /// `min_cleanable_dirty_ratio`, `delete_retention_ms`, `segment_ms`, `remote_storage`, `local_retention_ms` and
    /// `local_retention_bytes`.
    pub fn reset(mut self, name: &str) -> Self {
        self.reset_settings.push(name.to_owned());
        self
    }

    pub(super) fn into_create_request(self, topic: &str) -> v1::CreateTopicRequest {
        v1::CreateTopicRequest {
            name: topic.to_owned(),
            partitions: self.partitions.unwrap_or(0),
            replication_factor: self.replication_factor.unwrap_or(0),
            settings: Some(self.settings),
        }
    }

    pub(super) fn into_alter_request(self, topic: &str) -> v1::AlterTopicRequest {
        v1::AlterTopicRequest {
            name: topic.to_owned(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            settings: Some(self.settings),
            reset_settings: self.reset_settings,
        }
    }
}

/// Converts a setting to milliseconds. Rounds up, because a retention of 0 would retain everything.
pub(super) fn ms_rounded_up(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_contain_only_the_given_options() {
        let options = TopicOptions::new()
            .partitions(6)
            .set(TopicSetting::RetentionTime(Duration::from_micros(1)))
            .set(TopicSetting::CleanupPolicy(CleanupPolicy::Compact))
            .set(TopicSetting::MinCleanableDirtyRatio(0.3))
            .set(TopicSetting::DeleteRetention(Duration::from_secs(5)))
            .reset("segment_bytes");
        let create = options.clone().into_create_request("orders");
        assert_eq!((create.partitions, create.replication_factor), (6, 0));
        let alter = options.into_alter_request("orders");
        assert_eq!((alter.partitions, alter.replication_factor), (Some(6), None));
        assert_eq!(alter.reset_settings, ["segment_bytes"]);
        assert_eq!(alter.settings, create.settings);
        let expected = TopicSettings {
            retention_time: Some(Duration::from_millis(1)),
            cleanup_policy: Some(CleanupPolicy::Compact),
            min_cleanable_dirty_ratio: Some(0.3),
            delete_retention: Some(Duration::from_secs(5)),
            ..TopicSettings::default()
        };
        assert_eq!(alter.settings.map(TopicSettings::from_proto), Some(expected));
    }
}
