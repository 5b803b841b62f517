//! Random histories, compared with a model that is a list.

use crate::harness::*;
use proptest::prelude::*;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use varve_env::disk::{CrashMode, Disk};
use varve_storage::{
    Entry, EntryKind, PartitionLog, ProducerCheck, Storage, TimestampedOffset, Transactions,
};
use varve_types::{BatchBuilder, Compression, Index, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// A step of a history.
#[derive(Clone, Debug)]
enum Step {
    /// Appends entries, and runs the writer if `run` is set.
    Append {
        entries: Vec<EntrySpec>,
        run: bool,
    },
    /// Truncates the log, but keeps this many of the uncommitted entries.
    Truncate {
        keep: u8,
    },
    Roll,
    /// Commits a part of the durable entries, and trims a part of those.
    Trim {
        commit: u8,
        trim: u8,
    },
    /// Ticks twice, so that the log becomes idle.
    Tick,
    Reopen,
    Crash(CrashMode),
    /// Removes the index files while the storage is closed.
    LoseIndexes,
}

/// The properties of an entry.
#[derive(Clone, Debug)]
pub(crate) struct EntrySpec {
    kind: u8,
    records: u8,
    value_bytes: u16,
    compression: u8,
    producer: Option<u8>,
    /// Whether the producer starts a new epoch.
    new_epoch: bool,
    term_up: bool,
    /// Create time of the first record; `None` follows the append time.
    create_time: Option<i64>,
}

pub(crate) fn spec() -> impl Strategy<Value = EntrySpec> {
    let producer = prop_oneof![2 => Just(None), 1 => (0u8..4).prop_map(Some)];
    let size = prop_oneof![8 => 0u16..300, 2 => 300u16..9000, 1 => 9000u16..40_000];
    let flags = (proptest::bool::weighted(0.1), proptest::bool::weighted(0.05));
    let create_time = prop_oneof![2 => Just(None), 1 => (-5i64..1000).prop_map(Some)];
    (0u8..8, 1u8..5, size, 0u8..5, producer, flags, create_time).prop_map(
        |(kind, records, value_bytes, compression, producer, (new_epoch, term_up), create_time)| EntrySpec {
            kind,
            records,
            value_bytes,
            compression,
            producer,
            new_epoch,
            term_up,
            create_time,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let crash = prop_oneof![
        Just(Step::Crash(CrashMode::SyncedOnly)),
        Just(Step::Crash(CrashMode::Torn)),
        Just(Step::Crash(CrashMode::ProcessOnly)),
    ];
    prop_oneof![
        12 => (prop::collection::vec(spec(), 1..6), any::<bool>())
            .prop_map(|(entries, run)| Step::Append { entries, run }),
        2 => any::<u8>().prop_map(|keep| Step::Truncate { keep }),
        1 => Just(Step::Roll),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(commit, trim)| Step::Trim { commit, trim }),
        1 => Just(Step::Tick),
        1 => Just(Step::Reopen),
        3 => crash,
        1 => Just(Step::LoseIndexes),
    ]
}

/// This number of cases, or `PROPTEST_CASES` if that is set.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if std::env::var_os("PROPTEST_CASES").is_some() {
        config
    } else {
        ProptestConfig { cases: usual, ..config }
    }
}

/// The expected content of a log.
#[derive(Default)]
pub(crate) struct Model {
    pub(crate) entries: Vec<Entry>,
    /// Number of acknowledged entries, which no crash may remove.
    pub(crate) durable: usize,
    pub(crate) committed: Option<usize>,
    pub(crate) log_start: u64,
    pub(crate) term: u64,
    /// All records, by offset. After a truncation, the removed ones remain until the next entry is created.
    records: Vec<TimestampedOffset>,
}

impl Model {
    pub(crate) fn next_offset(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.next_offset().get())
    }

    /// Epochs and next sequences of the producers, computed from the entries.
    fn producers(&self) -> BTreeMap<i64, (i16, i32)> {
        let mut producers = BTreeMap::new();
        for entry in self.entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
            if let Some((id, epoch, sequence)) = entry.to_batch().unwrap().producer() {
                let next = sequence.wrapping_add(entry.record_count).get();
                producers.insert(id.get(), (epoch.get(), next));
            }
        }
        producers
    }

    /// Creates the next entry like a proposer.
    pub(crate) fn make(&mut self, spec: &EntrySpec) -> Entry {
        self.term += u64::from(spec.term_up || self.term == 0);
        let index = self.entries.len() as u64;
        self.records.truncate(self.next_offset() as usize);
        let log_id = id(self.term, index);
        let mut entry = match spec.kind {
            0 => Entry::blank(log_id, time(index)),
            1 => Entry::command(log_id, time(index), vec![spec.records; spec.value_bytes.into()].into()),
            2 => Entry::membership(log_id, time(index), vec![7; spec.records.into()].into()),
            _ => {
                let create_time = |record| self.create_time(spec, record);
                let times: Vec<_> = (0..spec.records).map(create_time).collect();
                let batch = self.make_batch(spec, &times);
                for (offset, create_time) in (self.next_offset()..).map(Offset::new).zip(times) {
                    self.records.push(TimestampedOffset { offset, create_time, term: log_id.term });
                }
                Entry::batch(log_id, time(index), batch)
            }
        };
        entry.base_offset = Offset::new(self.next_offset());
        entry
    }

    /// Create times are not in order within a batch either.
    fn create_time(&self, spec: &EntrySpec, record: u8) -> Timestamp {
        let first = spec.create_time.unwrap_or(time(self.entries.len() as u64).get());
        Timestamp::new(first + [0, 3, -4, 3][usize::from(record % 4)])
    }

    fn make_batch(&self, spec: &EntrySpec, times: &[Timestamp]) -> varve_types::Batch {
        let mut builder = BatchBuilder::new(Compression::ALL[usize::from(spec.compression)]);
        for (record, create_time) in times.iter().enumerate() {
            let byte = |n| (n as u8).wrapping_mul(31) ^ record as u8;
            let value: Vec<u8> = (0..spec.value_bytes).map(byte).collect();
            builder.push(*create_time, None, Some(&value), &[]).unwrap();
        }
        if let Some(producer) = spec.producer {
            let known = self.producers().get(&producer.into()).copied();
            let (epoch, sequence) = match known {
                Some((epoch, _)) if spec.new_epoch => (epoch + 1, 0),
                Some(known) => known,
                None => (0, 0),
            };
            let epoch = ProducerEpoch::new(epoch);
            let sequence = Sequence::new(sequence);
            builder.producer(ProducerId::new(producer.into()), epoch, sequence);
        }
        builder.build().unwrap().with_base_offset(Offset::new(self.next_offset()))
    }

    pub(crate) fn truncate(&mut self, keep: usize) {
        self.entries.truncate(keep);
        self.durable = self.durable.min(keep);
    }
}

/// A log and its model.
struct Run {
    world: World,
    open: Option<(Storage, PartitionLog)>,
    model: Model,
    acks: Vec<(usize, Ack<varve_storage::AppendError>)>,
}

impl Run {
    fn new() -> Self {
        let mut world = World::new(1);
        // Smaller than most logs, so that files are read too.
        world.config.tail_cache_bytes = 20_000;
        let open = Some(world.open_log());
        Self { world, open, model: Model::default(), acks: Vec::new() }
    }

    fn log(&self) -> &PartitionLog {
        &self.open.as_ref().unwrap().1
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Append { entries, run } => self.append(entries, *run),
            Step::Truncate { keep } => {
                self.run();
                let floor = self.model.committed.map_or(0, |index| index + 1).max(self.first());
                let keep = floor + usize::from(*keep) % (self.model.entries.len() - floor + 1);
                let last_kept = keep.checked_sub(1).map(|index| index as u64);
                truncate(&self.world, self.log(), last_kept).unwrap();
                self.model.truncate(keep);
            }
            Step::Roll => {
                roll(&self.world, self.log());
                self.settle();
            }
            Step::Trim { commit, trim } => self.trim(*commit, *trim),
            Step::Tick => {
                let storage = self.open.as_ref().unwrap().0.clone();
                for _ in 0..2 {
                    storage.tick();
                    self.run();
                }
            }
            Step::Reopen => {
                self.run();
                let (storage, log) = self.open.take().unwrap();
                self.world.close(storage, log);
                self.settle();
                self.reopen();
            }
            Step::Crash(mode) => {
                let (storage, log) = self.open.take().unwrap();
                self.settle();
                self.acks.clear();
                self.world.crash(*mode, Some(storage), Some(log));
                self.reopen();
            }
            Step::LoseIndexes => {
                self.run();
                let (storage, log) = self.open.take().unwrap();
                self.world.close(storage, log);
                self.settle();
                for path in self.world.files(".index") {
                    self.world.disk.remove_file(&path).unwrap();
                }
                self.reopen();
            }
        }
    }

    fn append(&mut self, specs: &[EntrySpec], run: bool) {
        let mut entries = Vec::new();
        for spec in specs {
            let entry = self.model.make(spec);
            self.model.entries.push(entry.clone());
            entries.push(entry);
        }
        let ack = submit(self.log(), entries).unwrap();
        self.acks.push((self.model.entries.len(), ack));
        if run {
            self.run();
        }
    }

    fn trim(&mut self, commit: u8, trim: u8) {
        self.run();
        if self.model.durable == 0 {
            return;
        }
        let committed = usize::from(commit) % self.model.durable;
        let committed = self.model.committed.map_or(committed, |before| before.max(committed));
        self.model.committed = Some(committed);
        self.log().set_committed(Index::new(committed as u64));
        let end = self.model.entries[committed].next_offset().get();
        let start = u64::from(trim) % (end + 1);
        self.model.log_start = self.model.log_start.max(start);
        delete_before(self.log(), Offset::new(start));
        self.run();
    }

    fn run(&mut self) {
        self.world.run();
        self.settle();
    }

    /// Records acknowledged entries.
    fn settle(&mut self) {
        let model = &mut self.model;
        self.acks.retain(|(end, ack)| match take(ack) {
            Some(Ok(())) => {
                model.durable = model.durable.max(*end);
                false
            }
            Some(Err(error)) => panic!("{error}"),
            None => true,
        });
    }

    /// Opens the log after a shutdown or a crash. Entries that were not durable may be missing at the end.
    fn reopen(&mut self) {
        self.open = Some(self.world.open_log());
        assert_eq!(self.log().damage(), None);
        let found = self.log().last_log_id().map_or(0, |last| last.index.get() as usize + 1);
        assert!(found >= self.model.durable, "{found} entries of {} durable ones", self.model.durable);
        assert!(found <= self.model.entries.len());
        self.model.truncate(found);
        self.model.durable = found;
        // A trim that deleted no segment is not durable, so the owner must repeat it.
        delete_before(self.log(), Offset::new(self.model.log_start));
        if let Some(committed) = self.model.committed {
            self.log().set_committed(Index::new(committed as u64));
        }
    }

    fn first(&self) -> usize {
        self.log().first_index().get() as usize
    }

    fn check(&self) {
        let log = self.log();
        let model = &self.model;
        assert_eq!(log.next_offset().get(), model.next_offset());
        assert_eq!(log.last_log_id(), model.entries.last().map(|entry| entry.log_id));
        let first = self.first();
        assert!(first <= model.committed.map_or(0, |index| index + 1));
        assert_eq!(all_entries(log), model.entries[first..]);
        assert_eq!(log.tail_start().get(), model.log_start);
        let batches: Vec<_> = model.entries[first..]
            .iter()
            .filter(|entry| entry.kind == EntryKind::Batch && entry.next_offset().get() > model.log_start)
            .map(|entry| (entry.base_offset.get(), entry.record_count))
            .collect();
        assert_eq!(all_batches(log), batches);
        self.check_times();
        let producers = model.producers();
        let state = log.end_state();
        assert_eq!(state.producers.len(), producers.len());
        for (id, (epoch, next)) in producers {
            let check = |sequence| {
                let epoch = ProducerEpoch::new(epoch);
                let sequence = Sequence::new(sequence);
                log.check_producer(ProducerId::new(id), epoch, sequence, 1)
            };
            assert_eq!(check(next), ProducerCheck::New);
            assert_eq!(check(next + 1), ProducerCheck::OutOfOrder { expected: Sequence::new(next) });
        }
        let membership = model.entries.iter().rev().find(|entry| entry.kind == EntryKind::Membership);
        assert_eq!(state.membership.map(|m| m.log_id), membership.map(|entry| entry.log_id));
    }

    fn check_times(&self) {
        let model = &self.model;
        for place in [0, model.entries.len() / 2, model.entries.len().saturating_sub(1)] {
            let wanted = time(place as u64);
            let expected = model.entries.iter().find(|entry| {
                let kept = entry.next_offset().get() > model.log_start;
                entry.kind == EntryKind::Batch && entry.append_time >= wanted && kept
            });
            let expected = expected.map(|entry| entry.base_offset.get().max(model.log_start));
            let found = self.log().offset_at_time(wanted).unwrap();
            assert_eq!(found.map(Offset::get), expected, "at {wanted}");
        }
    }

    fn check_create_times(&self) {
        let log = self.log();
        let model = &self.model;
        let end = model.next_offset();
        for before in [end, end * 2 / 3] {
            let searched = model.records.get(model.log_start as usize..before as usize).unwrap_or_default();
            let latest = searched.iter().max_by_key(|record| (record.create_time, Reverse(record.offset)));
            let before = Offset::new(before);
            assert_eq!(
                log.max_create_time(Offset::new(0)..before, &Transactions::default()).unwrap(),
                latest.copied(),
                "before {before}"
            );
            let last = latest.map_or(0, |latest| latest.create_time.get());
            for wanted in [0, last / 2, last, last + 1] {
                let wanted = Timestamp::new(wanted);
                let expected = searched.iter().find(|record| record.create_time >= wanted);
                let found = log
                    .offset_at_create_time(wanted, Offset::new(0)..before, &Transactions::default())
                    .unwrap();
                assert_eq!(found, expected.copied(), "at {wanted} before {before}");
            }
        }
    }
}

proptest! {
    #![proptest_config(cases(96))]

    #[test]
    fn a_log_behaves_like_a_list(steps in prop::collection::vec(step(), 1..60)) {
        let mut run = Run::new();
        for (number, step) in steps.iter().enumerate() {
            run.take(step);
            run.world.reseed(number as u64 + 2);
            run.check();
            // Each search decompresses batches, so not after every step.
            if number % 8 == 0 || number + 1 == steps.len() {
                run.check_create_times();
            }
        }
    }
}
