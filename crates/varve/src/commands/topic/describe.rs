//! Output of `varve topic list` and `varve topic describe`.

use std::time::Duration;

use serde::Serialize;
use varve_api::time::ms_from_timestamp;
use varve_api::v1::{Partition, PartitionArchive, Server, Topic, TopicOrigin, TopicSettings, TopicSummary};
use varve_console::display::topics::{
    ReplicationCheck, cleanup_policy_name, describe_origin, describe_records, is_compacted, is_restoring,
    partition_records_cell, records_cell, server_name, server_names, topic_bytes, topic_records, topic_state,
    uncompacted_cell, uses_store,
};

use crate::failure::Failure;
use crate::output::Column::{Number, State, Text};
use crate::output::{Output, Table, or_dash};
use crate::text::{human_bytes, human_duration, plural};
use crate::time::format_time;

/// A topic in `topic list`.
#[derive(Debug, Serialize)]
pub(crate) struct TopicRow {
    name: String,
    id: String,
    partitions: usize,
    replication_factor: u32,
    origin: Option<OriginJson>,
    incomplete: bool,
    #[serde(flatten)]
    details: Option<TopicDetails>,
}

/// The additional fields of `topic list --wide`.
#[derive(Debug, Serialize)]
struct TopicDetails {
    /// `null` if some partitions did not answer, or the topic is compacted.
    records: Option<u64>,
    #[serde(skip)]
    records_cell: Option<String>,
    /// With one replica of each partition. `null` if some partitions did not answer.
    size_bytes: Option<u64>,
    /// `ok`, or a problem in words.
    state: String,
}

impl TopicRow {
    pub(crate) fn new(topic: TopicSummary) -> Self {
        Self {
            name: topic.name,
            id: topic.id,
            partitions: topic.partitions as usize,
            replication_factor: topic.replication_factor,
            origin: topic.origin.map(OriginJson::new),
            incomplete: topic.incomplete,
            details: None,
        }
    }

    /// A row with details.
    pub(crate) fn wide(topic: Topic, servers: &[Server]) -> Self {
        let details = TopicDetails {
            records: topic_records(&topic),
            records_cell: records_cell(&topic),
            size_bytes: topic_bytes(&topic),
            state: topic_state(&topic, servers),
        };
        Self {
            name: topic.name,
            id: topic.id,
            partitions: topic.partitions.len(),
            replication_factor: topic.replication_factor,
            origin: topic.origin.map(OriginJson::new),
            incomplete: topic.incomplete,
            details: Some(details),
        }
    }

    /// The origin in a few words, if the topic is a branch or was restored.
    pub(crate) fn origin_cell(&self) -> Option<String> {
        let origin = self.origin.as_ref()?;
        let state = if self.incomplete { " (incomplete)" } else { "" };
        Some(match &origin.backup {
            Some(backup) => format!("backup {backup}{state}"),
            None => format!("branch of {}{state}", origin.topic),
        })
    }

    /// The name, the number of partitions and that of replicas, and the details if there are any.
    pub(crate) fn cells(&self) -> Vec<String> {
        let mut cells =
            vec![self.name.clone(), self.partitions.to_string(), self.replication_factor.to_string()];
        if let Some(details) = &self.details {
            cells.extend([
                or_dash(details.records_cell.as_ref()),
                or_dash(details.size_bytes.map(human_bytes)),
                details.state.clone(),
            ]);
        }
        cells
    }
}

/// The source of a branch or of a restored topic.
#[derive(Debug, Serialize)]
struct OriginJson {
    topic: String,
    /// `null` for a branch, as is `backup`.
    store: Option<String>,
    backup: Option<String>,
    until_time: Option<String>,
}

impl OriginJson {
    fn new(origin: TopicOrigin) -> Self {
        Self {
            topic: origin.topic,
            store: Some(origin.store).filter(|store| !store.is_empty()),
            backup: Some(origin.backup).filter(|backup| !backup.is_empty()),
            until_time: origin.until_time.as_ref().and_then(ms_from_timestamp).map(format_time),
        }
    }
}

/// A topic in `topic describe`.
#[derive(Debug, Serialize)]
pub(crate) struct TopicDescription {
    name: String,
    /// Changes if the topic is deleted and created again.
    id: String,
    create_time: Option<String>,
    replication_factor: u32,
    /// Settings of the topic. The others come from the server.
    settings: SettingsJson,
    /// The resulting settings.
    effective_settings: SettingsJson,
    partitions: Vec<PartitionRow>,
    origin: Option<OriginJson>,
    /// Whether the restore or branch that creates the topic has not finished.
    incomplete: bool,
    branches: Vec<String>,
    /// The size of the files that the topic shares with its source and its branches.
    shared_bytes: Option<u64>,
    #[serde(skip)]
    origin_lines: Vec<(&'static str, String)>,
    #[serde(skip)]
    summary: String,
    #[serde(skip)]
    is_compacted: bool,
    #[serde(skip)]
    uses_store: bool,
    #[serde(skip)]
    is_restoring: bool,
}

#[derive(Debug, Serialize)]
struct SettingsJson {
    retention_bytes: Option<u64>,
    retention_ms: Option<u64>,
    segment_bytes: Option<u64>,
    record_bytes_max: Option<u64>,
    cleanup_policy: Option<&'static str>,
    min_compaction_lag_ms: Option<u64>,
    max_compaction_lag_ms: Option<u64>,
    delete_retention_ms: Option<u64>,
    segment_ms: Option<u64>,
    min_cleanable_dirty_ratio: Option<f64>,
    remote_storage: Option<bool>,
    local_retention_ms: Option<u64>,
    local_retention_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
struct PartitionRow {
    partition: u32,
    leader: Option<u64>,
    replicas: Vec<u64>,
    #[serde(skip)]
    leader_name: Option<String>,
    #[serde(skip)]
    replica_names: String,
    /// Servers whose replicas are being removed.
    leaving: Vec<u64>,
    /// Servers whose replicas could not be opened or are damaged.
    failed: Vec<u64>,
    /// Whether fewer replicas are alive than the partition should have.
    under_replicated: bool,
    #[serde(skip)]
    state: String,
    #[serde(skip)]
    records: Option<String>,
    log_start_offset: Option<u64>,
    high_watermark: Option<u64>,
    /// Below the high watermark while a transaction is open.
    last_stable_offset: Option<u64>,
    size_bytes: Option<u64>,
    /// The server that reported offsets and size: the leader, or another replica if the leader did not answer.
    seen_by: Option<u64>,
    term: Option<u64>,
    /// `null` unless the topic is compacted or has remote storage, or the partition has archive files.
    archive: Option<ArchiveJson>,
    #[serde(skip)]
    uncompacted: Option<String>,
}

#[derive(Debug, Serialize)]
struct ArchiveJson {
    /// The size of the files on the disk.
    size_bytes: u64,
    /// The size of the files in the cluster's store.
    remote_bytes: u64,
    /// The size of the files that are not copied from their backup yet.
    restoring_bytes: u64,
    missing_files: u32,
    /// The size of the records that are not compacted yet.
    dirty_bytes: u64,
    /// The progress of the running pass of compaction.
    pass_percent: Option<u32>,
}

impl TopicDescription {
    /// Combines a topic with the servers of the cluster.
    pub(crate) fn new(topic: &Topic, servers: &[Server]) -> Self {
        let replication = ReplicationCheck::new(servers, topic.replication_factor);
        let settings = topic.settings.unwrap_or_default();
        let effective = topic.effective_settings.unwrap_or(settings);
        Self {
            name: topic.name.clone(),
            id: topic.id.clone(),
            create_time: topic.create_time.as_ref().and_then(ms_from_timestamp).map(format_time),
            replication_factor: topic.replication_factor,
            settings: SettingsJson::new(&settings),
            effective_settings: SettingsJson::new(&effective),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| PartitionRow::new(topic, partition, servers, &replication))
                .collect(),
            origin: topic.origin.clone().map(OriginJson::new),
            incomplete: topic.incomplete,
            branches: topic.branches.clone(),
            shared_bytes: topic.shared_bytes,
            origin_lines: describe_origin(topic),
            summary: summary(topic),
            is_compacted: is_compacted(topic),
            uses_store: uses_store(topic),
            is_restoring: is_restoring(topic),
        }
    }

    /// Writes the description as text.
    pub(crate) fn write(&self, out: &mut Output) -> Result<(), Failure> {
        out.line(&self.summary)?;
        let width = if self.is_compacted || self.uses_store { 26 } else { 17 };
        out.line(&format!("  {:<width$} {}", "id", self.id))?;
        let mut settings: Vec<_> =
            self.settings.lines().into_iter().zip(self.effective_settings.lines()).collect();
        if self.is_compacted {
            // Only the maximum lag can be absent.
            let effective = self
                .effective_settings
                .compaction_lines()
                .map(|(name, value)| (name, value.or_else(|| Some("no limit".into()))));
            settings.extend(self.settings.compaction_lines().into_iter().zip(effective));
        }
        if self.uses_store {
            settings
                .extend(self.settings.remote_lines().into_iter().zip(self.effective_settings.remote_lines()));
        }
        for ((name, own_value), (_, value)) in settings {
            let source = if own_value.is_none() { " (from the server)" } else { "" };
            let value = value.unwrap_or_else(|| "unknown".into());
            out.line(&format!("  {name:<width$} {value}{source}"))?;
        }
        out.line(&format!("  {:<width$} {}", "replicas", self.replication_factor))?;
        if let Some(time) = &self.create_time {
            out.line(&format!("  {:<width$} {time}", "created"))?;
        }
        for (name, value) in &self.origin_lines {
            out.line(&format!("  {name:<width$} {value}"))?;
        }
        out.line("")?;
        let mut columns = vec![
            Number("PARTITION"),
            Text("LEADER"),
            Text("REPLICAS"),
            Number("START"),
            Number("END"),
            Number("RECORDS"),
            Number("SIZE"),
        ];
        if self.is_compacted {
            columns.extend([Number("ARCHIVE"), Number("UNCOMPACTED")]);
        }
        columns.extend(self.uses_store.then_some(Number("IN STORE")));
        columns.extend(self.is_restoring.then_some(Number("TO RESTORE")));
        let shows_last_stable = self.has_open_transactions();
        columns.extend(shows_last_stable.then_some(Number("LAST STABLE")));
        columns.push(State("STATE"));
        let mut table = Table::new(&columns);
        self.partitions.iter().for_each(|partition| table.row(partition.cells(self, shows_last_stable)));
        table.write(out)
    }

    fn has_open_transactions(&self) -> bool {
        self.partitions.iter().any(|partition| partition.last_stable_offset < partition.high_watermark)
    }
}

/// The name of a topic with the numbers of its partitions and records.
pub(crate) fn summary(topic: &Topic) -> String {
    let partitions = plural(topic.partitions.len(), "partition");
    format!("topic {} ({partitions}, {})", topic.name, describe_records(topic))
}

impl SettingsJson {
    fn new(settings: &TopicSettings) -> Self {
        Self {
            retention_bytes: settings.retention_bytes,
            retention_ms: settings.retention_ms,
            segment_bytes: settings.segment_bytes,
            record_bytes_max: settings.record_bytes_max,
            cleanup_policy: settings.cleanup_policy.map(|_| cleanup_policy_name(settings.cleanup_policy())),
            min_compaction_lag_ms: settings.min_compaction_lag_ms,
            max_compaction_lag_ms: settings.max_compaction_lag_ms,
            delete_retention_ms: settings.delete_retention_ms,
            segment_ms: settings.segment_ms,
            min_cleanable_dirty_ratio: settings.min_cleanable_dirty_ratio,
            remote_storage: settings.remote_storage,
            local_retention_ms: settings.local_retention_ms,
            local_retention_bytes: settings.local_retention_bytes,
        }
    }

    fn lines(&self) -> [(&'static str, Option<String>); 5] {
        let limit_or_all =
            |limit: u64, text: String| if limit == 0 { "keeps all records".into() } else { text };
        let age = |ms: u64| limit_or_all(ms, human_duration(Duration::from_millis(ms)));
        [
            ("retention-bytes", self.retention_bytes.map(|bytes| limit_or_all(bytes, human_bytes(bytes)))),
            ("retention-age", self.retention_ms.map(age)),
            ("segment-bytes", self.segment_bytes.map(human_bytes)),
            ("record-bytes-max", self.record_bytes_max.map(human_bytes)),
            ("cleanup-policy", self.cleanup_policy.map(str::to_owned)),
        ]
    }

    /// The settings of remote storage.
    fn remote_lines(&self) -> [(&'static str, Option<String>); 3] {
        let limit = |limit: u64, text: String| if limit == 0 { "no limit".into() } else { text };
        let age = |ms: u64| limit(ms, human_duration(Duration::from_millis(ms)));
        [
            ("remote-storage", self.remote_storage.map(|is_on| is_on.to_string())),
            ("local-retention", self.local_retention_ms.map(age)),
            (
                "local-retention-bytes",
                self.local_retention_bytes.map(|bytes| limit(bytes, human_bytes(bytes))),
            ),
        ]
    }

    /// The settings that only apply to compacted topics.
    fn compaction_lines(&self) -> [(&'static str, Option<String>); 5] {
        let time = |ms: u64| human_duration(Duration::from_millis(ms));
        [
            ("min-compaction-lag", self.min_compaction_lag_ms.map(time)),
            ("max-compaction-lag", self.max_compaction_lag_ms.map(time)),
            ("min-cleanable-dirty-ratio", self.min_cleanable_dirty_ratio.map(|ratio| ratio.to_string())),
            ("delete-retention", self.delete_retention_ms.map(time)),
            ("segment-age", self.segment_ms.map(time)),
        ]
    }
}

impl ArchiveJson {
    fn new(archive: PartitionArchive) -> Self {
        let PartitionArchive {
            size_bytes,
            missing_files,
            dirty_bytes,
            pass_percent,
            remote_bytes,
            restoring_bytes,
            ..
        } = archive;
        Self { size_bytes, remote_bytes, restoring_bytes, missing_files, dirty_bytes, pass_percent }
    }
}

impl PartitionRow {
    fn new(
        topic: &Topic,
        partition: &Partition,
        servers: &[Server],
        replication: &ReplicationCheck<'_>,
    ) -> Self {
        Self {
            partition: partition.partition,
            leader: partition.leader,
            replicas: partition.replicas.clone(),
            leader_name: partition.leader.map(|id| server_name(servers, id)),
            replica_names: server_names(servers, &partition.replicas),
            leaving: partition.leaving.clone(),
            failed: partition.failed.clone(),
            under_replicated: replication.is_under_replicated(partition),
            state: replication.state(partition),
            records: partition_records_cell(topic, partition),
            log_start_offset: partition.log_start_offset,
            high_watermark: partition.high_watermark,
            last_stable_offset: partition.last_stable_offset,
            size_bytes: partition.size_bytes,
            seen_by: partition.seen_by,
            term: partition.term,
            archive: partition.archive.map(ArchiveJson::new),
            uncompacted: partition.archive.map(uncompacted_cell),
        }
    }

    fn cells(&self, topic: &TopicDescription, shows_last_stable: bool) -> Vec<String> {
        let mut cells = vec![
            self.partition.to_string(),
            or_dash(self.leader_name.as_ref()),
            self.replica_names.clone(),
            or_dash(self.log_start_offset),
            or_dash(self.high_watermark),
            or_dash(self.records.as_ref()),
            or_dash(self.size_bytes.map(human_bytes)),
        ];
        if topic.is_compacted {
            cells.push(or_dash(self.archive.as_ref().map(|archive| human_bytes(archive.size_bytes))));
            cells.push(or_dash(self.uncompacted.as_ref()));
        }
        if topic.uses_store {
            cells.push(or_dash(self.archive.as_ref().map(|archive| human_bytes(archive.remote_bytes))));
        }
        if topic.is_restoring {
            cells.push(or_dash(self.archive.as_ref().map(|archive| human_bytes(archive.restoring_bytes))));
        }
        cells.extend(shows_last_stable.then(|| or_dash(self.last_stable_offset)));
        cells.push(self.state.clone());
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_that_does_not_answer_is_not_listed_as_empty() {
        let topic = Topic { partitions: vec![Partition::default()], ..Topic::default() };
        let row = TopicRow::wide(topic, &[]);
        assert_eq!(row.cells()[3..5], ["-", "-"]);
        let json = serde_json::to_value(&row).unwrap();
        assert!(json["records"].is_null() && json["size_bytes"].is_null(), "{json}");
    }
}
