//! Runs passes on a partition in memory, and compares what a reader sees with the uncompacted log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use varve_archive::{
    ArchivedLog, Cleanable, CompactionLimits, CompactionPolicy, FILES_MAX, FileEntry, FileName, FileReader,
    FormatError, Manifest, ManifestChange, Pass, PassIo, Place, Step, StoredBatch,
};
use varve_types::{
    BatchBuilder, Compression, HeaderRef, Index, Limits, Offset, PartitionId, Record, Term, Timestamp,
};

const PARTITION: PartitionId = PartitionId::new(7);
const RETENTION_MS: u64 = 100;

/// A record to append.
#[derive(Clone, Copy, Debug)]
enum Write {
    Put(u32),
    Delete(u32),
    /// Without a value either, which does not make it a deletion.
    Keyless,
}

use Write::{Delete, Keyless, Put};

struct Partition {
    policy: CompactionPolicy,
    limits: CompactionLimits,
    now: Timestamp,
    log_start: Offset,
    /// All batches that were ever appended.
    log: Vec<StoredBatch>,
    /// Their records, at the index of their offset.
    records: Vec<Record>,
    /// When each record below the manifest's `clean_end` became clean.
    compacted_at: Vec<Timestamp>,
    /// The highest end that a pass was allowed to clean.
    cleanable_end: Offset,
    /// When the newest pass was planned.
    planned_at: Timestamp,
    manifest: Manifest,
    files: BTreeMap<FileName, Bytes>,
    new_file: Vec<u8>,
    changes: Vec<ManifestChange>,
    tail_batches_read: usize,
    /// What all passes have read and written.
    bytes_processed: u64,
}

impl PassIo for Partition {
    type Error = Box<dyn std::error::Error>;

    fn read_file<T>(
        &mut self,
        file: &FileEntry,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, Self::Error> {
        Ok(read(&self.open(file))?)
    }

    /// Returns few batches, so that trims and the end of a pass can come between any of them.
    fn read_tail(&mut self, from: Offset, until: Offset, _: usize) -> Result<Vec<StoredBatch>, Self::Error> {
        assert!(from >= self.manifest.end(), "the tail below the archive's end may be deleted");
        let batches: Vec<_> = self.batches(from.max(self.log_start), until).take(3).cloned().collect();
        self.tail_batches_read += batches.len();
        Ok(batches)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Self::Error> {
        self.new_file.extend_from_slice(bytes);
        Ok(())
    }
}

impl Partition {
    /// Any dirty record makes a compaction due.
    fn new() -> Self {
        Self {
            policy: CompactionPolicy {
                dirty_ratio: 0.0,
                delete_retention_ms: RETENTION_MS,
                ..CompactionPolicy::default()
            },
            limits: CompactionLimits::default(),
            now: Timestamp::default(),
            log_start: Offset::default(),
            log: Vec::new(),
            records: Vec::new(),
            compacted_at: Vec::new(),
            cleanable_end: Offset::default(),
            planned_at: Timestamp::default(),
            manifest: Manifest::default(),
            files: BTreeMap::new(),
            new_file: Vec::new(),
            changes: Vec::new(),
            tail_batches_read: 0,
            bytes_processed: 0,
        }
    }

    fn end(&self) -> Offset {
        Offset::new(self.records.len() as u64)
    }

    fn append(&mut self, writes: impl IntoIterator<Item = Write>) {
        self.append_compressed(writes, Compression::None);
    }

    fn append_compressed(&mut self, writes: impl IntoIterator<Item = Write>, compression: Compression) {
        let mut builder = BatchBuilder::new(compression);
        for (offset, write) in (self.end().get()..).zip(writes) {
            let text = format!("{offset:040}");
            let (key, value) = match write {
                Put(key) => (Some(key.to_be_bytes()), Some(text.as_bytes())),
                Delete(key) => (Some(key.to_be_bytes()), None),
                Keyless => (None, None),
            };
            let headers = [HeaderRef { name: "offset", value: Some(&text.as_bytes()[36..]) }];
            let create_time = Timestamp::new(offset as i64 * 7 % 13);
            builder.push(create_time, key.as_ref().map(|key| &key[..]), value, &headers).unwrap();
        }
        let batch = builder.build().unwrap().with_base_offset(self.end());
        let stored = StoredBatch { term: Term::new(self.log.len() as u64), append_time: self.now, batch };
        self.records.extend(records_of(&stored));
        self.log.push(stored);
    }

    fn wait(&mut self, ms: u64) {
        self.now = Timestamp::new(self.now.get() + ms as i64);
    }

    fn trim(&mut self, log_start: Offset) {
        self.log_start = self.log_start.max(log_start);
        self.manifest.trim(self.log_start);
    }

    /// Replaces the partition with one that has imported its archive, with these changes of each file.
    fn import(&mut self, end: Offset, change: impl Fn(&FileEntry) -> FileEntry) {
        let files = self.manifest.files().iter().map(change).collect();
        let log =
            ArchivedLog::new(self.log_start, self.manifest.end(), self.manifest.clean_end(), files).unwrap();
        self.manifest = Manifest::default();
        self.manifest.import(&log.cut(end, self.now));
        self.log.retain(|stored| stored.batch.base_offset() < end);
        self.records.truncate(end.get() as usize);
    }

    fn batches(&self, from: Offset, until: Offset) -> impl Iterator<Item = &StoredBatch> {
        let overlaps = move |stored: &&StoredBatch| {
            stored.batch.last_offset() >= from && stored.batch.base_offset() < until
        };
        self.log.iter().filter(overlaps)
    }

    fn open(&self, file: &FileEntry) -> FileReader {
        FileReader::open(Arc::new(self.files[&file.name].clone()), file).unwrap()
    }

    fn oldest_dirty(&self) -> Option<Timestamp> {
        let mut dirty = self.batches(self.manifest.clean_end().max(self.log_start), self.end());
        dirty.next().map(|stored| stored.append_time)
    }

    fn plan_merge(&mut self) -> Option<Pass> {
        self.new_file.clear();
        Pass::merge(&self.manifest, PARTITION, self.log_start, &self.limits)
    }

    fn plan_erasure(&mut self) -> Option<Pass> {
        self.new_file.clear();
        Pass::erase(&self.manifest, PARTITION, self.log_start, self.end(), &self.limits)
    }

    /// Merges files if that is due.
    fn merge(&mut self) {
        if let Some(mut pass) = self.plan_merge() {
            while self.step(&mut pass) {}
        }
    }

    /// Does what the leader does in each of its rounds.
    fn round(&mut self) {
        let age_ms = self.policy.cleanable_age_ms(self.oldest_dirty(), self.now) as i64;
        let young = self.log.iter().find(|stored| self.now.get() - stored.append_time.get() < age_ms);
        self.run_until(young.map_or(self.end(), |stored| stored.batch.base_offset()));
        self.merge();
    }

    fn bytes_produced(&self) -> u64 {
        self.log.iter().map(|stored| stored.batch.size_bytes() as u64).sum()
    }

    fn plan(&mut self, end: Offset) -> Option<Pass> {
        let tail = self.batches(self.manifest.end().max(self.log_start), end);
        let cleanable = Cleanable {
            partition: PARTITION,
            log_start: self.log_start,
            end,
            tail_bytes: tail.map(|stored| stored.batch.size_bytes() as u64).sum(),
            oldest_dirty: self.oldest_dirty(),
            append_time: self.now,
            retention_time: self.now,
        };
        self.new_file.clear();
        self.planned_at = self.now;
        self.cleanable_end = self.cleanable_end.max(end);
        Pass::plan(&self.manifest, &cleanable, &self.policy, &self.limits)
    }

    /// Does one step, and commits its change. Returns false at the end of the pass.
    fn step(&mut self, pass: &mut Pass) -> bool {
        let before = pass.progress();
        let step = pass.advance(self).unwrap();
        assert!((before..=1.0).contains(&pass.progress()));
        match step {
            Step::Worked { bytes } => self.bytes_processed += bytes,
            Step::Change(change) => self.commit(change),
            Step::Done => {
                assert!(self.new_file.is_empty());
                assert_eq!(pass.progress(), 1.0);
                return false;
            }
        }
        true
    }

    fn commit(&mut self, change: ManifestChange) {
        let bytes = Bytes::from(std::mem::take(&mut self.new_file));
        assert_eq!(bytes.len() as u64, change.file.map_or(0, |file| file.size_bytes));
        if let Some(file) = &change.file {
            self.files.insert(file.name, bytes);
            let is_too_large = file.size_bytes > self.limits.file_bytes;
            assert!(!is_too_large || self.read(file).len() == 1, "{file:?} is too large");
        }
        assert_eq!(ManifestChange::decode(change.encode()).as_ref(), Some(&change));
        assert!(self.manifest.apply(&change), "{change:?} does not apply to {:?}", self.manifest);
        self.manifest.trim(self.log_start);
        self.compacted_at.resize(self.manifest.clean_end().get() as usize, self.planned_at);
        self.changes.push(change);
        self.check();
    }

    /// Runs one pass up to `end`, if one is due.
    fn run_until(&mut self, end: Offset) -> bool {
        let Some(mut pass) = self.plan(end) else { return false };
        let version = self.manifest.version();
        while self.step(&mut pass) {}
        assert!(self.manifest.version() > version, "the pass has changed nothing");
        true
    }

    fn run(&mut self) -> bool {
        self.run_until(self.end())
    }

    /// Runs passes until none is due, and checks that nothing is left to remove. Returns their number.
    fn settle(&mut self) -> usize {
        self.policy.dirty_ratio = 0.0;
        let max_lag_ms = std::mem::take(&mut self.policy.max_lag_ms);
        let passes = (0..1000).find(|_| !self.run()).expect("passes do not end");
        self.policy.max_lag_ms = max_lag_ms;
        assert_eq!(self.offsets(), self.required());
        passes
    }

    fn read(&self, file: &FileEntry) -> Vec<StoredBatch> {
        let batches = self.open(file).read_for_compaction(file.start, usize::MAX).unwrap();
        batches.into_iter().map(|(stored, _)| stored).collect()
    }

    /// The offsets that a reader sees. Checks that their records are unchanged.
    fn offsets(&self) -> Vec<u64> {
        let mut offsets = Vec::new();
        for stored in self.manifest.files().iter().flat_map(|file| self.read(file)) {
            let original = self.batches(stored.batch.base_offset(), self.end()).next().unwrap();
            assert_eq!((stored.term, stored.append_time), (original.term, original.append_time));
            let may_be_split = original.batch.size_bytes() > self.limits.batch_bytes;
            assert!(may_be_split || stored.batch.last_offset() == original.batch.last_offset());
            for record in records_of(&stored) {
                assert_eq!(record, self.records[record.offset.get() as usize]);
                offsets.push(record.offset.get());
            }
        }
        offsets.extend(self.manifest.end().get()..self.end().get());
        offsets.retain(|offset| *offset >= self.log_start.get());
        offsets
    }

    /// The offsets that no pass may have removed.
    fn required(&self) -> Vec<u64> {
        let records = &self.records[self.log_start.get() as usize..];
        let cleanable = records.iter().filter(|record| record.offset < self.cleanable_end);
        let newest: BTreeMap<_, _> = cleanable.map(|record| (&record.key, record.offset)).collect();
        let is_required = |record: &&Record| {
            record.key.is_none()
                || record.offset >= self.cleanable_end
                || record.offset.next() == self.end()
                || (newest[&record.key] == record.offset && !self.is_expired_deletion(record))
        };
        records.iter().filter(is_required).map(|record| record.offset.get()).collect()
    }

    fn is_expired_deletion(&self, record: &Record) -> bool {
        let age_ms = self.compacted_at.get(record.offset.get() as usize).map(|at| self.now.get() - at.get());
        record.value.is_none()
            && age_ms.is_some_and(|age_ms| age_ms as u64 >= self.policy.delete_retention_ms)
    }

    /// Checks what must hold after every change.
    fn check(&self) {
        let offsets = self.offsets();
        assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
        for offset in self.required() {
            assert!(offsets.binary_search(&offset).is_ok(), "record {offset} is lost");
        }
        // Only the newest clean record of a key may be left. Otherwise an old value would outlive its deletion.
        let mut keys = BTreeSet::new();
        for record in self.records[..self.manifest.clean_end().get() as usize].iter().rev() {
            let is_older = record.key.as_ref().is_some_and(|key| !keys.insert(key));
            let is_visible = offsets.binary_search(&record.offset.get()).is_ok();
            assert!(!(is_older && is_visible), "record {} is clean but superseded", record.offset);
        }
    }

    fn file_names(&self) -> Vec<FileName> {
        self.manifest.files().iter().map(|file| file.name).collect()
    }
}

fn records_of(stored: &StoredBatch) -> impl Iterator<Item = Record> + use<> {
    stored.batch.records(&Limits::default()).unwrap().into_owned().map(Result::unwrap)
}

#[derive(Clone, Debug)]
enum Event {
    Append(Vec<Write>, Compression),
    Wait(u64),
    Trim(prop::sample::Index),
    /// Abandons the running pass, and plans one that leaves out the last batches.
    Plan {
        active_batches: usize,
        dirty_ratio: f64,
    },
    /// These abandon the running pass too.
    PlanMerge,
    PlanErasure,
    Steps(usize),
}

fn event(keys: u32) -> impl Strategy<Value = Event> {
    let write =
        prop_oneof![12 => (0..keys).prop_map(Put), 5 => (0..keys).prop_map(Delete), 1 => Just(Keyless)];
    let compression = prop_oneof![
        8 => Just(Compression::None),
        1 => prop::sample::select(&[Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]),
    ];
    let plan = (prop_oneof![3 => Just(0), 1 => 0..8usize], prop::sample::select(&[0.0, 0.5, 0.99]));
    prop_oneof![
        10 => (prop::collection::vec(write, 1..7), compression).prop_map(|(writes, codec)| Event::Append(writes, codec)),
        3 => (0..RETENTION_MS).prop_map(Event::Wait),
        1 => any::<prop::sample::Index>().prop_map(Event::Trim),
        4 => plan.prop_map(|(active_batches, dirty_ratio)| Event::Plan { active_batches, dirty_ratio }),
        1 => Just(Event::PlanMerge),
        1 => Just(Event::PlanErasure),
        8 => prop_oneof![1..12usize, 1..200usize].prop_map(Event::Steps),
    ]
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let of = |keys| prop::collection::vec(event(keys), 1..80);
    prop_oneof![of(3), of(12), of(60)]
}

fn limits() -> impl Strategy<Value = CompactionLimits> {
    let memory_bytes = prop::sample::select(&[8, 256, 1024, 1 << 20]);
    let file_bytes = prop::sample::select(&[1, 1500, 6000, 1 << 20]);
    let copy_bytes = prop::sample::select(&[1, 1000]);
    (memory_bytes, file_bytes, copy_bytes).prop_map(|(memory_bytes, file_bytes, copy_bytes)| {
        CompactionLimits { memory_bytes, file_bytes, copy_bytes, ..CompactionLimits::default() }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn readers_see_the_newest_record_of_each_key_whatever_interrupts_a_pass(
        events in events(),
        limits in limits(),
        retention_ms in prop::sample::select(&[0, RETENTION_MS]),
    ) {
        let mut partition = Partition::new();
        partition.limits = limits;
        partition.policy.delete_retention_ms = retention_ms;
        let mut pass = None;
        for event in events {
            match event {
                Event::Append(writes, compression) => partition.append_compressed(writes, compression),
                Event::Wait(ms) => partition.wait(ms),
                Event::Trim(index) => partition.trim(Offset::new(index.index(partition.records.len() + 1) as u64)),
                Event::Plan { active_batches, dirty_ratio } => {
                    let last = partition.log.iter().rev().nth(active_batches);
                    let end = last.map_or(Offset::default(), |stored| stored.batch.last_offset().next());
                    partition.policy.dirty_ratio = dirty_ratio;
                    pass = partition.plan(end);
                }
                Event::PlanMerge => pass = partition.plan_merge(),
                Event::PlanErasure => pass = partition.plan_erasure(),
                Event::Steps(count) => {
                    for _ in 0..count {
                        pass = pass.and_then(|mut pass| partition.step(&mut pass).then_some(pass));
                    }
                }
            }
        }
        partition.settle();
        partition.wait(RETENTION_MS);
        partition.settle();
    }

    #[test]
    fn records_outside_the_entry_of_a_file_neither_return_nor_replace_others(
        before in prop::collection::vec(0..6u32, 1..20),
        after in prop::collection::vec(0..6u32, 0..6),
        borders in any::<[prop::sample::Index; 2]>(),
        limits in limits(),
        is_clean in any::<bool>(),
    ) {
        let mut partition = Partition::new();
        partition.limits = CompactionLimits { copy_bytes: 0, ..limits };
        if is_clean {
            // Distinct keys, so that the cut uncovers no record that was removed.
            (0..before.len() as u32).for_each(|key| partition.append([Put(key)]));
            partition.settle();
        } else {
            before.iter().for_each(|key| partition.append([Put(*key)]));
            partition.policy.dirty_ratio = f64::INFINITY;
            while partition.run() {}
        }
        let end = borders[0].index(before.len()) + 1;
        let start = Offset::new(borders[1].index(end) as u64);
        partition.trim(start);
        partition.import(Offset::new(end as u64), |file| FileEntry { start: file.start.max(start), ..*file });
        after.iter().for_each(|key| partition.append([Put(*key)]));
        partition.settle();
    }
}

#[test]
fn a_file_in_a_store_prevents_compaction_but_not_copies() {
    let mut partition = clean_partition();
    partition.import(partition.end(), |file| FileEntry { place: Place::Backup, ..*file });
    partition.files.clear();
    partition.policy.dirty_ratio = 0.0;
    partition.append([Put(1)]);
    assert!(!partition.run());
    partition.limits.copy_bytes = 0;
    let mut pass = partition.plan(partition.end()).unwrap();
    let change = (0..10).find_map(|_| match pass.advance(&mut partition).unwrap() {
        Step::Change(change) => Some((change.start, change.clean_end)),
        Step::Worked { .. } | Step::Done => None,
    });
    assert_eq!(change, Some((Offset::new(100), Offset::new(0))));
}

/// A partition with 100 clean records, and Kafka's default ratio.
fn clean_partition() -> Partition {
    let mut partition = Partition::new();
    partition.append((0..100).map(Put));
    partition.settle();
    partition.policy.dirty_ratio = 0.5;
    partition
}

#[test]
fn nothing_is_due_without_cleanable_records() {
    let mut partition = Partition::new();
    partition.policy.max_lag_ms = 0;
    partition.limits.copy_bytes = 0;
    assert!(!partition.run());
    partition.append([Put(1), Put(1)]);
    assert!(!partition.run_until(Offset::new(0)));
    partition.trim(Offset::new(2));
    assert!(!partition.run());
}

#[test]
fn the_dirty_ratio_makes_a_compaction_due() {
    let mut partition = clean_partition();
    partition.append((0..60).map(Put));
    assert!(!partition.run());
    partition.append((0..100).map(Put));
    assert!(partition.run());
    assert_eq!(partition.offsets(), Vec::from_iter(160..260));
    assert!(!partition.run());
}

#[test]
fn the_maximum_lag_makes_a_compaction_due() {
    let mut partition = clean_partition();
    partition.policy.max_lag_ms = 1000;
    partition.append([Put(0)]);
    partition.wait(999);
    assert!(!partition.run());
    partition.wait(1);
    assert!(!partition.run_until(Offset::new(100)), "the late record is not cleanable");
    assert!(partition.run());
    assert_eq!(partition.offsets(), Vec::from_iter(1..101));
}

#[test]
fn a_deletion_expires_after_its_first_compaction_and_later_passes_do_not_renew_it() {
    let mut partition = Partition::new();
    partition.append([Put(1), Delete(1), Put(2), Put(3)]);
    partition.wait(10 * RETENTION_MS);
    partition.settle();
    partition.wait(RETENTION_MS - 1);
    partition.append([Put(2)]);
    partition.settle();
    assert_eq!(partition.offsets(), [1, 3, 4]);
    partition.wait(1);
    partition.append([Put(4)]);
    assert!(partition.run());
    assert_eq!(partition.offsets(), [3, 4, 5]);
}

#[test]
fn an_expired_deletion_waits_for_another_pass_and_then_starts_one_that_leaves_the_dirty_records() {
    for (max_lag_ms, wait_ms) in [(u64::MAX, RETENTION_MS), (10, 10)] {
        let mut partition = Partition::new();
        partition.append([Delete(1), Put(2)]);
        partition.settle();
        partition.policy = CompactionPolicy { dirty_ratio: 1.0, max_lag_ms, ..partition.policy };
        partition.wait(RETENTION_MS + wait_ms - 1);
        partition.append([Delete(2)]);
        assert!(!partition.run());
        partition.wait(1);
        assert!(partition.run());
        assert_eq!(partition.offsets(), [1, 2]);
        assert_eq!(partition.manifest.clean_end(), Offset::new(2));
    }
}

/// A partition with 400 keys, in which one key is updated and one is deleted in each round.
fn with_steady_deletions(
    policy: CompactionPolicy,
    rounds: u32,
    mut check: impl FnMut(&Partition),
) -> Partition {
    const KEYS: u32 = 400;
    let mut partition = Partition::new();
    partition.append((0..KEYS).map(Put));
    partition.settle();
    partition.policy = policy;
    for round in 0..rounds {
        partition
            .append([Put(round * 7 % KEYS), Delete((round * 7 + KEYS - 21) % KEYS + KEYS * (round % 2))]);
        partition.wait(ROUND_MS);
        partition.round();
        check(&partition);
    }
    partition
}

const ROUND_MS: u64 = 10;

#[test]
fn steady_deletions_cost_a_small_multiple_of_the_produced_bytes_over_many_retentions() {
    let policy =
        CompactionPolicy { delete_retention_ms: RETENTION_MS, segment_ms: 20, ..CompactionPolicy::default() };
    let partition = with_steady_deletions(policy, 1000, |partition| {
        let multiple = partition.bytes_processed / partition.bytes_produced();
        assert!(multiple < 8, "{multiple} times the produced bytes at {:?}", partition.now);
    });
    assert!(partition.manifest.clean_end() > Offset::new(2000), "compaction continues");
}

#[test]
fn the_maximum_lag_removes_deleted_values_in_time_with_one_pass_for_each_lag() {
    const LAG_MS: u64 = 20 * ROUND_MS;
    // By itself, the segment's age would let a pass cover only the records that are late.
    let policy = CompactionPolicy {
        delete_retention_ms: RETENTION_MS,
        max_lag_ms: LAG_MS,
        dirty_ratio: 1.0,
        ..CompactionPolicy::default()
    };
    let mut clean_ends = BTreeSet::new();
    let partition = with_steady_deletions(policy, 300, |partition| {
        // The model checks that no clean record has an older one of its key.
        let lag_ms = partition.oldest_dirty().map_or(0, |time| partition.now.get() - time.get());
        assert!((lag_ms as u64) < LAG_MS);
        clean_ends.insert(partition.manifest.clean_end());
    });
    let lags = 300 * ROUND_MS / LAG_MS;
    assert_eq!(clean_ends.len() as u64, lags + 1);
    assert!(partition.bytes_processed < 6 * lags * partition.manifest.size_bytes());
}

#[test]
fn a_batch_that_no_longer_fits_without_a_deleted_key_is_split() {
    let mut partition = Partition::new();
    partition.append_compressed((0..500).map(Put), Compression::Zstd);
    // As if a stronger compressor had reached this size.
    partition.limits.batch_bytes = partition.log[0].batch.size_bytes() / 4;
    partition.append([Delete(7)]);
    partition.settle();
    assert!(partition.read(&partition.manifest.files()[0]).len() > 2);
    partition.append([Put(0), Delete(499), Put(1)]);
    partition.settle();
}

#[test]
fn an_erasure_leaves_no_trimmed_record_in_a_file() {
    let mut partition = Partition::new();
    partition.append([Put(0); 10]);
    partition.append([Put(0); 10]);
    // First in the tail, then in the file.
    for log_start in [3, 15] {
        partition.trim(Offset::new(log_start));
        let mut pass = partition.plan_erasure().unwrap();
        while partition.step(&mut pass) {}
        assert!(partition.plan_erasure().is_none());
        assert_eq!(partition.offsets(), Vec::from_iter(log_start..20));
        assert_eq!(partition.manifest.files()[0].record_count, 20 - log_start);
    }
}

#[test]
fn small_files_of_a_topic_without_compaction_are_merged_at_a_bounded_cost() {
    let mut partition = Partition::new();
    partition.policy.dirty_ratio = f64::INFINITY;
    partition.limits.copy_bytes = 0;
    for _ in 0..300 {
        // As a branch does.
        partition.append([Put(0)]);
        assert!(partition.run());
        partition.merge();
        assert!(partition.manifest.files().len() <= 24);
    }
    assert_eq!(partition.offsets(), Vec::from_iter(0..300));
    let written: u64 = partition.changes.iter().filter_map(|change| Some(change.file?.record_count)).sum();
    assert!(written <= 4 * 300, "{written} records were written");
}

#[test]
fn an_expired_deletion_stays_until_a_record_follows() {
    let mut partition = Partition::new();
    partition.append([Put(1), Delete(1), Delete(2)]);
    partition.settle();
    partition.wait(RETENTION_MS);
    assert_eq!(partition.settle(), 1);
    assert_eq!(partition.offsets(), [2]);
    partition.wait(10 * RETENTION_MS);
    assert!(!partition.run());

    partition.append([Put(3)]);
    partition.policy.dirty_ratio = 1.0;
    assert!(partition.run());
    assert_eq!(partition.offsets(), [3]);
}

#[test]
fn a_long_tail_is_copied_until_the_dirty_ratio_is_reached() {
    let mut partition = clean_partition();
    partition.limits.copy_bytes = 1000;
    partition.append([Put(0), Delete(0)]);
    assert!(!partition.run());
    partition.append([Put(1); 30]);
    assert!(partition.run());
    assert_eq!(partition.offsets(), Vec::from_iter(0..132));
    assert_eq!(
        (partition.manifest.clean_end(), partition.manifest.end()),
        (Offset::new(100), Offset::new(132))
    );
    partition.wait(RETENTION_MS);
    assert!(!partition.run(), "a copied deletion does not expire");

    // The tail alone is not enough.
    partition.append([Put(2); 110]);
    partition.policy.dirty_ratio = 0.5;
    assert!(partition.run());
    assert_eq!(partition.manifest.clean_end(), partition.end());
}

#[test]
fn records_of_the_archive_above_the_cleanable_end_stay() {
    let mut partition = clean_partition();
    partition.limits.copy_bytes = 1;
    for _ in 0..2 {
        partition.append([Put(0), Put(0)]);
        partition.append([Put(1), Put(1)]);
        assert!(partition.run());
    }
    partition.policy.dirty_ratio = 0.0;
    assert!(partition.run_until(Offset::new(106)));
    assert_eq!(partition.offsets()[98..], [101, 103, 104, 105, 106, 107]);
    assert!(!partition.run_until(Offset::new(106)));
}

#[test]
fn a_full_manifest_gets_no_further_file() {
    let mut partition = Partition::new();
    partition.append([Put(0)]);
    partition.settle();
    let template = partition.manifest.files()[0];
    let mut manifest = Manifest::default();
    let cleanable = Cleanable {
        partition: PartitionId::new(7),
        log_start: Offset::default(),
        end: Offset::new(2 * FILES_MAX as u64),
        tail_bytes: 1 << 30,
        oldest_dirty: None,
        append_time: Timestamp::default(),
        retention_time: Timestamp::default(),
    };
    let is_due = |manifest: &Manifest| {
        Pass::plan(manifest, &cleanable, &partition.policy, &partition.limits).is_some()
    };
    for version in 0..FILES_MAX as u64 {
        if version == FILES_MAX as u64 - 1 {
            assert!(is_due(&manifest));
        }
        let (start, end) = (Offset::new(version), Offset::new(version + 1));
        let file = Some(FileEntry { start, end, version, ..template });
        let membership = Index::default();
        assert!(manifest.apply(&ManifestChange { version, membership, start, end, clean_end: end, file }));
    }
    assert!(!is_due(&manifest));
}

#[test]
fn files_in_which_nothing_changes_are_neither_read_nor_rewritten() {
    let mut partition = Partition::new();
    partition.limits.file_bytes = 1;
    for file in 0..3 {
        partition.append((0..300).map(|key| Put(1000 * file + key)));
    }
    partition.settle();
    let before = partition.file_names();

    // Damage in a batch of the first file would fail a pass that reads it.
    let mut damaged = partition.files[&before[0]].to_vec();
    damaged[1000] ^= 1;
    let intact = partition.files.insert(before[0], damaged.into()).unwrap();
    partition.append([Put(1005)]);
    let mut pass = partition.plan(partition.end()).unwrap();
    let change = loop {
        if let Step::Change(change) = pass.advance(&mut partition).unwrap() {
            break change;
        }
    };
    partition.files.insert(before[0], intact);
    partition.commit(change);
    while partition.step(&mut pass) {}

    let is_kept: Vec<_> = partition.file_names().iter().map(|name| before.contains(name)).collect();
    assert_eq!(is_kept, [true, false, true, false]);
    assert_eq!(partition.offsets(), partition.required());
}

#[test]
fn small_files_are_merged_but_a_large_one_is_not_rewritten_for_them() {
    let mut partition = Partition::new();
    partition.append((0..500).map(Put));
    partition.settle();
    let large = partition.file_names()[0];
    for key in 1000..1020 {
        partition.append([Delete(key), Put(key + 100)]);
        partition.settle();
        partition.merge();
        assert!(partition.manifest.files().len() <= 10, "{:?}", partition.manifest);
    }
    assert_eq!(partition.file_names()[0], large);
    // A merge keeps the times at which the deletions were compacted.
    partition.wait(RETENTION_MS);
    partition.settle();
}

#[test]
fn keys_that_do_not_fit_into_memory_are_read_again_but_written_once() {
    let mut partition = Partition::new();
    partition.limits.memory_bytes = 4096;
    for batch in 0..20 {
        partition.append((0..50).map(|key| Put(batch % 10 * 50 + key)));
    }
    assert_eq!(partition.settle(), 1);
    assert_eq!(partition.offsets(), Vec::from_iter(500..1000));
    assert!(partition.tail_batches_read >= 5 * 20, "500 keys need four parts, and one read to write them");
    let written: Vec<_> = partition.changes.iter().filter_map(|change| change.file).collect();
    assert_eq!(written, partition.manifest.files());
    assert!(written.iter().all(|file| file.record_count <= 64), "the key index must fit into memory");
}

#[test]
fn a_pass_ends_early_if_its_keys_need_many_parts() {
    let mut partition = Partition::new();
    partition.limits.memory_bytes = 4096;
    for batch in 0..60 {
        partition.append((0..50).map(|key| Put(batch * 50 + key)));
    }
    assert!(partition.run());
    assert!(partition.manifest.end() < Offset::new(1500), "a part has about 100 keys");
    assert!(partition.settle() > 1);
}

#[test]
fn the_bitmap_of_dirty_records_limits_a_pass() {
    let mut partition = Partition::new();
    partition.limits.memory_bytes = 64;
    for _ in 0..6 {
        partition.append([Put(0); 50]);
    }
    assert!(partition.run());
    assert_eq!(partition.manifest.end(), Offset::new(150), "the first batch border after 128 records");
    assert_eq!(partition.settle(), 1);
}

#[test]
fn the_bitmaps_of_clean_files_limit_a_pass() {
    let mut partition = Partition::new();
    partition.limits.file_bytes = 1;
    for file in 0..5 {
        partition.append([Put(file), Put(100 + file)]);
    }
    partition.settle();
    // There is room for the bitmaps of two files.
    partition.limits.memory_bytes = 128;
    partition.append((0..5).map(Put));
    let mut pass = partition.plan(partition.end()).unwrap();
    while partition.step(&mut pass) {}
    assert!(pass.is_partial());
    assert_eq!(partition.offsets().len(), 13);
    assert_eq!(partition.manifest.clean_end(), Offset::new(10));
    assert_eq!(partition.settle(), 2);
}

#[test]
fn records_below_the_log_start_are_not_written() {
    let mut partition = Partition::new();
    partition.append((0..10).map(Put));
    partition.trim(Offset::new(7));
    partition.settle();
    assert_eq!(partition.manifest.files()[0].record_count, 3);
}

#[test]
fn a_step_reads_a_part_of_a_large_file() {
    let mut partition = Partition::new();
    for batch in 0..20 {
        partition
            .append((0..1000).map(|key| if key == 0 { Put(batch) } else { Put(1000 * (batch + 1) + key) }));
    }
    partition.settle();
    assert!(partition.manifest.files()[0].size_bytes > 1 << 20);
    partition.append([Put(0), Put(19)]);
    partition.settle();
}
