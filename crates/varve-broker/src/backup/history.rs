//! Decides from which backup a restore takes a topic, and what other backups have beyond that. It does no I/O.
//!
//! No single backup is always right for a time. The first one after it has the records up to it, unless a trim, retention
//! or a deletion of the topic came between. The last one before it lacks the records since. So a restore counts the
//! records in both, and says what it leaves out.

use std::ops::Range;
use std::sync::Arc;

use varve_types::{Offset, PartitionId, Timestamp};

use super::repository::{SavedDefaults, SavedTopic};
use crate::import::ImportedRecords;

/// What the topics of a backup have in common.
#[derive(Debug)]
pub(super) struct BackupHead {
    pub(super) id: String,
    pub(super) cluster: String,
    pub(super) started: Timestamp,
    pub(super) defaults: SavedDefaults,
}

/// A topic as one backup has it.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) backup: Arc<BackupHead>,
    pub(super) saved: SavedTopic,
}

impl Version {
    /// Distinguishes a topic from an earlier or later one with its name.
    fn identity(&self) -> (&str, Option<PartitionId>) {
        (&self.backup.cluster, self.saved.partitions.first().map(|partition| partition.id))
    }

    /// The number of offsets, which is an upper bound of the number of records.
    pub(super) fn offset_count(&self) -> u64 {
        let counts = self.saved.partitions.iter().map(|saved| length(saved.log_start..saved.end));
        counts.fold(0, u64::saturating_add)
    }
}

/// The versions of the topics with one name that matter for a time. Without a time, all backups are before it.
#[derive(Debug, Default)]
pub(super) struct History {
    /// For each topic, the first backup after the time. The newest first.
    after: Vec<Version>,
    /// For each topic, the last backup before the time. The newest first.
    before: Vec<Version>,
    /// The backup before the time that has the most offsets.
    fullest: Option<Version>,
}

impl History {
    /// Adds a version from an older backup than all that were added.
    pub(super) fn add(&mut self, version: Version, at: Option<Timestamp>) {
        if !version.saved.may_have_records_at(at) {
            return;
        }
        if at.is_some_and(|at| version.backup.started >= at) {
            self.after.retain(|other| other.identity() != version.identity());
            self.after.push(version);
            return;
        }
        if self.fullest.as_ref().is_none_or(|fullest| fullest.offset_count() < version.offset_count()) {
            self.fullest = Some(version.clone());
        }
        if self.before.iter().all(|other| other.identity() != version.identity()) {
            self.before.push(version);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.after.is_empty() && self.before.is_empty()
    }

    /// Returns the candidates for the restore, the preferred one first, and the versions that only a warning may name.
    ///
    /// The candidates are those of the topic that had the name at the time. A topic that was restored or branched later
    /// has older records too, but maybe only some, or those of another topic. It counts only if there is no other.
    pub(super) fn into_candidates(self, at: Option<Timestamp>) -> (Vec<Version>, Vec<Version>) {
        let mut versions: Vec<Version> = self.after.into_iter().rev().chain(self.before).collect();
        let Some(current) = versions.iter().find(|version| version.saved.existed_at(at)).cloned() else {
            return (versions, Vec::new());
        };
        let fullest = self
            .fullest
            .filter(|fullest| versions.iter().all(|version| version.backup.id != fullest.backup.id));
        let candidates =
            versions.extract_if(.., |version| version.identity() == current.identity()).collect();
        versions.extend(fullest);
        (candidates, versions)
    }
}

/// The records of a partition in a backup, up to the requested time.
#[derive(Clone, Debug)]
pub(super) struct PartitionContents {
    pub(super) offsets: Range<Offset>,
    /// An upper bound if compaction or transactions have left gaps in a file that is used only in part.
    pub(super) record_count: u64,
    pub(super) records: ImportedRecords,
    /// Whether compaction can have removed records for ones after the time.
    pub(super) may_lack_keys: bool,
    /// The offsets of files in which a verification has found damage.
    pub(super) damaged: Vec<Range<Offset>>,
}

/// A version with its records up to the requested time.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) version: Version,
    pub(super) partitions: Vec<PartitionContents>,
}

impl Contents {
    pub(super) fn record_count(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.record_count).fold(0, u64::saturating_add)
    }

    pub(super) fn records(&self) -> ImportedRecords {
        let records = self.partitions.iter().map(|partition| partition.records);
        records.fold(ImportedRecords::default(), ImportedRecords::merge)
    }

    /// Whether retention can have deleted some of these records until `time`.
    fn may_have_expired(&self, time: Timestamp) -> bool {
        let settings = &self.version.saved.settings;
        let defaults = &self.version.backup.defaults;
        if settings.retention_bytes.unwrap_or(defaults.retention_bytes) > 0 {
            return true;
        }
        let retention_ms = settings.retention_ms.unwrap_or(defaults.retention_ms);
        let Some((first, _)) = self.records().times else { return false };
        retention_ms > 0 && first.get().saturating_add_unsigned(retention_ms) <= time.get()
    }

    /// The warning if another candidate has records that these lack.
    pub(super) fn compare_candidate(&self, other: &Self) -> Option<String> {
        if self.version.identity() != other.version.identity() {
            return self.compare_other(other);
        }
        let lacking = self.count_lacking(other);
        (lacking > 0).then(|| {
            format!(
                "topic {} from backup {} lacks {lacking} records that backup {other} has for this time: `--backup {other}` restores that one",
                self.version.saved.name,
                self.version.backup.id,
                other = other.version.backup.id
            )
        })
    }

    /// The warning if a version that is no candidate has more records: from before a trim, or of another topic with this
    /// name. If retention can explain the difference, less than half has to be left.
    pub(super) fn compare_other(&self, other: &Self) -> Option<String> {
        let own_count = self.record_count();
        let other_count = other.record_count();
        let is_same_topic = self.version.identity() == other.version.identity();
        let is_only_compacted = is_same_topic && self.count_lacking(other) == 0;
        let is_usual = is_same_topic
            && other.may_have_expired(self.version.backup.started)
            && own_count >= other_count / 2;
        if other_count <= own_count || is_only_compacted || is_usual {
            return None;
        }
        let which =
            if is_same_topic { "before a trim or retention" } else { "in another topic with this name" };
        Some(format!(
            "topic {} has {own_count} records in backup {}, but backup {other} has {other_count}, {which}: `--backup {other}` restores that one",
            self.version.saved.name,
            self.version.backup.id,
            other = other.version.backup.id
        ))
    }

    /// The number of records that another version of the same topic has outside of these offsets.
    fn count_lacking(&self, other: &Self) -> u64 {
        let mut count = 0_u64;
        for (number, theirs) in other.partitions.iter().enumerate() {
            let Range { start, end } = theirs.offsets;
            let own = self.partitions.get(number).map(|own| &own.offsets);
            let shared = own.map_or(0, |own| length(own.start.max(start)..own.end.min(end)));
            count = count.saturating_add(theirs.record_count.min(length(start..end) - shared));
        }
        count
    }
}

/// Removes and returns the candidate whose records come closest to the time, and of those the one with the most. One with
/// less than half of the records of another does not count: the newest records are not worth that many older ones.
pub(super) fn take_best(candidates: &mut Vec<Contents>) -> Option<Contents> {
    let most = candidates.iter().map(Contents::record_count).max()?;
    let rank = |contents: &Contents| {
        let count = contents.record_count();
        (count >= most.div_ceil(2), contents.records().times.map(|(_, last)| last), count)
    };
    // In reverse, so that the first one wins a tie.
    let (best, _) = candidates.iter().enumerate().rev().max_by_key(|(_, contents)| rank(contents))?;
    Some(candidates.remove(best))
}

/// The number of offsets in a range.
pub(super) fn length(offsets: Range<Offset>) -> u64 {
    offsets.end.distance_from(offsets.start).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use varve_controller::TopicSettings;

    use super::super::repository::SavedPartition;
    use super::*;

    /// A topic with one partition, whose record `n` was appended at the time `n`. The id of its backup is `started`.
    fn version(started: i64, offsets: Range<u64>) -> Version {
        let backup = BackupHead {
            id: started.to_string(),
            cluster: "c".to_owned(),
            started: Timestamp::new(started),
            defaults: SavedDefaults {
                retention_bytes: 0,
                retention_ms: 0,
                segment_bytes: 1,
                record_bytes_max: 1,
            },
        };
        let partition = SavedPartition {
            id: PartitionId::new(1),
            log: String::new(),
            log_start: offsets.start.into(),
            end: offsets.end.into(),
            size_bytes: 0,
        };
        let saved = SavedTopic {
            name: "t".to_owned(),
            replication_factor: 1,
            created_ms: Timestamp::new(0),
            is_imported: false,
            settings: TopicSettings::default(),
            partitions: vec![partition],
        };
        Version { backup: Arc::new(backup), saved }
    }

    fn with_retention(mut version: Version) -> Version {
        version.saved.settings.retention_ms = Some(1);
        version
    }

    /// Makes it a topic that was restored just before its backup.
    fn restored(mut version: Version) -> Version {
        version.saved.partitions[0].id = PartitionId::new(2);
        version.saved.created_ms = Timestamp::new(version.backup.started.get() - 1);
        version.saved.is_imported = true;
        version
    }

    /// Returns the id of the chosen backup, its number of records, and the warnings.
    fn restore(oldest_first: &[Version], at: Option<u64>) -> (String, u64, Vec<String>) {
        let time = |offset: u64| Timestamp::new(offset.try_into().unwrap());
        let measure = |version: Version| {
            let start = version.saved.partitions[0].log_start.get();
            let end = version.saved.partitions[0].end.get().min(at.map_or(u64::MAX, |at| at + 1)).max(start);
            let times = (start < end).then(|| (time(start), time(end - 1)));
            let partition = PartitionContents {
                offsets: start.into()..end.into(),
                record_count: end - start,
                records: ImportedRecords { size_bytes: 0, times },
                may_lack_keys: false,
                damaged: Vec::new(),
            };
            Contents { version, partitions: vec![partition] }
        };
        let mut history = History::default();
        oldest_first.iter().rev().for_each(|version| history.add(version.clone(), at.map(time)));
        let (candidates, others) = history.into_candidates(at.map(time));
        let mut candidates = candidates.into_iter().map(measure).collect();
        let best = take_best(&mut candidates).unwrap();
        let mut warnings =
            Vec::from_iter(candidates.iter().filter_map(|other| best.compare_candidate(other)));
        warnings.extend(others.into_iter().filter_map(|other| best.compare_other(&measure(other))));
        (best.version.backup.id.clone(), best.record_count(), warnings)
    }

    #[track_caller]
    fn check(versions: &[Version], at: Option<u64>, backup: &str, count: u64, warning: Option<&str>) {
        let (chosen, chosen_count, warnings) = restore(versions, at);
        assert_eq!((chosen.as_str(), chosen_count), (backup, count));
        assert_eq!(warnings.len(), warning.iter().len(), "{warnings:?}");
        assert!(warning.is_none_or(|warning| warnings[0].contains(warning)), "{warnings:?}");
    }

    #[test]
    fn the_first_backup_after_the_time_is_used_if_nothing_was_removed() {
        let versions = [version(1000, 0..1000), version(2000, 0..2000), version(3000, 0..3000)];
        check(&versions, Some(499), "1000", 500, None);
        check(&versions, Some(1499), "2000", 1500, None);
        check(&versions, Some(9000), "3000", 3000, None);
        check(&versions, None, "3000", 3000, None);
    }

    #[test]
    fn a_trim_after_the_time_is_undone() {
        let before = with_retention(version(1000, 0..1000));
        check(&[before.clone(), version(2000, 999..1000)], Some(1500), "1000", 1000, None);
        check(&[before.clone(), version(2000, 1..1000)], Some(1500), "1000", 1000, None);
        check(&[before, version(2000, 990..1005)], Some(1500), "1000", 1000, Some("lacks 5 records"));
    }

    #[test]
    fn the_newest_records_count_more_than_a_few_that_retention_has_removed() {
        let versions = [version(1000, 0..1000), version(2000, 100..2000)].map(with_retention);
        check(&versions, Some(1009), "2000", 910, Some("lacks 100 records that backup 1000 has"));
    }

    #[test]
    fn a_later_restore_does_not_hide_the_topic_of_that_time() {
        let versions = [version(1000, 0..1000), restored(version(2000, 0..400))];
        check(&versions, Some(1500), "1000", 1000, None);
        check(&versions, None, "2000", 400, Some("backup 1000 has 1000, in another topic"));
        check(&versions[1..], Some(1500), "2000", 400, None);
        let longer = [version(1000, 0..1000), restored(version(2000, 0..1200))];
        check(&longer, Some(1500), "1000", 1000, Some("backup 2000 has 1200, in another topic"));
    }

    #[test]
    fn a_trim_before_the_time_is_kept_and_reported() {
        let trimmed =
            |start| [version(1000, 0..1000), version(2000, start..1000), version(3000, start..1000)];
        check(&trimmed(100), None, "3000", 900, Some("backup 1000 has 1000, before a trim"));
        check(&trimmed(100).map(with_retention), None, "3000", 900, None);
        check(&trimmed(990).map(with_retention), Some(2500), "3000", 10, Some("backup 1000 has 1000"));
    }

    #[test]
    fn a_small_trim_is_reported_unless_retention_can_explain_it() {
        let trimmed = |retention_ms, retention_bytes| {
            [version(1000, 0..1000), version(2000, 100..1000)].map(|mut version| {
                version.saved.settings =
                    TopicSettings { retention_ms, retention_bytes, ..TopicSettings::default() };
                version
            })
        };
        check(&trimmed(Some(2001), None), None, "2000", 900, Some("backup 1000 has 1000, before a trim"));
        check(&trimmed(Some(1900), None), None, "2000", 900, None);
        check(&trimmed(Some(2001), Some(1)), None, "2000", 900, None);
    }
}
