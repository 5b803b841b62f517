//! Random histories on a disk that fails, fills up, writes partially and gets damaged, compared with a model that is a
//! list.

use crate::harness::*;
use crate::model::{EntrySpec, Model, cases, spec};
use proptest::prelude::*;
use std::io::ErrorKind;
use std::path::PathBuf;
use varve_env::disk::{CrashMode, OpKind};
use varve_storage::{AppendError, Entry, EntryKind, OpenError, PartitionLog, ReadError, StopReason, Storage};
use varve_types::{Index, Offset};

/// More faults than a history can set.
const FAULTS_MAX: usize = 100;

/// A step of a history.
#[derive(Clone, Debug)]
enum Step {
    Append {
        entries: Vec<EntrySpec>,
        run: bool,
    },
    /// Truncates the log, but keeps this many of the uncommitted entries.
    Truncate(u8),
    Roll,
    /// Commits a part of the durable entries, and trims a part of those.
    Trim {
        commit: u8,
        trim: u8,
    },
    Tick,
    Close,
    Crash(CrashMode),
    /// Fails the disk operation after this many others.
    Fail {
        kind: OpKind,
        skip: u8,
    },
    /// Limits the free space to this many bytes.
    Fill(u16),
    MakeRoom,
    ShortIo(bool),
}

/// A byte to damage.
#[derive(Clone, Debug)]
struct Flip {
    file: u16,
    position: u32,
    mask: u8,
    clean: bool,
}

fn mode() -> impl Strategy<Value = CrashMode> {
    prop_oneof![Just(CrashMode::SyncedOnly), Just(CrashMode::Torn), Just(CrashMode::ProcessOnly)]
}

fn step() -> impl Strategy<Value = Step> {
    let kind = prop_oneof![3 => Just(OpKind::Sync), 3 => Just(OpKind::Write), 1 => Just(OpKind::Rename),
        1 => Just(OpKind::SyncDir), 1 => Just(OpKind::Open)];
    prop_oneof![
        12 => (prop::collection::vec(spec(), 1..6), any::<bool>())
            .prop_map(|(entries, run)| Step::Append { entries, run }),
        2 => any::<u8>().prop_map(Step::Truncate),
        1 => Just(Step::Roll),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(commit, trim)| Step::Trim { commit, trim }),
        1 => Just(Step::Tick),
        1 => Just(Step::Close),
        2 => mode().prop_map(Step::Crash),
        2 => (kind, 0u8..8).prop_map(|(kind, skip)| Step::Fail { kind, skip }),
        1 => any::<u16>().prop_map(Step::Fill),
        1 => Just(Step::MakeRoom),
        1 => any::<bool>().prop_map(Step::ShortIo),
    ]
}

fn flip() -> impl Strategy<Value = Flip> {
    (any::<u16>(), any::<u32>(), 1u8.., any::<bool>()).prop_map(|(file, position, mask, clean)| Flip {
        file,
        position,
        mask,
        clean,
    })
}

struct Run {
    world: World,
    open: Option<(Storage, PartitionLog)>,
    model: Model,
    acks: Vec<(usize, Ack<AppendError>)>,
    /// Whether a fault was set that may not have occurred yet.
    fault: bool,
    full: bool,
    /// First entry of a truncation that is in progress.
    may_lose_from: usize,
    /// Number of entries that a later frame confirms as durable.
    covered: usize,
    /// The crash mode after a failure.
    mode: CrashMode,
}

impl Run {
    fn new(mode: CrashMode) -> Self {
        let mut world = World::new(1);
        world.config.tail_cache_bytes = 20_000;
        let open = Some(world.open_log());
        let model = Model::default();
        let acks = Vec::new();
        let fault = false;
        let full = false;
        let may_lose_from = usize::MAX;
        let covered = 0;
        Self { world, open, model, acks, fault, full, may_lose_from, covered, mode }
    }

    fn log(&self) -> &PartitionLog {
        &self.open.as_ref().unwrap().1
    }

    fn storage(&self) -> &Storage {
        &self.open.as_ref().unwrap().0
    }

    fn take(&mut self, step: &Step) {
        let durable = self.model.durable;
        match step {
            Step::Append { entries, .. } => self.append(entries),
            Step::Truncate(keep) => self.truncate(*keep),
            Step::Roll => {
                self.make_room();
                self.log().roll();
            }
            Step::Trim { commit, trim } => self.trim(*commit, *trim),
            Step::Tick => self.storage().tick(),
            Step::Close => self.close(),
            Step::Crash(mode) => self.crash(*mode),
            Step::Fail { kind, skip } => {
                self.world.disk.fail_nth(*kind, (*skip).into(), ErrorKind::Other);
                self.fault = true;
            }
            Step::Fill(room) => {
                self.world.disk.set_capacity(Some(self.world.used_bytes() + u64::from(*room)));
                self.full = true;
            }
            Step::MakeRoom => self.make_room(),
            Step::ShortIo(on) => self.world.disk.set_short_io(*on),
        }
        let defers = matches!(step, Step::Append { run: false, .. });
        let is_written = !defers && self.run();
        if is_written && matches!(step, Step::Append { .. }) && self.model.durable > durable {
            self.covered = self.covered.max(durable);
        }
    }

    fn append(&mut self, specs: &[EntrySpec]) {
        let before = self.model.entries.len();
        let term = self.model.term;
        let entries: Vec<_> = specs
            .iter()
            .map(|spec| {
                let entry = self.model.make(spec);
                self.model.entries.push(entry.clone());
                entry
            })
            .collect();
        match submit(self.log(), entries) {
            Ok(ack) => self.acks.push((self.model.entries.len(), ack)),
            Err(error) => {
                let stopped = self.failed() && matches!(error, AppendError::Stopped(_));
                assert!(stopped || (self.full && matches!(error, AppendError::DiskFull)), "{error}");
                self.model.entries.truncate(before);
                self.model.term = term;
            }
        }
    }

    fn truncate(&mut self, keep: u8) {
        self.make_room();
        if self.failed() {
            return;
        }
        let floor = self.model.committed.map_or(0, |index| index + 1).max(self.first());
        let keep = floor + usize::from(keep) % (self.model.entries.len() - floor + 1);
        self.may_lose_from = keep;
        match truncate(&self.world, self.log(), keep.checked_sub(1).map(|index| index as u64)) {
            Ok(()) => {
                self.settle();
                self.model.truncate(keep);
                self.covered = self.covered.min(keep);
                self.may_lose_from = usize::MAX;
            }
            Err(error) => assert!(self.fault, "{error}"),
        }
    }

    fn trim(&mut self, commit: u8, trim: u8) {
        self.run();
        if self.model.durable == 0 || self.failed() {
            return;
        }
        let committed = usize::from(commit) % self.model.durable;
        let committed = self.model.committed.map_or(committed, |before| before.max(committed));
        self.model.committed = Some(committed);
        self.log().set_committed(Index::new(committed as u64));
        let end = self.model.entries[committed].next_offset().get();
        self.model.log_start = self.model.log_start.max(u64::from(trim) % (end + 1));
        delete_before(self.log(), Offset::new(self.model.log_start));
    }

    fn close(&mut self) {
        self.make_room();
        let (storage, log) = self.open.take().unwrap();
        let closed = storage.close();
        drop((storage, log));
        self.world.run();
        self.settle();
        assert!(closed.is_ok() || self.fault, "{closed:?}");
        self.acks.clear();
        self.reopen();
    }

    fn crash(&mut self, mode: CrashMode) {
        let (storage, log) = self.open.take().unwrap();
        self.settle();
        self.acks.clear();
        self.world.crash(mode, Some(storage), Some(log));
        self.fault = false;
        self.reopen();
    }

    /// Frees space, and opens the storage again if it has stopped.
    fn make_room(&mut self) {
        self.world.disk.set_capacity(None);
        for _ in 0..2 {
            self.storage().tick();
            self.world.run();
        }
        self.settle();
        assert!(self.acks.is_empty(), "the callback of an append was not called");
        if self.failed() {
            self.recover();
        }
        self.full = false;
    }

    /// Executes the queued operations. Returns false if a failure has stopped the storage, which is then opened again:
    /// what was written last can be lost.
    fn run(&mut self) -> bool {
        self.world.run();
        self.settle();
        if self.failed() {
            self.recover();
            return false;
        }
        assert!(self.acks.is_empty(), "the callback of an append was not called");
        true
    }

    /// After a failure, nothing is acknowledged, and no acknowledged entry is lost.
    fn recover(&mut self) {
        assert!(self.fault || self.full, "{:?}", self.storage().stopped());
        assert!(self.acks.is_empty(), "the callback of an append was not called");
        self.crash(self.mode);
    }

    fn failed(&self) -> bool {
        matches!(self.storage().stopped(), Some(StopReason::Failed(_) | StopReason::DiskFull(_)))
    }

    /// Records acknowledged entries.
    fn settle(&mut self) {
        let model = &mut self.model;
        let fault = self.fault;
        let full = self.full;
        let mut refused = false;
        self.acks.retain(|(end, ack)| match take(ack) {
            Some(Ok(())) => {
                assert!(!refused, "an append is acknowledged after one that failed");
                model.durable = model.durable.max(*end);
                false
            }
            Some(Err(error)) => {
                assert!(fault || full, "{error}");
                refused = true;
                false
            }
            None => true,
        });
    }

    fn try_open(&self) -> Result<(Storage, PartitionLog), OpenError> {
        let storage = self.world.try_open()?;
        let log = storage.open_partition(PARTITION, self.world.config.clone())?;
        Ok((storage, log))
    }

    fn reopen(&mut self) {
        self.open = Some(match self.try_open() {
            Ok(open) => open,
            Err(error) => {
                assert!(self.fault || self.full, "{error}");
                self.world.run();
                self.world.disk.heal();
                self.world.disk.set_capacity(None);
                (self.fault, self.full) = (false, false);
                self.try_open().unwrap()
            }
        });
        assert_eq!(self.log().damage(), None);
        let found = self.log().last_log_id().map_or(0, |last| last.index.get() as usize + 1);
        let least = self.model.durable.min(self.may_lose_from);
        assert!(found >= least, "{found} entries of {least} durable ones");
        assert!(found <= self.model.entries.len());
        self.model.truncate(found);
        self.model.durable = found;
        self.covered = self.covered.min(found);
        self.may_lose_from = usize::MAX;
        delete_before(self.log(), Offset::new(self.model.log_start));
        if let Some(committed) = self.model.committed {
            self.log().set_committed(Index::new(committed as u64));
        }
    }

    fn first(&self) -> usize {
        self.log().first_index().get() as usize
    }

    /// All acknowledged entries can be read unchanged.
    fn check(&self) {
        let first = self.first();
        let entries = all_served(self.log());
        assert!(entries.len() + first >= self.model.durable);
        assert_eq!(entries, self.model.entries[first..first + entries.len()]);
    }

    /// Closes the log, damages a byte and opens it again. No wrong byte is returned, and missing confirmed entries are
    /// reported.
    fn check_damage(mut self, flip: &Flip) {
        self.make_room();
        self.world.disk.heal();
        if flip.clean {
            self.close();
        }
        let (storage, log) = self.open.take().unwrap();
        let first = log.first_index().get() as usize;
        self.world.crash(CrashMode::SyncedOnly, Some(storage), Some(log));
        let Some(path) = self.flipped(flip) else { return };
        let (_storage, log) = match self.try_open() {
            Ok(open) => open,
            Err(OpenError::Damaged(_) | OpenError::DamagedFile { .. } | OpenError::Newer { .. }) => return,
            Err(error) => panic!("{error}"),
        };
        for (index, expected) in self.model.entries.iter().enumerate().skip(first) {
            let at = Index::new(index as u64);
            let read = log.entries(at, at.next(), 1).unwrap_or_default();
            match read.first() {
                Some(found) => assert_eq!(found, expected, "{} is flipped", path.display()),
                None => assert!(
                    log.damage().is_some() || index >= self.covered,
                    "the loss of entry {index} is not reported"
                ),
            }
            if expected.kind == EntryKind::Batch {
                for stored in log.read(expected.base_offset, Offset::MAX, 1).unwrap_or_default() {
                    let base_offset = stored.batch.base_offset();
                    let origin =
                        self.model.entries.iter().find(|entry| entry.next_offset() > base_offset).unwrap();
                    assert_eq!(stored.batch.as_bytes(), &origin.body, "{} is flipped", path.display());
                }
            }
        }
        let end = self.model.next_offset();
        assert!(log.next_offset().get() <= end);
    }

    /// Damages a byte in one of the files. Returns `None` if that file is empty.
    fn flipped(&self, flip: &Flip) -> Option<PathBuf> {
        let files = self.world.disk.files();
        let path = files[usize::from(flip.file) % files.len()].clone();
        let len = self.world.disk.contents(&path).unwrap().len() as u64;
        self.world.disk.flip(&path, u64::from(flip.position).checked_rem(len)?, flip.mask).unwrap();
        Some(path)
    }
}

/// All entries that can be read. If a fault affects a read, the next attempt succeeds.
fn all_served(log: &PartitionLog) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut next = log.first_index();
    let mut faults = 0;
    loop {
        match log.entries(next, Index::new(u64::MAX), 4096) {
            Ok(some) => {
                let Some(last) = some.last() else { return entries };
                next = last.log_id.index.next();
                entries.extend(some);
            }
            Err(ReadError::File(_)) if faults < FAULTS_MAX => faults += 1,
            Err(error) => panic!("{error}"),
        }
    }
}

proptest! {
    #![proptest_config(cases(64))]

    #[test]
    fn acknowledged_entries_survive_all_faults(
        mode in mode(),
        steps in prop::collection::vec(step(), 1..60),
        flip in flip(),
    ) {
        let mut run = Run::new(mode);
        for (number, step) in steps.iter().enumerate() {
            run.take(step);
            run.world.reseed(number as u64 + 2);
            run.check();
        }
        run.check_damage(&flip);
    }
}
