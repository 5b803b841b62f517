//! Topic settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::MetadataError;

/// What happens to the old records of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CleanupPolicy {
    /// They are deleted by age and size.
    #[default]
    Delete,
    /// The newest record of each key is kept. Retention has no effect.
    Compact,
    /// The newest record of each key is kept until it is deleted by age or size.
    CompactDelete,
}

impl CleanupPolicy {
    /// Its name, as in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Delete => "delete",
            Self::Compact => "compact",
            Self::CompactDelete => "compact,delete",
        }
    }

    /// Whether newer records replace older ones with the same key. Each record then needs a key.
    #[must_use]
    pub fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactDelete)
    }
}

/// A share of the bytes of a partition, from 0 to 1. It is stored in millionths, so that it compares exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DirtyRatio(u32);

impl DirtyRatio {
    const MILLION: f64 = 1_000_000.0;

    /// Rounds a ratio to millionths. Returns `None` unless it is from 0 to 1.
    #[must_use]
    pub fn new(ratio: f64) -> Option<Self> {
        (0.0..=1.0).contains(&ratio).then(|| Self((ratio * Self::MILLION).round() as u32))
    }

    /// The ratio, from 0 to 1.
    #[must_use]
    pub fn get(self) -> f64 {
        f64::from(self.0) / Self::MILLION
    }
}

/// The settings of a topic. Absent ones use the server's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSettings {
    /// Minimum size that each partition retains, in bytes. Older segments are deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Minimum time that records are retained after their append time, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Size at which a new segment is started, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub segment_bytes: Option<u64>,
    /// Largest record, in bytes of key, value and headers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_bytes_max: Option<u64>,
    /// What happens to old records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleanup_policy: Option<CleanupPolicy>,
    /// Time after its append time during which a record is not compacted, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_compaction_lag_ms: Option<u64>,
    /// Time after its append time at which a record is due for compaction, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_compaction_lag_ms: Option<u64>,
    /// Share of a partition that has to be uncompacted before compaction starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_cleanable_dirty_ratio: Option<DirtyRatio>,
    /// Minimum time that a deletion stays readable after it was first compacted, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delete_retention_ms: Option<u64>,
    /// Age at which records can be compacted although their segment is not complete, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub segment_ms: Option<u64>,
    /// Whether old records move from the disks to the cluster's store. Those that have moved stay there if this is
    /// switched off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_storage: Option<bool>,
    /// Time after their append time at which records move to the store, in milliseconds; 0 for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_retention_ms: Option<u64>,
    /// Size on the disks beyond which the oldest records of a partition move to the store, in bytes; 0 for no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_retention_bytes: Option<u64>,
    /// Settings of Kafka that have no effect here, by name, and the text of the other ones if it differs from the one
    /// that their field would give. Kafka's tools expect to read what they have written.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub without_effect: BTreeMap<String, String>,
}

/// A change of settings: absent ones stay the same, and an inner `None` restores the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    /// See [`TopicSettings::retention_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub retention_bytes: Option<Option<u64>>,
    /// See [`TopicSettings::retention_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub retention_ms: Option<Option<u64>>,
    /// See [`TopicSettings::segment_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub segment_bytes: Option<Option<u64>>,
    /// See [`TopicSettings::record_bytes_max`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub record_bytes_max: Option<Option<u64>>,
    /// See [`TopicSettings::cleanup_policy`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub cleanup_policy: Option<Option<CleanupPolicy>>,
    /// See [`TopicSettings::min_compaction_lag_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub min_compaction_lag_ms: Option<Option<u64>>,
    /// See [`TopicSettings::max_compaction_lag_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub max_compaction_lag_ms: Option<Option<u64>>,
    /// See [`TopicSettings::min_cleanable_dirty_ratio`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub min_cleanable_dirty_ratio: Option<Option<DirtyRatio>>,
    /// See [`TopicSettings::delete_retention_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub delete_retention_ms: Option<Option<u64>>,
    /// See [`TopicSettings::segment_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub segment_ms: Option<Option<u64>>,
    /// See [`TopicSettings::remote_storage`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub remote_storage: Option<Option<bool>>,
    /// See [`TopicSettings::local_retention_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub local_retention_ms: Option<Option<u64>>,
    /// See [`TopicSettings::local_retention_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none", with = "double_option")]
    pub local_retention_bytes: Option<Option<u64>>,
    /// See [`TopicSettings::without_effect`]. `None` removes a setting.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub without_effect: BTreeMap<String, Option<String>>,
}

impl TopicSettings {
    /// The size of the settings without effect in a snapshot, in bytes.
    pub(crate) fn without_effect_bytes(&self) -> usize {
        self.without_effect.iter().map(|(name, value)| json_bytes(name) + json_bytes(value)).sum()
    }

    /// Whether old records move to the cluster's store.
    #[must_use]
    pub fn has_remote_storage(&self) -> bool {
        self.remote_storage == Some(true)
    }

    /// Checks that the settings do not contradict each other.
    ///
    /// # Errors
    /// [`MetadataError::CompactionLags`], [`MetadataError::RemoteStorageWithCompaction`].
    pub fn check(&self) -> Result<(), MetadataError> {
        if self.has_remote_storage() && self.cleanup_policy.is_some_and(CleanupPolicy::compacts) {
            return Err(MetadataError::RemoteStorageWithCompaction);
        }
        match (self.min_compaction_lag_ms, self.max_compaction_lag_ms) {
            (Some(min_ms), Some(max_ms)) if max_ms < min_ms => {
                Err(MetadataError::CompactionLags { min_ms, max_ms })
            }
            _ => Ok(()),
        }
    }

    /// Applies a change.
    pub fn change(&mut self, change: &SettingsChange) {
        let pairs = [
            (&mut self.retention_bytes, change.retention_bytes),
            (&mut self.retention_ms, change.retention_ms),
            (&mut self.segment_bytes, change.segment_bytes),
            (&mut self.record_bytes_max, change.record_bytes_max),
            (&mut self.min_compaction_lag_ms, change.min_compaction_lag_ms),
            (&mut self.max_compaction_lag_ms, change.max_compaction_lag_ms),
            (&mut self.delete_retention_ms, change.delete_retention_ms),
            (&mut self.segment_ms, change.segment_ms),
            (&mut self.local_retention_ms, change.local_retention_ms),
            (&mut self.local_retention_bytes, change.local_retention_bytes),
        ];
        for (setting, value) in pairs {
            if let Some(value) = value {
                *setting = value;
            }
        }
        if let Some(policy) = change.cleanup_policy {
            self.cleanup_policy = policy;
        }
        if let Some(ratio) = change.min_cleanable_dirty_ratio {
            self.min_cleanable_dirty_ratio = ratio;
        }
        if let Some(remote_storage) = change.remote_storage {
            self.remote_storage = remote_storage;
        }
        for (name, value) in &change.without_effect {
            match value {
                Some(value) => drop(self.without_effect.insert(name.clone(), value.clone())),
                None => drop(self.without_effect.remove(name)),
            }
        }
    }
}

/// The size of a string in JSON, with its quotes and separator.
pub(crate) fn json_bytes(text: &str) -> usize {
    let escaped = |byte| match byte {
        0..0x20 => 6,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    3 + text.bytes().map(escaped).sum::<usize>()
}

/// Distinguishes `null`, which restores the default, from a missing field, which changes nothing.
mod double_option {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize + Copy, S: Serializer>(
        value: &Option<Option<T>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        value.flatten().serialize(serializer)
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Option<T>>, D::Error> {
        Option::<T>::deserialize(deserializer).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_ratio_is_from_zero_to_one() {
        for ratio in [0.0, 0.000_001, 0.01, 0.3, 1.0] {
            assert_eq!(DirtyRatio::new(ratio).map(DirtyRatio::get), Some(ratio));
        }
        for ratio in [-0.1, 1.1, f64::NAN, f64::INFINITY] {
            assert_eq!(DirtyRatio::new(ratio), None, "{ratio}");
        }
    }
}
