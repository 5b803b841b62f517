//! Functions for the fuzz targets: the decoders of everything that other members send, and the path of a decoded entry
//! through a follower's log and state machine.

use super::commands::{CommandSnapshot, reset_log};
use super::log_store::LogStore;
use super::membership;
use super::messages::{PeerRequest, PeerResponse};
use super::state_machine::ReplicaStateMachine;
use super::types::LogEntry;
use super::wire::get_entries;
use crate::metrics::ReplicaMetrics;
use crate::status::CommitState;
use bytes::Bytes;
use futures::stream;
use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;
use varve_env::disk::FaultyDisk;
use varve_env::{Blocking, Env, TaskSpawn};
use varve_storage::{EndState, LogId, PartitionConfig, Storage, StorageConfig};
use varve_types::{Index, NodeId, Offset, PartitionId, Term};

/// Maximum number of entries in one input of [`committed_entries`].
const ENTRIES_MAX: usize = 64;

/// Decodes `data` as a request, a response, a snapshot of commands and a membership.
///
/// # Panics
/// If a decoder accepts bytes that encode differently. The fuzzer searches for such input.
pub fn peer_messages(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Some((group, request)) = PeerRequest::decode(bytes.clone()) {
        let written = Bytes::from(request.encode(group).concat());
        let again = PeerRequest::decode(written).map(|(group, again)| (group, format!("{again:?}")));
        assert_eq!(again, Some((group, format!("{request:?}"))));
    }
    let from = NodeId::new(1);
    if let Ok(answer) = PeerResponse::decode(from, bytes.clone()) {
        // Error reasons are truncated and converted to UTF-8, so they may differ.
        let again = PeerResponse::decode(from, PeerResponse::encode(&Ok(answer)));
        assert!(again.is_ok(), "{again:?}");
    }
    if let Some(snapshot) = CommandSnapshot::decode(bytes) {
        assert_eq!(CommandSnapshot::decode(snapshot.encode()), Some(snapshot));
    }
    if let Some(members) = membership::decode(data) {
        assert_eq!(membership::decode(&membership::encode(&members)), Some(members));
    }
}

/// Decodes `data` as an offset and a leader's entries, appends the entries to a follower's log that starts at that
/// offset, and applies those that the log accepts. A panic here would stop every replica of a partition.
///
/// # Panics
/// If the log and the state machine disagree.
pub fn committed_entries(data: &[u8]) {
    let Some((start, entries)) = data.split_first_chunk() else { return };
    let start = Offset::new(u64::from_le_bytes(*start)).min(Offset::MAX);
    let Some(entries) = get_entries(&mut Bytes::copy_from_slice(entries)) else { return };
    if entries.len() > ENTRIES_MAX {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without threads").block_on(append_and_apply(start, entries));
}

async fn append_and_apply(start: Offset, entries: Vec<LogEntry>) {
    let disk = Arc::new(FaultyDisk::new(1));
    let env = Env { disk, spawn: Arc::new(TaskSpawn), blocking: Blocking::Inline, ..Env::real() };
    let storage =
        Storage::open(&env, Path::new("/data"), StorageConfig::default()).expect("the disk has no faults");
    let id = PartitionId::new(1);
    let log = storage.create_partition(id, PartitionConfig::default()).expect("the storage is empty");
    let first = LogId::new(Term::new(0), Index::new(0));
    let state = EndState { next_offset: start, last: Some(first), ..EndState::default() };
    reset_log(&log, state).await.expect("a log can start at any offset");

    let progress = watch::Sender::new(CommitState::unknown());
    let metrics = Arc::new(ReplicaMetrics::new(&env.telemetry, false));
    let machine =
        ReplicaStateMachine::open(log.clone(), env.blocking, progress.clone(), None, Arc::default(), metrics);
    let mut machine = machine.expect("a new log is valid");
    let mut store =
        LogStore::new(log.clone(), storage.votes().clone(), id, env.blocking, env.telemetry.stages.clone());
    for mut sent in entries {
        // openraft only passes on entries that follow the last one.
        let last = log.last_log_id().unwrap_or(first);
        sent.entry.log_id = LogId::new(last.term.max(sent.entry.log_id.term), last.index.next());
        sent.entry.base_offset = log.next_offset();
        let entry = LogEntry::stored(sent.entry);
        drop(store.append([entry], IOFlushed::noop()).await);
    }
    let taken =
        store.get_log_reader().await.try_get_log_entries(..).await.expect("appended entries can be read");
    let taken_len = taken.len();
    let applied = machine.apply(stream::iter(taken.into_iter().map(|entry| Ok((entry, None))))).await;
    applied.expect("the state machine applies every entry that the log accepts");
    if taken_len > 0 {
        assert_eq!(progress.borrow().progress.high_watermark, log.next_offset());
    }
    // Queued operations refer to the log, which refers to the queue: without this, the memory is never freed.
    storage.close().expect("the disk has no faults");
}
