//! Reads the replicas of a stopped node, without their groups.

use crate::raft::CommandSnapshot;
use crate::{OpenReplicaError, StateMachine};
use std::fmt::Display;
use std::ops::ControlFlow;
use varve_storage::{EndState, Entry, EntryKind, Finding, OpenError, ReadOnlyStorage, Transactions};
use varve_types::{Index, Offset, PartitionId, Term};

/// The offsets of a partition's replica on a stopped node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredOffsets {
    /// The first record that was not trimmed.
    pub log_start_offset: Offset,
    /// All records before this offset were committed. Later ones may have been, too: a node rarely saves its high
    /// watermark.
    pub high_watermark: Offset,
    /// The offset after the last record.
    pub next_offset: Offset,
    /// The term of the last entry.
    pub last_term: Term,
    /// The open and the aborted transactions after that entry.
    pub transactions: Transactions,
}

impl StoredOffsets {
    /// Reads the offsets of a replica. Blocks.
    ///
    /// # Errors
    /// If the partition does not exist, was written by a newer version, or cannot be read.
    pub fn read(storage: &ReadOnlyStorage<'_>, id: PartitionId) -> Result<Self, OpenError> {
        let end = storage.end_state(id)?;
        // The file `snapshot` of a data partition contains the applied position. It is not an error if the file is
        // missing or damaged, because a node can start without it.
        let applied = storage.snapshot(id).ok().flatten().and_then(EndState::decode).unwrap_or_default();
        // Only committed records are trimmed or archived, even by an entry that is not committed itself.
        let high_watermark = applied.next_offset.max(end.log_start_offset).max(end.manifest.end());
        Ok(Self {
            log_start_offset: end.log_start_offset,
            high_watermark,
            next_offset: end.next_offset,
            last_term: end.last.unwrap_or_default().term,
            transactions: end.transactions,
        })
    }
}

/// Reads the state of a command log on a stopped node: its snapshot, and the commands after it, committed or not. If
/// the log is damaged, this is the state before the damage, which is passed to `report`. Blocks.
///
/// # Errors
/// If the log does not exist, cannot be read, or was written by a newer version, or if its first commands are lost.
pub fn read_state<S: StateMachine>(
    storage: &ReadOnlyStorage<'_>,
    id: PartitionId,
    initial: S,
    report: &mut dyn FnMut(Finding),
) -> Result<S, OpenReplicaError> {
    let unsupported = |error: &dyn Display| OpenReplicaError::Unsupported { id, reason: error.to_string() };
    let snapshot = match storage.snapshot(id) {
        // The log may still have all commands.
        Err(OpenError::DamagedFile { .. }) => None,
        snapshot => snapshot?,
    };
    let (mut state, snapshot_end) = match snapshot {
        Some(bytes) => {
            let snapshot = CommandSnapshot::decode(bytes);
            let snapshot =
                snapshot.ok_or_else(|| unsupported(&"the file `snapshot` has an unknown format"))?;
            let state = S::restore(&snapshot.state).map_err(|error| unsupported(&error))?;
            (state, Some(snapshot.last()))
        }
        None => (initial, None),
    };
    let mut next_index = snapshot_end.map_or(Index::new(0), |last| last.index.next());
    let mut failure = None;
    let mut apply = |entry: Entry| {
        let index = entry.log_id.index;
        if snapshot_end.is_some_and(|last| last.index == index && last != entry.log_id) {
            // The node has stopped before it replaced the log by the snapshot of another member.
            return ControlFlow::Break(());
        }
        if index < next_index {
            return ControlFlow::Continue(());
        }
        if index > next_index {
            // The effect of a command depends on all earlier ones.
            return ControlFlow::Break(());
        }
        next_index = index.next();
        if entry.kind == EntryKind::Command {
            match S::decode(&entry.body) {
                Ok(command) => drop(state.apply(command, entry.append_time)),
                Err(error) => {
                    failure = Some(unsupported(&error));
                    return ControlFlow::Break(());
                }
            }
        }
        ControlFlow::Continue(())
    };
    storage.read_entries(id, &mut apply, report)?;
    if let Some(failure) = failure {
        return Err(failure);
    }
    // No command and no snapshot was read. `end_state` also returns the last entry of a log whose entries were purged.
    if next_index == Index::new(0) && storage.end_state(id)?.last.is_some() {
        let reason = "the first commands and their snapshot are missing".to_owned();
        return Err(OpenReplicaError::DataLost { id, reason });
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawCommands;
    use bytes::Bytes;
    use std::path::Path;
    use std::sync::{Arc, mpsc};
    use varve_env::Env;
    use varve_env::disk::FaultyDisk;
    use varve_storage::{LogId, PartitionConfig, PartitionLog, Storage, StorageConfig};
    use varve_types::Timestamp;

    const ID: PartitionId = PartitionId::new(1);

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(Term::new(term), Index::new(index))
    }

    fn command(index: u64, command: &'static str) -> Entry {
        Entry::command(log_id(2, index), Timestamp::new(5), Bytes::from_static(command.as_bytes()))
    }

    fn create_log(disk: &FaultyDisk) -> (Storage, PartitionLog) {
        let env = Env { disk: Arc::new(disk.clone()), ..Env::real() };
        let storage = Storage::open(&env, Path::new("/data"), StorageConfig::default()).unwrap();
        let log = storage.create_partition(ID, PartitionConfig::default()).unwrap();
        (storage, log)
    }

    /// The disk of a stopped node, with three commands of term 2, and a snapshot that ends at this entry.
    fn stopped_node(snapshot_end: Option<LogId>) -> FaultyDisk {
        let disk = FaultyDisk::new(1);
        let (storage, log) = create_log(&disk);
        let commands = vec![command(0, "first "), command(1, "second "), command(2, "third")];
        log.append(commands, Box::new(|_| {})).unwrap();
        if let Some(last) = snapshot_end {
            let checkpoint = EndState { last: Some(last), ..EndState::default() };
            let state = Bytes::from_static(b"snapshot ");
            let snapshot = CommandSnapshot { checkpoint, state, replaces_log: false };
            log.save_snapshot(snapshot.encode()).unwrap();
        }
        storage.close().unwrap();
        disk
    }

    fn state_and_findings(disk: &FaultyDisk) -> (String, usize) {
        let storage = ReadOnlyStorage::open(disk, Path::new("/data")).unwrap();
        let mut findings = 0;
        let state = read_state(&storage, ID, RawCommands::default(), &mut |_| findings += 1).unwrap();
        (String::from_utf8(state.0).unwrap(), findings)
    }

    #[test]
    fn the_commands_after_the_snapshot_are_applied() {
        assert_eq!(state_and_findings(&stopped_node(None)), ("first second third".to_owned(), 0));
        let snapshot_end = Some(log_id(2, 1));
        assert_eq!(state_and_findings(&stopped_node(snapshot_end)), ("snapshot third".to_owned(), 0));
    }

    #[test]
    fn a_log_that_the_snapshot_replaces_is_ignored() {
        let snapshot_end = Some(log_id(3, 1));
        assert_eq!(state_and_findings(&stopped_node(snapshot_end)), ("snapshot ".to_owned(), 0));
    }

    #[test]
    fn lost_first_commands_are_an_error() {
        for later_commands in [vec![], vec![command(6, "later")]] {
            let disk = FaultyDisk::new(1);
            let (storage, log) = create_log(&disk);
            // As after a purge or the installation of a snapshot, which is missing here.
            let purged = EndState { last: Some(log_id(2, 5)), ..EndState::default() };
            let (sender, done) = mpsc::channel();
            log.reset(purged, Box::new(move |result| sender.send(result).unwrap()));
            done.recv().unwrap().unwrap();
            log.append(later_commands, Box::new(|_| {})).unwrap();
            storage.close().unwrap();
            drop(storage);
            let storage = ReadOnlyStorage::open(&disk, Path::new("/data")).unwrap();
            let read = read_state(&storage, ID, RawCommands::default(), &mut |_| {});
            assert!(matches!(read, Err(OpenReplicaError::DataLost { .. })), "{read:?}");
        }
    }

    #[test]
    fn commands_after_damage_are_not_applied() {
        let disk = stopped_node(None);
        let segment = disk.files().into_iter().find(|path| path.to_string_lossy().ends_with(".log")).unwrap();
        let content = disk.contents(&segment).unwrap();
        let position = content.windows(6).position(|bytes| bytes == b"second").unwrap();
        disk.flip(&segment, position as u64, 1).unwrap();
        assert_eq!(state_and_findings(&disk), ("first ".to_owned(), 1));
    }
}
