//! `varve export`.

use std::cell::{Cell, LazyCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write, stderr};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use varve_client::ConsumedBatch;
use varve_env::Env;
use varve_env::disk::{Disk, SalvageDisk};
use varve_server::offline::{Metadata, StoredOffsets, TopicSettings, read_metadata};
use varve_storage::{
    ArchivePart, Entry, EntryKind, Finding, Place, ReadOnlyStorage, Severity, nested_data_dirs,
};
use varve_types::{Batch, Offset, PartitionId, Timestamp, TopicName, TransactionOutcome};

use crate::cli::{Verbosity, topic_name};
use crate::commands::consume::check_partition;
use crate::commands::consume::render::{RawFormat, Renderer};
use crate::commands::verify::{is_no_data_directory, open_failure};
use crate::failure::{Exit, Failure};
use crate::output::Column::{Number, Text};
use crate::output::{Format, Output, Table, any_format, one_line};
use crate::text::{human_duration, number_from, plural};

const EXAMPLES: &str = "\
Examples:
  varve export /var/lib/varve                      list the topics, and the partitions in the directory
  varve export /var/lib/varve events -o jsonl > events.jsonl
  varve export /var/lib/varve events -o jsonl | varve produce events --format json";
const NOTES: &str = "\
Saves the records of a cluster that cannot continue. The server must be stopped. The command changes nothing in \
its directory. The records of a partition are in order. Their offsets can have gaps. The records of aborted \
transactions are left out, and so are those of transactions that have not ended in this replica.

If several servers have a replica of a partition, export the one with the highest TERM, and among these the one with the highest END. It \
has all committed records that the others have. Records before the offset COMMITTED were committed. Later ones are exported too, because \
they may have been acknowledged.

If files are damaged, the command reports the missing offsets, exports all other records, and exits with 9. Records that are \
only in an object store or a backup are not exported: the command reports their offsets, and exits with 5.";

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ExportArgs {
    /// Data directory of a stopped server
    dir: PathBuf,
    /// Topic to export [default: list the topics]
    #[arg(value_parser = topic_name)]
    topic: Option<TopicName>,
    /// Partition to export; can be given several times [default: all partitions in the directory]
    #[arg(short = 'P', long = "partition", value_name = "N", value_parser = number_from(0_u32))]
    #[arg(requires = "topic")]
    partitions: Vec<u32>,
    /// Output format; raw prints only the values of records, or the names of topics [default: raw for records, table
    /// for topics]
    #[arg(short, long, value_name = "FORMAT", value_parser = any_format())]
    output: Option<Format>,
    #[command(flatten)]
    raw: RawFormat,
}

/// Exports the records of a topic, or lists the topics.
pub(crate) fn run(args: &ExportArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let disk = SalvageDisk::new(Env::real().disk);
    let directory = Directory::open(&disk, &args.dir, verbosity)?;
    match &args.topic {
        Some(topic) => directory.export(topic, args)?,
        None => directory.list(args.output.unwrap_or(Format::Table))?,
    }
    for (file, position) in disk.unreadable() {
        let what = format!("{} at {position}: the disk cannot read the file here", file.display());
        report_damage(&what, &directory.is_damaged);
    }
    if directory.is_damaged.get() {
        let message = format!("{} is damaged: only its intact data was read", directory.path.display());
        let hint = "the data directory of another server may have what is missing";
        return Err(Failure::new(Exit::Unhealthy, message).hint(hint));
    }
    if directory.is_incomplete.get() {
        let message =
            format!("only the records in {} were exported: others are in a store", directory.path.display());
        let hint = "read them from a running cluster with `varve consume`, or restore a backup";
        return Err(Failure::new(Exit::NotFound, message).hint(hint));
    }
    Ok(())
}

/// The data directory of a stopped server.
struct Directory<'a> {
    path: &'a Path,
    storage: ReadOnlyStorage<'a>,
    /// The partitions with a replica in the directory.
    replicas: BTreeSet<PartitionId>,
    metadata: Metadata,
    /// Whether damage was found.
    is_damaged: Cell<bool>,
    /// Whether records were left out because they are in a store.
    is_incomplete: Cell<bool>,
    verbosity: Verbosity,
}

impl<'a> Directory<'a> {
    fn open(disk: &'a dyn Disk, path: &'a Path, verbosity: Verbosity) -> Result<Self, Failure> {
        let storage = ReadOnlyStorage::open(disk, path).map_err(|error| open_failure(path, &error))?;
        let replicas: BTreeSet<PartitionId> = match storage.partition_ids() {
            Ok(replicas) => replicas.into_iter().collect(),
            Err(error) if is_no_data_directory(&error) => {
                return Err(no_data_directory(path, &nested_data_dirs(disk, path)));
            }
            Err(error) => return Err(open_failure(path, &error)),
        };
        let other_server = "use the data directory of another server";
        if !replicas.contains(&PartitionId::CONTROLLER) {
            let message = format!("{} has no metadata, and therefore no names of topics", path.display());
            return Err(Failure::new(Exit::NotFound, message).hint(other_server));
        }
        let is_damaged = Cell::new(false);
        let metadata = read_metadata(&storage, &mut |finding| report_finding(&finding, &is_damaged));
        let metadata = metadata.map_err(|error| {
            let message = format!("cannot read the names of the topics in {}: {error}", path.display());
            Failure::new(Exit::Unhealthy, message).hint(other_server)
        })?;
        Ok(Self { path, storage, replicas, metadata, is_damaged, is_incomplete: Cell::new(false), verbosity })
    }

    /// Prints the topics with their settings, and the partitions in the directory.
    fn list(&self, format: Format) -> Result<(), Failure> {
        let topics = self.metadata.topics().filter(|(_, topic)| !topic.is_internal());
        let rows = topics.map(|(name, topic)| TopicRow {
            name,
            partitions: topic.partitions.len(),
            replication_factor: topic.replication_factor,
            settings: &topic.settings,
            replicas: self.replica_rows(name, &topic.partitions),
        });
        let rows: Vec<TopicRow<'_>> = rows.collect();
        Output::new().print_list(format, &rows, |out| match format {
            Format::Raw => rows.iter().try_for_each(|row| out.line(row.name)),
            _ => write_tables(out, &rows),
        })?;
        if rows.is_empty() && format == Format::Table {
            self.verbosity.status(&format!("there are no topics in {}", self.path.display()));
        }
        Ok(())
    }

    /// The offsets of the partitions in the directory.
    fn replica_rows(&self, topic: &str, partitions: &[PartitionId]) -> Vec<ReplicaRow> {
        let mut rows = Vec::new();
        for (partition, id) in (0..).zip(partitions).filter(|(_, id)| self.replicas.contains(*id)) {
            match StoredOffsets::read(&self.storage, *id) {
                Ok(offsets) => rows.push(ReplicaRow {
                    partition,
                    log_start_offset: offsets.log_start_offset.get(),
                    high_watermark: offsets.high_watermark.get(),
                    end_offset: offsets.next_offset.get(),
                    term: offsets.last_term.get(),
                }),
                Err(error) => {
                    let what = format!("topic {topic} partition {partition}: {error}");
                    report_damage(&what, &self.is_damaged);
                }
            }
        }
        rows
    }

    /// Prints the records of a topic, one partition after another.
    fn export(&self, name: &TopicName, args: &ExportArgs) -> Result<(), Failure> {
        let format = args.output.unwrap_or(Format::Raw);
        args.raw.check(format)?;
        let topic = self.metadata.topic(name.as_str()).filter(|topic| !topic.is_internal());
        let Some(topic) = topic else { return Err(self.unknown_topic(name)) };
        let count = topic.partitions.len();
        args.partitions.iter().try_for_each(|partition| check_partition(name, *partition, count))?;
        let is_selected = |partition: &u32| args.partitions.is_empty() || args.partitions.contains(partition);
        let selected = (0_u32..).zip(&topic.partitions).filter(|(partition, _)| is_selected(partition));
        let (stored, missing): (Vec<_>, Vec<_>) = selected.partition(|(_, id)| self.replicas.contains(*id));
        if !missing.is_empty() {
            let numbers: Vec<String> = missing.iter().map(|(partition, _)| partition.to_string()).collect();
            let path = self.path.display();
            let numbers = numbers.join(", ");
            let message = format!("{path} has no replica of these partitions of topic {name}: {numbers}");
            let hint = "export them from the data directory of another server";
            if stored.is_empty() {
                return Err(Failure::new(Exit::NotFound, message).hint(hint));
            }
            self.verbosity.status(&format!("{message}; {hint}"));
        }
        let mut out = Output::new();
        let mut renderer = Renderer::new(format, args.raw.clone());
        renderer.begin(&mut out)?;
        for (partition, id) in stored {
            self.export_partition(name, partition, *id, &mut renderer, &mut out)?;
        }
        renderer.end(&mut out)?;
        out.flush()
    }

    /// Prints the intact records of a partition, and reports the others.
    fn export_partition(
        &self,
        topic: &TopicName,
        partition: u32,
        id: PartitionId,
        renderer: &mut Renderer,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let report = |what: &str| {
            report_damage(&format!("topic {topic} partition {partition}: {what}"), &self.is_damaged);
        };
        let report_missing = |from: Offset, until: Offset| {
            let last = until.prev().unwrap_or_default();
            report(&format!("the records at offsets {from} to {last} are missing"));
        };
        let StoredOffsets { log_start_offset, high_watermark, next_offset, transactions, .. } =
            match StoredOffsets::read(&self.storage, id) {
                Ok(offsets) => offsets,
                Err(error) => {
                    report(&error.to_string());
                    return Ok(());
                }
            };
        if high_watermark < next_offset {
            out.flush()?;
            self.verbosity.status(&format!(
                "topic {topic} partition {partition}: it is unknown whether the records from offset \
                 {high_watermark} on were committed"
            ));
        }
        if transactions.open().len() > 0 {
            let open = plural(transactions.open().len(), "open transaction");
            // Also with `--quiet`: their producers may have committed them.
            let _ = writeln!(
                stderr(),
                "not exported: topic {topic} partition {partition}: the records of {open}"
            );
        }
        let mut written = Ok(());
        let mut write = |batch: Batch, append_time: Timestamp, wanted: Range<Offset>| {
            if transactions.is_hidden(&batch) || transactions.is_open(&batch) {
                return ControlFlow::Continue(());
            }
            let batch = ConsumedBatch { topic: topic.clone(), partition, append_time, batch, wanted };
            match renderer.batch(out, &batch) {
                Ok(Ok(())) => ControlFlow::Continue(()),
                Ok(Err(_)) => {
                    let first = batch.wanted.start;
                    let last = batch.batch.last_offset();
                    report(&format!("not all records at offsets {first} to {last} can be decoded"));
                    ControlFlow::Continue(())
                }
                Err(failure) => {
                    written = Err(failure);
                    ControlFlow::Break(())
                }
            }
        };
        let mut report_file = |finding: Finding| report_finding(&finding, &self.is_damaged);
        // All records before this offset were printed, or reported as missing.
        let mut expected = log_start_offset;
        let mut in_stores: Vec<(Range<Offset>, &str)> = Vec::new();
        let mut write_part = |part: ArchivePart| match part {
            ArchivePart::Batch(stored, wanted) => {
                expected = wanted.end;
                write(stored.batch, stored.append_time, wanted)
            }
            ArchivePart::Missing(missing) => {
                expected = missing.end;
                report_missing(missing.start, missing.end);
                ControlFlow::Continue(())
            }
            ArchivePart::InStore(offsets, place) => {
                expected = offsets.end;
                let store = match place {
                    Place::Backup => "the backup from which the topic was restored",
                    Place::Local | Place::Remote { .. } => "the object store of the cluster",
                };
                match in_stores.last_mut() {
                    Some((last, last_store)) if last.end == offsets.start && *last_store == store => {
                        last.end = offsets.end;
                    }
                    _ => in_stores.push((offsets, store)),
                }
                ControlFlow::Continue(())
            }
        };
        let archive = self.storage.read_archive(id, &mut write_part, &mut report_file);
        for (Range { start, end }, store) in in_stores {
            let last = end.prev().unwrap_or_default();
            self.is_incomplete.set(true);
            // Also with `--quiet`, like damage.
            let _ = writeln!(
                stderr(),
                "not exported: topic {topic} partition {partition}: the records at offsets {start} to {last} are in {store}"
            );
        }
        match archive {
            Ok(ControlFlow::Continue(tail_start)) => expected = tail_start,
            Ok(ControlFlow::Break(())) => return written,
            Err(error) => report(&error.to_string()),
        }
        let aborted = LazyCell::new(|| self.aborted_in_tail(id));
        // Unlike the archive, the tail has no gaps.
        let mut write_entry = |entry: Entry| {
            if entry.kind != EntryKind::Batch || entry.next_offset() <= expected {
                return ControlFlow::Continue(());
            }
            // The verification of the file reports a malformed batch.
            let Ok(batch) = entry.to_batch() else { return ControlFlow::Continue(()) };
            if entry.base_offset > expected {
                report_missing(expected, entry.base_offset);
            }
            let wanted = entry.base_offset.max(expected)..entry.next_offset();
            expected = wanted.end;
            if batch.is_transactional() && aborted.contains(&entry.base_offset) {
                return ControlFlow::Continue(());
            }
            write(batch, entry.append_time, wanted)
        };
        let read = self.storage.read_entries(id, &mut write_entry, &mut report_file);
        written?;
        if let Err(error) = read {
            report(&error.to_string());
        }
        let end = next_offset.max(high_watermark);
        if expected < end {
            report_missing(expected, end);
        }
        Ok(())
    }

    /// The base offsets of the aborted batches in the segments of a partition. Its checkpoint only knows those after the
    /// archive, but segments also stand in for archive files that are not on this disk.
    fn aborted_in_tail(&self, id: PartitionId) -> BTreeSet<Offset> {
        let mut open = BTreeMap::<_, Vec<Offset>>::new();
        let mut aborted = BTreeSet::new();
        let mut note = |entry: Entry| {
            let batch = entry.to_batch().ok().filter(|_| entry.kind == EntryKind::Batch);
            if let Some(marker) = batch.as_ref().and_then(Batch::marker) {
                let ended = open.remove(&marker.producer).unwrap_or_default();
                if marker.outcome == TransactionOutcome::Abort {
                    aborted.extend(ended);
                }
            } else if let Some((producer, ..)) =
                batch.filter(Batch::is_transactional).and_then(|batch| batch.producer())
            {
                open.entry(producer).or_default().push(entry.base_offset);
            }
            ControlFlow::Continue(())
        };
        // The export itself reports errors and damage.
        drop(self.storage.read_entries(id, &mut note, &mut |_| {}));
        aborted
    }

    fn unknown_topic(&self, topic: &TopicName) -> Failure {
        let path = self.path.display();
        let known = self.metadata.topics().filter(|(_, topic)| !topic.is_internal()).map(|(name, _)| name);
        let hint =
            format!("`varve export {path}` lists its topics; a server that was stopped later may have more");
        Failure::new(Exit::NotFound, format!("{path} has no topic {topic}"))
            .hint(hint)
            .did_you_mean(topic.as_str(), known)
    }
}

fn no_data_directory(path: &Path, nested: &[PathBuf]) -> Failure {
    if nested.is_empty() {
        let failure = Failure::new(Exit::NotFound, format!("{} is not a data directory", path.display()));
        return failure.hint("use the --data-dir of a server");
    }
    let nested: Vec<String> = nested.iter().map(|dir| dir.display().to_string()).collect();
    Failure::usage(format!("{} contains the data directories of several servers", path.display()))
        .hint(format!("use one of them: {}", nested.join(", ")))
}

/// Prints damage to standard error, also with `--quiet`.
fn report_damage(what: &str, is_damaged: &Cell<bool>) {
    is_damaged.set(true);
    // `eprintln` would panic if the terminal is closed.
    let _ = writeln!(stderr(), "damage: {}", one_line(what));
}

fn report_finding(finding: &Finding, is_damaged: &Cell<bool>) {
    if finding.severity == Severity::Damage {
        let Finding { file, position, what, .. } = finding;
        report_damage(&format!("{} at {position}: {what}", file.display()), is_damaged);
    }
}

/// A topic in the list.
#[derive(Debug, Serialize)]
struct TopicRow<'a> {
    name: &'a str,
    partitions: usize,
    replication_factor: u32,
    settings: &'a TopicSettings,
    /// The partitions with a replica in the directory.
    replicas: Vec<ReplicaRow>,
}

#[derive(Debug, Serialize)]
struct ReplicaRow {
    partition: u32,
    log_start_offset: u64,
    high_watermark: u64,
    end_offset: u64,
    term: u64,
}

fn write_tables(out: &mut Output, rows: &[TopicRow<'_>]) -> Result<(), Failure> {
    let mut topics = Table::new(&[Text("TOPIC"), Number("PARTITIONS"), Number("REPLICAS"), Text("SETTINGS")]);
    let mut replicas = Table::new(&[
        Text("TOPIC"),
        Number("PARTITION"),
        Number("START"),
        Number("COMMITTED"),
        Number("END"),
        Number("TERM"),
    ]);
    for row in rows {
        topics.row([
            row.name.to_owned(),
            row.partitions.to_string(),
            row.replication_factor.to_string(),
            setting_flags(row.settings),
        ]);
        for replica in &row.replicas {
            replicas.row([
                row.name.to_owned(),
                replica.partition.to_string(),
                replica.log_start_offset.to_string(),
                replica.high_watermark.to_string(),
                replica.end_offset.to_string(),
                replica.term.to_string(),
            ]);
        }
    }
    topics.write(out)?;
    out.line("")?;
    replicas.write(out)
}

/// The flags with which `varve topic create` creates a topic with these settings.
fn setting_flags(settings: &TopicSettings) -> String {
    let time = |flag: &str, ms: Option<u64>| {
        ms.map(|ms| format!("--{flag} {}", human_duration(Duration::from_millis(ms))))
    };
    let flags = [
        settings.retention_bytes.map(|bytes| format!("--retention-bytes {bytes}")),
        time("retention-age", settings.retention_ms),
        settings.segment_bytes.map(|bytes| format!("--segment-bytes {bytes}")),
        settings.record_bytes_max.map(|bytes| format!("--record-bytes-max {bytes}")),
        settings.cleanup_policy.map(|policy| format!("--cleanup-policy {}", policy.name())),
        time("min-compaction-lag", settings.min_compaction_lag_ms),
        time("max-compaction-lag", settings.max_compaction_lag_ms),
        settings
            .min_cleanable_dirty_ratio
            .map(|ratio| format!("--min-cleanable-dirty-ratio {}", ratio.get())),
        time("delete-retention", settings.delete_retention_ms),
        time("segment-age", settings.segment_ms),
        settings.remote_storage.map(|is_on| format!("--remote-storage={is_on}")),
        time("local-retention", settings.local_retention_ms),
        settings.local_retention_bytes.map(|bytes| format!("--local-retention-bytes {bytes}")),
    ];
    flags.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_as_flags() {
        assert_eq!(setting_flags(&TopicSettings::default()), "");
        let settings = TopicSettings {
            retention_bytes: Some(0),
            retention_ms: Some(5_400_000),
            ..TopicSettings::default()
        };
        assert_eq!(setting_flags(&settings), "--retention-bytes 0 --retention-age 1h30m");
    }
}
