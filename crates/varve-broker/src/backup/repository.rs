//! Typed access to the objects of a backup store (`docs/backup-format.md`).
//!
//! Nothing in a store is trusted: each object has a size limit and a checksum. Calls are repeated a few times after a
//! transient failure. An object counts as damaged (`DATA_LOSS`) only if two reads return the same wrong bytes.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use time::{Date, Month, OffsetDateTime};
use tokio::time::sleep;
use varve_controller::{TopicSettings, User};
use varve_env::Blocking;
use varve_env::store::{Object, ObjectStore, StoreError, StoreErrorKind, StoreUrl};
use varve_replica::{ArchivedLog, BatchId, FileEntry, FileName, FileReader, FormatError, ReadAt};
use varve_storage::BoundedRead;
use varve_types::{ApiError, Offset, PartitionId, Reason, Timestamp, meta};

use crate::backup::BackupSummary;
use crate::broker::Broker;
use crate::error::{invalid, quota, store_error};
use crate::local_topics::TopicDefaults;
use crate::stores::{decode_json, encode_json};

/// The directory of descriptions.
pub(super) const BACKUPS: &str = "backups";
/// The directory of the lists of files of partitions.
pub(super) const LOGS: &str = "logs";
/// The directory of archive files.
pub(super) const FILES: &str = "files";
/// The directory of [`Uploaded`], by cluster and partition.
pub(super) const PROGRESS: &str = "progress";
/// The directory of damage reports, for files that have to be uploaded again.
pub(super) const DAMAGED: &str = "damaged";

/// Objects that one request reads or deletes at the same time.
pub(super) const OBJECTS_AT_ONCE: usize = 4;

/// Limit of a description, in bytes. Only millions of committed offsets come near it.
const DESCRIPTION_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Limit of a log and of a partition's progress, in bytes.
const LOG_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Limit of the objects in one directory.
const OBJECTS_MAX: usize = 4_000_000;

/// Bytes of a file that are read at a time.
const PIECE_BYTES: u64 = 8 * 1024 * 1024;

/// Attempts of one call, and reads of an object whose checksum is wrong.
const ATTEMPTS_MAX: u32 = 5;

/// Limit of the pieces of an archive file that one search reads. It needs about six, and begins again after wrong bytes.
const SEARCH_STEPS_MAX: u32 = 32;

/// The pause after the first failed attempt. It grows with each further one.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Everything in a backup except the records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) id: String,
    pub(super) cluster: String,
    pub(super) started: Timestamp,
    /// In the order of their names.
    pub(super) topics: Vec<SavedTopic>,
    /// The topics of the cluster that it lacks because they have failed.
    pub(super) failed: Vec<String>,
    /// The topics of the cluster that it lacks because its request has not selected them.
    pub(super) excluded: Vec<String>,
    pub(super) defaults: SavedDefaults,
    /// The consumer groups that have offsets, in the order of their names.
    pub(super) groups: Vec<SavedGroup>,
    pub(super) users: BTreeMap<String, User>,
    /// The text of the policy of the server that has coordinated the backup.
    pub(super) policy: Option<String>,
    /// The text of its model, unless that is the default.
    pub(super) model: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedTopic {
    pub(super) name: String,
    pub(super) replication_factor: u32,
    pub(super) created_ms: Timestamp,
    /// Whether a restore or a branch has created it. Its records can then be older than `created_ms`.
    #[serde(default)]
    pub(super) is_imported: bool,
    pub(super) settings: TopicSettings,
    /// In the order of their numbers.
    pub(super) partitions: Vec<SavedPartition>,
}

impl SavedTopic {
    /// Whether it was created before the time, if there is one.
    pub(super) fn existed_at(&self, at: Option<Timestamp>) -> bool {
        at.is_none_or(|at| self.created_ms <= at)
    }

    pub(super) fn may_have_records_at(&self, at: Option<Timestamp>) -> bool {
        self.is_imported || self.existed_at(at)
    }
}

/// The settings that topics inherit from the server that has coordinated the backup. A retention of 0 keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedDefaults {
    pub(super) retention_bytes: u64,
    pub(super) retention_ms: u64,
    pub(super) segment_bytes: u64,
    pub(super) record_bytes_max: u64,
}

impl SavedDefaults {
    pub(super) fn of(defaults: &TopicDefaults) -> Self {
        Self {
            retention_bytes: defaults.retention_bytes.unwrap_or(0),
            retention_ms: defaults.retention_ms.unwrap_or(0),
            segment_bytes: defaults.segment_bytes,
            record_bytes_max: defaults.record_bytes_max as u64,
        }
    }

    /// The settings with which a topic behaves on a server with the defaults `target` as it did with these. It goes on
    /// inheriting those that are equal.
    pub(super) fn keep_in(&self, settings: &TopicSettings, target: &TopicDefaults) -> TopicSettings {
        let target = Self::of(target);
        let keep = |own: Option<u64>, saved: u64, target: u64| own.or((saved != target).then_some(saved));
        TopicSettings {
            retention_bytes: keep(settings.retention_bytes, self.retention_bytes, target.retention_bytes),
            retention_ms: keep(settings.retention_ms, self.retention_ms, target.retention_ms),
            segment_bytes: keep(settings.segment_bytes, self.segment_bytes, target.segment_bytes),
            record_bytes_max: keep(settings.record_bytes_max, self.record_bytes_max, target.record_bytes_max),
            ..settings.clone()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedPartition {
    /// Its id in the cluster that has written the backup.
    pub(super) id: PartitionId,
    /// The SHA-256 of its log, which [`Repository::log`] reads.
    pub(super) log: String,
    pub(super) log_start: Offset,
    pub(super) end: Offset,
    /// The size of its files.
    pub(super) size_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedGroup {
    pub(super) name: String,
    /// By the name of the topic.
    pub(super) offsets: BTreeMap<String, Vec<SavedOffset>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedOffset {
    /// The partition's number in its topic.
    pub(super) partition: u32,
    pub(super) offset: Offset,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) metadata: String,
}

impl Description {
    /// The key of the description with this id.
    pub(super) fn key(id: &str) -> String {
        format!("{BACKUPS}/{id}.json")
    }

    /// The id in the key of a description; `None` for any other key.
    pub(super) fn id_of_key(key: &str) -> Option<&str> {
        let id = key.strip_prefix(BACKUPS)?.strip_prefix('/')?.strip_suffix(".json")?;
        time_of_id(id).map(|_| id)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &SavedPartition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// The topics of the cluster that it lacks. It is partial if there are any.
    pub(super) fn lacking_topics(&self) -> impl Iterator<Item = &String> {
        self.failed.iter().chain(&self.excluded)
    }

    pub(super) fn summary(&self) -> BackupSummary {
        BackupSummary {
            id: self.id.clone(),
            cluster: self.cluster.clone(),
            started: self.started,
            topics: self.topics.iter().map(|topic| topic.name.clone()).collect(),
            failed_topics: self.failed.len() as u64,
            excluded_topics: self.excluded.len() as u64,
            partitions: self.partitions().count() as u64,
            groups: self.groups.len() as u64,
            users: self.users.len() as u64,
            size_bytes: self.partitions().map(|saved| saved.size_bytes).fold(0, u64::saturating_add),
        }
    }
}

/// The files of a partition that the newest run has uploaded or reused. Offsets between them may be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Uploaded {
    /// It ends with its last file.
    pub(super) log: ArchivedLog,
    /// The batch that ends there. It identifies the history that the files belong to.
    pub(super) last_batch: Option<BatchId>,
}

impl Uploaded {
    pub(super) fn key(cluster: &str, partition: PartitionId) -> String {
        format!("{PROGRESS}/{cluster}/{partition}")
    }

    /// Whether [`Uploaded::key`] can return this.
    pub(super) fn is_key(key: &str) -> bool {
        let parts: Vec<&str> = key.split('/').collect();
        matches!(parts[..], [PROGRESS, cluster, partition]
            if cluster.len() == 32
                && cluster.bytes().all(|byte| byte.is_ascii_hexdigit())
                && partition.parse::<u64>().is_ok())
    }
}

/// [`Uploaded`] as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredUploaded {
    /// In Base64.
    log: String,
    last_batch: Option<BatchId>,
}

/// The size of an object, and when it was written according to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) size_bytes: u64,
    pub(super) modified_ms: i64,
}

/// A store with backups.
#[derive(Clone, Debug)]
pub(super) struct Repository {
    url: StoreUrl,
    store: Arc<dyn ObjectStore>,
    blocking: Blocking,
}

impl Repository {
    pub(super) fn open(broker: &Broker, url: &StoreUrl) -> Result<Self, ApiError> {
        let store = broker.stores.open(url).map_err(store_error)?;
        Ok(Self::new(url, store, broker.env.blocking))
    }

    pub(super) fn new(url: &StoreUrl, store: Arc<dyn ObjectStore>, blocking: Blocking) -> Self {
        Self { url: url.clone(), store, blocking }
    }

    /// The same repository, through another handle of its store.
    pub(super) fn with_store(&self, store: Arc<dyn ObjectStore>) -> Self {
        Self { store, ..self.clone() }
    }

    pub(super) fn url(&self) -> &StoreUrl {
        &self.url
    }

    /// The ids of all backups, oldest first.
    pub(super) async fn ids(&self) -> Result<Vec<String>, ApiError> {
        let listed = self.list(BACKUPS, |key| Description::id_of_key(key).map(str::to_owned)).await?;
        Ok(listed.into_keys().collect())
    }

    /// The id for a backup that begins now. It is greater than all others, even if a clock was ahead before.
    pub(super) async fn next_id(&self, now: Timestamp) -> Result<String, ApiError> {
        let newest = self.ids().await?.last().and_then(|id| time_of_id(id));
        let time = newest.map_or(now.get(), |newest| now.get().max(newest + 1));
        id_of_time(time).ok_or_else(|| {
            ApiError::new(Reason::Internal, format!("the time {time} is out of range: check the clocks"))
        })
    }

    /// The description of a backup, or of the newest one.
    ///
    /// # Errors
    /// `BACKUP_NOT_FOUND`; `DATA_LOSS`; the errors of a store.
    pub(super) async fn description(&self, id: Option<&str>) -> Result<Description, ApiError> {
        let not_found =
            |what: &str| ApiError::new(Reason::BackupNotFound, format!("{} has {what}", self.url));
        let id = match id {
            Some(id) if time_of_id(id).is_some() => id.to_owned(),
            Some(_) => return Err(invalid("backup", "an id has the form 20261226T050000.123Z")),
            None => self.ids().await?.pop().ok_or_else(|| not_found("no backup: check the address"))?,
        };
        let key = Description::key(&id);
        let missing = not_found(&format!("no backup {id}: list the backups for their ids"));
        let decode = move |bytes: Bytes| decode_json(&bytes).filter(|found: &Description| found.id == id);
        self.read(&key, DESCRIPTION_BYTES_MAX, decode).await?.ok_or(missing)
    }

    /// Writes a description. From then on the backup exists.
    pub(super) async fn put_description(&self, description: Description) -> Result<(), ApiError> {
        let key = Description::key(&description.id);
        let bytes = self.blocking.run(move || encode_json(&description)).await;
        if bytes.len() as u64 > DESCRIPTION_BYTES_MAX {
            let message = "the consumer groups have too many offsets for a backup: delete unused groups";
            return Err(quota("backup-description", message.to_owned()));
        }
        self.put(&key, bytes).await
    }

    /// The files of a partition.
    ///
    /// # Errors
    /// `DATA_LOSS` if the log is missing or damaged; the errors of a store.
    pub(super) async fn log(&self, partition: &SavedPartition) -> Result<ArchivedLog, ApiError> {
        let name: FileName = partition.log.parse().map_err(|_| self.damage(LOGS, "has no such name"))?;
        let key = format!("{LOGS}/{name}");
        let SavedPartition { log_start, end, .. } = *partition;
        let decode = move |bytes: Bytes| {
            let log = (FileName::of(&bytes) == name).then(|| ArchivedLog::decode(bytes))??;
            (log.log_start() == log_start && log.end() == end).then_some(log)
        };
        self.read(&key, LOG_BYTES_MAX, decode).await?.ok_or_else(|| self.damage(&key, "is missing"))
    }

    /// The part of a log that was appended until `at`, as a partition imports it.
    ///
    /// # Errors
    /// `DATA_LOSS` if the file in which that part ends is missing or damaged; the errors of a store.
    pub(super) async fn cut_log(&self, log: ArchivedLog, at: Timestamp) -> Result<ArchivedLog, ApiError> {
        if log.last_append_time() <= Some(at) {
            return Ok(log);
        }
        let find_end = move |reader: &FileReader| {
            let Some(end) = reader.end_at(at)? else { return Ok(None) };
            let time = append_time_from(reader, end.prev().unwrap_or_default())?;
            Ok(Some((end, time.unwrap_or(at))))
        };
        for file in log.files().iter().rev() {
            if file.first_append_time <= at
                && let Some((end, time)) = self.search_file(*file, find_end).await?
            {
                return Ok(log.cut(end, time));
            }
        }
        Ok(log.cut(log.log_start(), at))
    }

    /// The append time of the first record of a log; `None` if it has none, or if that cannot be read.
    pub(super) async fn first_append_time(&self, log: &ArchivedLog) -> Result<Option<Timestamp>, ApiError> {
        let start = log.log_start();
        let Some(file) = log.files().first() else { return Ok(None) };
        if start <= file.start {
            return Ok(Some(file.first_append_time));
        }
        match self.search_file(*file, move |reader| append_time_from(reader, start)).await {
            Err(error) if error.reason == Reason::DataLoss => Ok(None),
            found => found,
        }
    }

    /// Runs a search in an archive file, and downloads only the pieces that it reads.
    async fn search_file<T: Send + 'static>(
        &self,
        file: FileEntry,
        search: impl Fn(&FileReader) -> Result<T, FormatError> + Copy + Send + 'static,
    ) -> Result<T, ApiError> {
        let key = file.object_key();
        let mut pieces = Arc::new(FilePieces::default());
        for _ in 0..SEARCH_STEPS_MAX {
            let source = Arc::clone(&pieces);
            let found = self.blocking.run(move || search(&FileReader::open(source, &file)?)).await;
            let wanted = pieces.state().wanted.take();
            match (wanted, found) {
                (Some(range), _) => {
                    let bytes = self.get(&key, range.clone()).await?;
                    pieces.state().loaded.push((range, bytes));
                }
                (None, Ok(found)) => return Ok(found),
                (None, Err(_)) => pieces = Arc::default(),
            }
        }
        Err(self.damage(&key, "is damaged"))
    }

    /// Writes the log of a partition, unless the store has it intact.
    pub(super) async fn put_log(
        &self,
        id: PartitionId,
        log: &ArchivedLog,
    ) -> Result<SavedPartition, ApiError> {
        let bytes = log.encode();
        let saved = SavedPartition {
            id,
            log: FileName::of(&bytes).to_string(),
            log_start: log.log_start(),
            end: log.end(),
            size_bytes: log.size_bytes(),
        };
        // Earlier backups may need this object, and a write that fails could destroy it.
        match self.log(&saved).await {
            Ok(_) => {}
            Err(error) if error.reason == Reason::DataLoss => {
                self.put(&format!("{LOGS}/{}", saved.log), bytes).await?;
            }
            Err(error) => return Err(error),
        }
        Ok(saved)
    }

    /// The progress with this key; `None` if it is missing or damaged.
    pub(super) async fn uploaded(&self, key: &str) -> Result<Option<Uploaded>, ApiError> {
        let decode = |bytes: Bytes| {
            let StoredUploaded { log, last_batch } = decode_json(&bytes)?;
            Some(Uploaded { log: ArchivedLog::decode(BASE64_STANDARD.decode(log).ok()?.into())?, last_batch })
        };
        match self.read(key, LOG_BYTES_MAX, decode).await {
            Err(error) if error.reason == Reason::DataLoss => Ok(None),
            read => read,
        }
    }

    pub(super) async fn put_uploaded(&self, key: &str, uploaded: &Uploaded) -> Result<(), ApiError> {
        let log = BASE64_STANDARD.encode(uploaded.log.encode());
        self.put(key, encode_json(&StoredUploaded { log, last_batch: uploaded.last_batch })).await
    }

    /// Reads a whole file, and compares it with its entry.
    ///
    /// # Errors
    /// `DATA_LOSS` if it is missing or damaged; the errors of a store.
    pub(super) async fn check_file(&self, file: &FileEntry) -> Result<(), ApiError> {
        let key = file.object_key();
        let mut wrong = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let (size_bytes, hash) = self.hash_object(&key, file.size_bytes).await?;
            if size_bytes != file.size_bytes {
                return Err(
                    self.damage(&key, &format!("does not have its size of {} bytes", file.size_bytes))
                );
            } else if hash.as_ref() == file.name.0 {
                return Ok(());
            } else if wrong.contains(&hash.as_ref().to_vec()) {
                return Err(self.damage(&key, "has a wrong checksum"));
            }
            wrong.push(hash.as_ref().to_vec());
        }
        Err(self.unreliable(&key))
    }

    /// The size and the SHA-256 of an object. Stops reading once the size exceeds `bytes_max`.
    async fn hash_object(&self, key: &str, bytes_max: u64) -> Result<(u64, digest::Digest), ApiError> {
        let mut hasher = digest::Context::new(&digest::SHA256);
        let mut size_bytes = 0;
        while size_bytes <= bytes_max {
            let piece = self.get(key, size_bytes..size_bytes + PIECE_BYTES).await?;
            let piece_bytes = piece.len() as u64;
            size_bytes += piece_bytes;
            let update = move || {
                hasher.update(&piece);
                hasher
            };
            hasher = self.blocking.run(update).await;
            if piece_bytes < PIECE_BYTES {
                break;
            }
        }
        Ok((size_bytes, hasher.finish()))
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, ApiError> {
        retry(|| self.store.get(key, range.clone())).await.map_err(|error| match error.kind {
            StoreErrorKind::NotFound => self.damage(key, "is missing"),
            _ => store_error(error),
        })
    }

    /// The objects of a directory whose names are hashes.
    pub(super) async fn list_hashes(&self, directory: &str) -> Result<BTreeMap<FileName, Listed>, ApiError> {
        let name_of = |key: &str| {
            let text = key.strip_prefix(directory)?.strip_prefix('/')?;
            text.parse().ok().filter(|name: &FileName| name.to_string() == text)
        };
        self.list(directory, name_of).await
    }

    /// The objects of a directory, by what `recognize` returns for their keys. Others are left out.
    pub(super) async fn list<K: Ord>(
        &self,
        directory: &str,
        recognize: impl Fn(&str) -> Option<K>,
    ) -> Result<BTreeMap<K, Listed>, ApiError> {
        let list = || async {
            let mut objects = self.store.list(directory);
            let mut found = BTreeMap::new();
            let mut count = 0;
            while let Some(Object { key, size_bytes, modified_ms }) = objects.try_next().await? {
                count += 1;
                if count > OBJECTS_MAX {
                    let message = format!(
                        "{} has more than {OBJECTS_MAX} objects in {directory}/: use another store",
                        self.url
                    );
                    return Err(StoreError { kind: StoreErrorKind::Invalid, message });
                }
                found.extend(recognize(&key).map(|name| (name, Listed { size_bytes, modified_ms })));
            }
            Ok(found)
        };
        retry(list).await.map_err(store_error)
    }

    /// Makes the next backup treat a file as absent.
    pub(super) async fn mark_damaged(&self, name: FileName) -> Result<(), ApiError> {
        self.put(&format!("{DAMAGED}/{name}"), Bytes::from_static(b"upload this file again\n")).await
    }

    pub(super) async fn unmark_damaged(&self, name: FileName) -> Result<(), ApiError> {
        self.delete(format!("{DAMAGED}/{name}")).await
    }

    pub(super) async fn delete(&self, key: String) -> Result<(), ApiError> {
        retry(|| self.store.delete(&key)).await.map_err(store_error)
    }

    pub(super) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), ApiError> {
        retry(|| self.store.put_verified(key, bytes.clone())).await.map_err(store_error)
    }

    /// Reads and decodes an object; `None` if it does not exist.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        key: &str,
        bytes_max: u64,
        decode: impl FnOnce(Bytes) -> Option<T> + Clone + Send + 'static,
    ) -> Result<Option<T>, ApiError> {
        let mut wrong = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let bytes = match retry(|| self.store.get_all(key, bytes_max)).await {
                Ok(bytes) => bytes,
                Err(error) if error.kind == StoreErrorKind::NotFound => return Ok(None),
                Err(error) if error.kind == StoreErrorKind::Corrupt => {
                    return Err(self.damage(key, "is too large"));
                }
                Err(error) => return Err(store_error(error)),
            };
            let decode = decode.clone();
            match self.blocking.run(move || decode(bytes.clone()).ok_or_else(|| FileName::of(&bytes))).await {
                Ok(decoded) => return Ok(Some(decoded)),
                Err(hash) if wrong.contains(&hash) => {
                    return Err(self.damage(key, "is damaged, or a newer version has written it"));
                }
                Err(hash) => wrong.push(hash),
            }
        }
        Err(self.unreliable(key))
    }

    pub(super) fn damage(&self, key: &str, problem: &str) -> ApiError {
        ApiError::new(Reason::DataLoss, format!("{key} in {} {problem}", self.url))
            .with(meta::FILE, key)
            .with(meta::POSITION, 0)
    }

    fn unreliable(&self, key: &str) -> ApiError {
        let message = format!("each read of {key} in {} returns other bytes: check the store", self.url);
        ApiError::new(Reason::StoreUnavailable, message)
    }
}

/// The pieces of a file that were downloaded. A read of another piece fails, and notes its range.
#[derive(Debug, Default)]
struct FilePieces(Mutex<FilePiecesState>);

#[derive(Debug, Default)]
struct FilePiecesState {
    loaded: Vec<(Range<u64>, Bytes)>,
    wanted: Option<Range<u64>>,
}

impl FilePieces {
    fn state(&self) -> MutexGuard<'_, FilePiecesState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadAt for FilePieces {
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        let range = position..position.saturating_add(buf.len() as u64);
        let mut state = self.state();
        if let Some((_, bytes)) = state.loaded.iter().find(|(loaded, _)| *loaded == range) {
            return bytes.read_exact_at(buf, 0);
        }
        state.wanted.get_or_insert(range);
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// The append time of the first batch that has an offset from `offset` on.
fn append_time_from(reader: &FileReader, offset: Offset) -> Result<Option<Timestamp>, FormatError> {
    Ok(match reader.read(offset, offset, usize::MAX)? {
        BoundedRead::Batches(batches) => batches.first().map(|stored| stored.append_time),
        BoundedRead::TooLarge { append_time, .. } => Some(append_time),
    })
}

/// Repeats a call of a store while it fails in a way that may pass.
async fn retry<T, F>(call: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    for attempt in 1..ATTEMPTS_MAX {
        match call().await {
            Err(StoreError { kind: StoreErrorKind::Unavailable | StoreErrorKind::Corrupt, .. }) => {}
            result => return result,
        }
        sleep(RETRY_PAUSE * attempt).await;
    }
    call().await
}

/// The id for a time in milliseconds since 1970; `None` unless its year has four digits.
fn id_of_time(unix_ms: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok()?;
    let (year, month, day) = time.to_calendar_date();
    let month = u8::from(month);
    let (hour, minute, second, ms) = time.to_hms_milli();
    let id = format!("{year}{month:02}{day:02}T{hour:02}{minute:02}{second:02}.{ms:03}Z");
    (1000..=9999).contains(&year).then_some(id)
}

/// The inverse of [`id_of_time`].
pub(super) fn time_of_id(id: &str) -> Option<i64> {
    let two_digits = |at: usize| id.get(at..at + 2)?.parse::<u8>().ok();
    let month = Month::try_from(two_digits(4)?).ok()?;
    let date = Date::from_calendar_date(id.get(..4)?.parse().ok()?, month, two_digits(6)?).ok()?;
    let time = date.with_hms(two_digits(9)?, two_digits(11)?, two_digits(13)?).ok()?;
    let unix_ms = time.assume_utc().unix_timestamp() * 1_000 + id.get(16..19)?.parse::<i64>().ok()?;
    (id_of_time(unix_ms)? == id).then_some(unix_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_the_time_in_one_form() {
        assert_eq!(id_of_time(1_798_261_200_123).unwrap(), "20261226T050000.123Z");
        assert_eq!(time_of_id("20261226T050000.123Z"), Some(1_798_261_200_123));
        assert_eq!(id_of_time(i64::MAX), None);
        for other in
            ["", "20261226T050000.123Z/..", "20261326T050000.123Z", "20261226T050000.-12Z", "2026é226T"]
        {
            assert_eq!(time_of_id(other), None, "{other}");
        }
    }
}
