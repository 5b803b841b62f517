//! Decides which files of a partition a backup reuses, and what it uploads. It does no I/O.

use std::ops::Range;

use varve_replica::{ArchivedLog, FILE_BYTES_MAX, FILES_MAX, FileEntry, Place};
use varve_types::Offset;

/// This many small files at the end are built again as one. Otherwise each run would add a file for ever.
const SMALL_FILES_MAX: usize = 16;

/// From this many on, previous files are not reused if they are small on average: fewer ones can replace them.
const PREVIOUS_FILES_MAX: usize = FILES_MAX / 10 * 9;

/// How a backup gets all records of a partition. The ranges of `stored` and `uploads` do not overlap.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The files that the store has, in order.
    pub(super) stored: Vec<FileEntry>,
    /// What it lacks, in order.
    pub(super) uploads: Vec<Upload>,
    /// The offset after the last record.
    pub(super) end: Offset,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Upload {
    /// A file of the archive. The backup uses it from `start` on.
    File { file: FileEntry, start: Offset },
    /// Records after the archive, in as many files as they need.
    Tail(Range<Offset>),
}

/// Plans the backup of the records before `goal`, which is a batch border and not in the compacted part. The plan ends
/// later if a file or the log start does.
///
/// `archive` is the log of a mark. `previous` are files of an earlier run that end by `goal`, in order, and of the same history.
pub(super) fn plan(
    archive: &ArchivedLog,
    goal: Offset,
    previous: &[FileEntry],
    is_stored: impl Fn(&FileEntry) -> bool,
) -> Plan {
    let mut previous: Vec<FileEntry> = previous.iter().copied().filter(&is_stored).collect();
    let is_small_in_tail = |file: &&FileEntry| {
        file.size_bytes < FILE_BYTES_MAX / 2 && file.start >= archive.end() && file.end <= goal
    };
    let small = previous.iter().rev().take_while(is_small_in_tail).count();
    if small >= SMALL_FILES_MAX {
        previous.truncate(previous.len() - small);
    }
    let size_bytes = previous.iter().fold(0, |sum, file| file.size_bytes.saturating_add(sum));
    if previous.len() >= PREVIOUS_FILES_MAX && size_bytes / (previous.len() as u64) < FILE_BYTES_MAX / 2 {
        previous.clear();
    }

    let mut plan = Plan { end: archive.log_start(), ..Plan::default() };
    while plan.end < goal {
        let position = plan.end;
        // The log start may be inside a batch, where a file cannot be clipped. The log itself hides earlier records.
        let start = |file: &FileEntry| if position == archive.log_start() { file.start } else { position };
        let reusable = first_ending_after(&previous, position);
        plan.end = match (reusable, first_ending_after(archive.files(), position)) {
            // Previous files may have records of the compacted part that were removed since.
            (Some(file), _) if file.start <= position && position >= archive.clean_end() => {
                plan.stored.push(FileEntry { start: start(&file), ..file });
                file.end
            }
            (_, Some(file)) if file.start <= position => {
                match is_stored(&file) {
                    true => plan.stored.push(FileEntry { start: start(&file), place: Place::Backup, ..file }),
                    false => plan.uploads.push(Upload::File { file, start: start(&file) }),
                }
                file.end
            }
            // The archive has no file for a range without records.
            (_, Some(file)) => file.start,
            (_, None) if position < archive.end() => archive.end(),
            (_, None) => {
                let end = reusable.map_or(goal, |file| file.start.min(goal));
                plan.uploads.push(Upload::Tail(position..end));
                end
            }
        };
    }
    plan
}

fn first_ending_after(files: &[FileEntry], offset: Offset) -> Option<FileEntry> {
    files.get(files.partition_point(|file| file.end <= offset)).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use varve_replica::FileName;
    use varve_types::Timestamp;

    use super::*;

    /// A partition with one record in each batch, and its backup store.
    #[derive(Default)]
    struct Model {
        /// The offsets of the records that the partition has.
        records: BTreeSet<u64>,
        log_start: u64,
        clean_end: u64,
        archive_end: u64,
        end: u64,
        archive: Vec<FileEntry>,
        contents: BTreeMap<FileName, Vec<u64>>,
        store: BTreeSet<FileName>,
        previous: Vec<FileEntry>,
    }

    impl Model {
        fn build(&mut self, range: Range<u64>) -> FileEntry {
            let records: Vec<u64> = self.records.range(range.clone()).copied().collect();
            let name = FileName::of(format!("{range:?} {records:?}").as_bytes());
            self.contents.insert(name, records);
            FileEntry {
                name,
                place: Place::Local,
                size_bytes: 1,
                start: range.start.into(),
                end: range.end.into(),
                version: 0,
                record_count: 1,
                first_append_time: Timestamp::default(),
                last_append_time: Timestamp::default(),
                max_create_time: Timestamp::default(),
                oldest_deletion: None,
            }
        }

        fn append(&mut self, count: u64) {
            self.records.extend(self.end..self.end + count);
            self.end += count;
        }

        fn move_to_archive(&mut self, count: u64) {
            let range = self.archive_end..self.end.min(self.archive_end + count);
            self.archive_end = range.end;
            if !range.is_empty() {
                let file = self.build(range);
                self.archive.push(file);
            }
        }

        /// Removes each `nth` record of the archive, and the files that become empty.
        fn compact(&mut self, nth: u64) {
            self.clean_end = self.archive_end;
            self.records.retain(|offset| *offset >= self.clean_end || offset % nth != 0);
            for old in std::mem::take(&mut self.archive) {
                let new = self.build(old.start.get()..old.end.get());
                self.archive.extend((!self.contents[&new.name].is_empty()).then_some(new));
            }
        }

        fn trim(&mut self, count: u64) {
            self.log_start = self.end.min(self.log_start + count);
            self.archive_end = self.archive_end.max(self.log_start);
            self.records.retain(|offset| *offset >= self.log_start);
        }

        /// Runs a backup that fails after `uploads_max`. Checks it if it is complete. Returns the ranges that it has
        /// uploaded.
        fn back_up(&mut self, uploads_max: usize) -> Vec<(u64, u64)> {
            let log_start = self.log_start.into();
            let files = self.archive.clone();
            let archive = ArchivedLog::new(log_start, self.archive_end.into(), self.clean_end.into(), files);
            let is_stored = |file: &FileEntry| self.store.contains(&file.name);
            let Plan { stored: mut files, uploads, end } =
                plan(&archive.unwrap(), self.end.into(), &self.previous, is_stored);
            let is_complete = uploads.len() <= uploads_max;
            let mut uploaded = Vec::new();
            for upload in uploads.into_iter().take(uploads_max) {
                let file = match upload {
                    Upload::File { file, start } => FileEntry { start, ..file },
                    Upload::Tail(range) => {
                        assert!(range.start.get() >= self.archive_end && !range.is_empty());
                        self.build(range.start.get()..range.end.get())
                    }
                };
                self.store.insert(file.name);
                uploaded.push((file.start.get(), file.end.get()));
                files.push(file);
            }
            files.sort_by_key(|file| file.start);
            self.previous =
                ArchivedLog::new(log_start, end, Offset::default(), files).unwrap().files().to_vec();
            if is_complete {
                let mut restored: Vec<&u64> = Vec::new();
                for file in &self.previous {
                    assert!(self.store.contains(&file.name));
                    let visible = file.start.get().max(self.log_start)..file.end.get();
                    restored.extend(self.contents[&file.name].iter().filter(|at| visible.contains(*at)));
                }
                assert_eq!(restored, Vec::from_iter(&self.records));
                assert_eq!(end.get(), self.end);
            }
            uploaded
        }
    }

    proptest! {
        #[test]
        fn backup_has_exactly_the_records(steps in prop::collection::vec((0..9, 1..12_u64), 0..60)) {
            let mut model = Model::default();
            for (step, number) in steps {
                match step {
                    0 | 1 => model.append(number),
                    2 | 3 => model.move_to_archive(number),
                    4 => model.compact(number),
                    5 => model.trim(number / 2),
                    6 => model.store.retain(|name| u64::from(name.0[0]) % 12 != number),
                    7 => drop(model.back_up(number as usize % 3)),
                    _ => drop(model.back_up(usize::MAX)),
                }
            }
            model.back_up(usize::MAX);
            // This one may merge small files.
            model.back_up(usize::MAX);
            prop_assert!(model.back_up(usize::MAX).is_empty());
        }
    }

    #[test]
    fn records_that_moved_to_the_archive_are_not_uploaded_again() {
        let mut model = Model::default();
        model.append(10);
        assert_eq!(model.back_up(usize::MAX), [(0, 10)]);
        model.append(10);
        model.move_to_archive(6);
        model.move_to_archive(6);
        assert_eq!(model.back_up(usize::MAX), [(10, 12), (12, 20)]);
    }

    #[test]
    fn only_the_records_of_a_lost_file_are_uploaded_again() {
        let mut model = Model::default();
        for _ in 0..3 {
            model.append(10);
            model.back_up(usize::MAX);
        }
        model.store.remove(&model.previous[1].name);
        assert_eq!(model.back_up(usize::MAX), [(10, 20)]);
    }

    #[test]
    fn many_files_are_only_replaced_if_they_are_small() {
        let file = Model::default().build(0..1);
        let count = PREVIOUS_FILES_MAX as u64;
        let archive = ArchivedLog::new(0.into(), 0.into(), 0.into(), Vec::new()).unwrap();
        for (size_bytes, reused) in [(FILE_BYTES_MAX, PREVIOUS_FILES_MAX), (1, 0)] {
            let at =
                |start: u64| FileEntry { start: start.into(), end: (start + 1).into(), size_bytes, ..file };
            let mut previous: Vec<FileEntry> = (0..count).map(at).collect();
            previous.last_mut().unwrap().size_bytes = FILE_BYTES_MAX;
            assert_eq!(plan(&archive, count.into(), &previous, |_| true).stored.len(), reused);
        }
    }

    #[test]
    fn small_files_do_not_pile_up() {
        let mut model = Model::default();
        for _ in 0..100 {
            model.append(1);
            model.back_up(usize::MAX);
            assert!(model.previous.len() <= SMALL_FILES_MAX);
        }
    }
}
