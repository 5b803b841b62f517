//! Reads archive files that are in an object store, through a cache in the memory of the node.
//!
//! [`FileReader`] is synchronous, and no thread may wait for the network. So [`RemoteCache::read`] only uses what is
//! cached. If that is not enough, it starts the downloads, and fails with a [`CacheMiss`]. The caller releases its
//! memory and its thread, waits in [`RemoteCache::load`], and repeats the read.
//!
//! The cache consists of *chunks*: byte ranges of files, each the result of one request. It keeps no open readers:
//! opening a file again from its cached header and footer takes less time than copying a piece of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use varve_archive::{FileEntry, FileName, FileReader, FormatError, ReadAt};
use varve_env::LogLimiter;
use varve_env::store::{ObjectStore, StoreError, StoreErrorKind};

use crate::ReadError;

/// The default size of a node's cache for files in stores, in bytes.
pub const REMOTE_CACHE_BYTES_DEFAULT: usize = 128 * 1024 * 1024;

/// Longest time that a read waits for a store without progress. Its downloads continue afterwards.
pub const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest time for a download, including the wait for its turn.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests to stores that a node runs at the same time for reads. Read-ahead only uses half of them.
const DOWNLOADS_MAX: usize = 32;
/// The smallest request, unless the file ends or the rest is cached. A chunk counts as at least this size.
const CHUNK_BYTES_MIN: u64 = 32 * 1024;
/// The largest request, unless a single batch is larger.
const CHUNK_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// How far downloads are ahead of a sequential reader at most.
const READ_AHEAD_BYTES_MAX: u64 = 3 * CHUNK_BYTES_MAX;
/// A file has a reader if it was used within this time.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
/// How long a pin protects a chunk that is not read. The client of a read can pause for any time.
const PIN_TIME: Duration = Duration::from_secs(2);
/// Pause before a load looks for room in a full cache again.
const ROOM_PAUSE: Duration = Duration::from_millis(10);
/// How long reads of a chunk fail after its download has failed. This limits the requests to a broken store, and
/// reports the failure to readers that do not wait.
const FAILURE_TIME: Duration = Duration::from_secs(1);
/// Chunks that were not used for this time are dropped.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// The stores with the files of a partition that are not local.
#[derive(Clone, Debug, Default)]
pub struct FileStores {
    /// The directory of this cluster in the cluster's store.
    pub remote: Option<Arc<dyn ObjectStore>>,
    /// The backup from which the topic was restored.
    pub backup: Option<Arc<dyn ObjectStore>>,
}

/// An archive file in a store.
#[derive(Clone, Debug)]
pub(crate) struct StoredFile {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) entry: FileEntry,
}

impl StoredFile {
    /// The bytes that usually suffice to open the file: its header, and its sparse index with the trailer.
    fn ends(&self) -> [Range<u64>; 2] {
        let size_bytes = self.entry.size_bytes;
        [0..size_bytes.min(1), size_bytes.saturating_sub(size_bytes / 512 + 4096)..size_bytes]
    }

    async fn download(&self, range: Range<u64>) -> Result<Bytes, StoreError> {
        let bytes = self.store.get(&self.entry.object_key(), range.clone()).await?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(self.damaged("the archive file is cut short"));
        }
        Ok(bytes)
    }

    fn damaged(&self, reason: impl fmt::Display) -> StoreError {
        let key = self.entry.object_key();
        let message =
            format!("cannot read {key} in the store: {reason}: if this persists, restore the object");
        StoreError::new(StoreErrorKind::Corrupt, message)
    }

    fn timed_out(&self, after: Duration) -> StoreError {
        let key = self.entry.object_key();
        unavailable(format!("the store has not sent {key} within {} s: check the store", after.as_secs()))
    }
}

/// An error after which the same read may succeed.
pub(crate) fn unavailable(message: impl Into<String>) -> StoreError {
    StoreError::new(StoreErrorKind::Unavailable, message)
}

/// How a read continues, if it is one of a sequence.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// The bytes that the read asks for.
    pub(crate) bytes: u64,
    /// The file after the one that is read, if it is in a store.
    pub(crate) next_file: Option<StoredFile>,
}

/// The parts of a file that a read needs, of which some are not cached. Pass it to
/// [`Partition::load`](crate::Partition::load).
#[derive(Clone, Debug)]
pub struct CacheMiss(Arc<Needed>);

#[derive(Debug)]
struct Needed {
    file: StoredFile,
    /// Includes what the read has found, so that this is not evicted for the rest.
    ranges: Vec<Range<u64>>,
}

/// Keeps loaded parts of a file in the cache, until it is dropped or they were not read for two seconds.
#[derive(Debug)]
pub struct CachePin {
    contents: Vec<SharedContent>,
}

/// Its download and the pins have the other references.
type SharedContent = Arc<watch::Sender<Content>>;

#[derive(Clone, Debug)]
enum Content {
    Loading,
    Loaded(Bytes),
    Failed {
        error: StoreError,
        at: Instant,
    },
    /// Only pins still refer to the chunk.
    Evicted,
}

#[derive(Debug)]
struct Chunk {
    end: u64,
    used: Instant,
    content: SharedContent,
}

impl Chunk {
    fn can_be_evicted(&self, now: Instant) -> bool {
        let is_pinned = Arc::strong_count(&self.content) > 1 && now < self.used + PIN_TIME;
        !is_pinned && !matches!(*self.content.borrow(), Content::Loading)
    }
}

/// The file of a chunk, and the position at which it begins. Partitions that share a file share its chunks.
type ChunkKey = (FileName, u64);

#[derive(Debug)]
struct State {
    capacity_bytes: u64,
    /// The memory of all chunks, including those that are loading.
    used_bytes: u64,
    /// The chunks of a file do not overlap.
    chunks: BTreeMap<ChunkKey, Chunk>,
    /// Whether [`drop_idle_chunks`] is running.
    has_timer: bool,
    warnings: LogLimiter,
}

/// The memory that a chunk counts as.
fn cost(range: &Range<u64>) -> u64 {
    (range.end - range.start).max(CHUNK_BYTES_MIN)
}

impl State {
    /// The chunk with this byte, and its start. Removes it instead if its download may be repeated.
    fn find(&mut self, name: FileName, position: u64) -> Option<(u64, &mut Chunk)> {
        let (&key, chunk) = self.chunks.range((name, 0)..=(name, position)).next_back()?;
        if chunk.end <= position {
            return None;
        }
        if matches!(*chunk.content.borrow(), Content::Failed { at, .. } if at.elapsed() >= FAILURE_TIME) {
            self.remove(key);
            return None;
        }
        Some((key.1, self.chunks.get_mut(&key)?))
    }

    /// The range of a new chunk that begins at `start`: up to `end`, the next chunk, or the end of the file.
    fn gap(&self, file: &FileEntry, start: u64, end: u64) -> Range<u64> {
        let next = self.chunks.range((file.name, start)..=(file.name, u64::MAX)).next();
        let limit = next.map_or(file.size_bytes, |(key, _)| key.1.min(file.size_bytes));
        start..end.max(start.saturating_add(CHUNK_BYTES_MIN)).min(limit)
    }

    fn remove(&mut self, key: ChunkKey) {
        let Some(chunk) = self.chunks.remove(&key) else { return };
        self.used_bytes -= cost(&(key.1..chunk.end));
        chunk.content.send_modify(|content| {
            if matches!(content, Content::Loaded(_)) {
                *content = Content::Evicted;
            }
        });
    }

    /// Evicts the least recently used chunks until `bytes` are free. Evicts none if that is not possible.
    fn make_room(&mut self, bytes: u64) -> bool {
        let fits = |state: &Self| state.used_bytes.saturating_add(bytes) <= state.capacity_bytes;
        if bytes == 0 || fits(self) {
            return true;
        }
        let now = Instant::now();
        let mut evictable = Vec::new();
        let mut kept_bytes = self.used_bytes;
        for (key, chunk) in self.chunks.iter().filter(|(_, chunk)| chunk.can_be_evicted(now)) {
            evictable.push((chunk.used, *key));
            kept_bytes -= cost(&(key.1..chunk.end));
        }
        if kept_bytes.saturating_add(bytes) > self.capacity_bytes {
            return false;
        }
        evictable.sort_unstable();
        for (_, key) in evictable {
            if fits(self) {
                break;
            }
            self.remove(key);
        }
        true
    }

    /// How many bytes are downloaded ahead of a reader that has come to `position`. The window grows with the cached
    /// bytes that the reader has passed. It shrinks with the number of files that are read, so that readers do not
    /// evict each other's chunks before they have read them.
    fn window(&self, name: FileName, position: u64, wanted_bytes: u64) -> u64 {
        let mut start = position;
        for (key, chunk) in self.chunks.range((name, 0)..(name, position)).rev() {
            if chunk.end < start {
                break;
            }
            start = key.1;
        }
        let now = Instant::now();
        let active = self.chunks.iter().filter(|(_, chunk)| now < chunk.used + ACTIVE_TIME);
        let files: BTreeSet<FileName> = active.map(|(key, _)| key.0).chain([name]).collect();
        let share = self.capacity_bytes / 4 / files.len() as u64;
        wanted_bytes.max((position - start).saturating_mul(2)).min(READ_AHEAD_BYTES_MAX).min(share)
    }

    fn warn(&mut self, error: &StoreError) {
        if let Some(skipped) = self.warnings.record() {
            tracing::warn!(%error, skipped, "cannot read records from a store");
        }
    }
}

/// The cache of a node. It has no memory and no timer while it is not used.
#[derive(Debug)]
pub(crate) struct RemoteCache {
    state: Mutex<State>,
    /// Has a permit for each download that may run.
    downloads: Semaphore,
    /// Held by the load that gets the next room in a full cache.
    room_queue: tokio::sync::Mutex<()>,
}

impl Default for RemoteCache {
    fn default() -> Self {
        let state = State {
            capacity_bytes: REMOTE_CACHE_BYTES_DEFAULT as u64,
            used_bytes: 0,
            chunks: BTreeMap::new(),
            has_timer: false,
            warnings: LogLimiter::default(),
        };
        Self {
            state: Mutex::new(state),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            room_queue: tokio::sync::Mutex::default(),
        }
    }
}

impl RemoteCache {
    pub(crate) fn set_capacity(&self, bytes: usize) {
        self.state().capacity_bytes = bytes as u64;
    }

    pub(crate) fn used_bytes(&self) -> usize {
        usize::try_from(self.state().used_bytes).unwrap_or(usize::MAX)
    }

    /// Calls `read` with the open file, of which it can only read the cached parts. Starts to download those that it
    /// lacks, and with `ahead` also those that follow. Never waits.
    pub(crate) fn read<T>(
        self: &Arc<Self>,
        file: StoredFile,
        ahead: Option<ReadAhead>,
        read: impl FnOnce(&FileReader) -> Result<T, FormatError>,
    ) -> Result<T, ReadError> {
        let source =
            Arc::new(CachedFile { cache: Arc::clone(self), entry: file.entry, accesses: Mutex::default() });
        let reader = FileReader::open(Arc::clone(&source) as Arc<dyn ReadAt>, &file.entry);
        let opening_reads = lock(&source.accesses).ranges.len();
        let is_open = reader.is_ok();
        let result = reader.and_then(|reader| read(&reader));
        let Accesses { mut ranges, failure } = std::mem::take(&mut *lock(&source.accesses));
        let ahead = ahead.zip(ranges[opening_reads..].last().cloned());
        match (result, failure) {
            (Ok(value), _) => {
                if let Some((ahead, last)) = ahead {
                    self.read_ahead(&file, last.start, &ahead);
                }
                Ok(value)
            }
            (Err(FormatError::Io(_)), Some(error)) => Err(ReadError::Store(error)),
            (Err(FormatError::Io(error)), None) if error.kind() == io::ErrorKind::WouldBlock => {
                if !is_open {
                    ranges.extend(file.ends());
                }
                if let Some((ahead, last)) = ahead {
                    let window = self.state().window(file.entry.name, last.start, ahead.bytes);
                    let end = last.start.saturating_add(window.min(CHUNK_BYTES_MAX));
                    ranges.push(last.start..end.min(file.entry.size_bytes));
                }
                let needed = Needed { file, ranges: merge(ranges) };
                // The caller may not wait: a `Fetch` of Kafka returns the records of its other partitions.
                drop(self.try_pin(&needed, self.has_no_queue()));
                Err(ReadError::NotCached(CacheMiss(Arc::new(needed))))
            }
            (Err(error), _) => Err(ReadError::Store(self.discard(&file, &ranges, &error))),
        }
    }

    /// Waits until the parts of a file that a read has missed are cached. May be cancelled.
    pub(crate) async fn load(self: &Arc<Self>, miss: &CacheMiss) -> Result<CachePin, StoreError> {
        let needed = &*miss.0;
        let deadline = Instant::now() + LOAD_TIMEOUT;
        let pin = timeout_at(deadline, self.pin(needed)).await.map_err(|_| {
            unavailable(
                "the cache for records from stores has no room: check the store, or read less at once",
            )
        })?;
        for content in &pin.contents {
            let mut content = content.subscribe();
            let ended = content.wait_for(|content| !matches!(content, Content::Loading));
            let ended = timeout_at(deadline, ended).await.map_err(|_| needed.file.timed_out(LOAD_TIMEOUT))?;
            if let Ok(Content::Failed { error, .. }) = ended.as_deref() {
                return Err(error.clone());
            }
        }
        Ok(pin)
    }

    /// Pins the needed chunks, once there is room for those that are missing.
    async fn pin(self: &Arc<Self>, needed: &Needed) -> CachePin {
        if let Some(pin) = self.try_pin(needed, self.has_no_queue()) {
            return pin;
        }
        let _turn = self.room_queue.lock().await;
        loop {
            match self.try_pin(needed, true) {
                Some(pin) => return pin,
                None => sleep(ROOM_PAUSE).await,
            }
        }
    }

    fn has_no_queue(&self) -> bool {
        self.room_queue.try_lock().is_ok()
    }

    /// Pins the needed chunks, and starts the downloads of the missing ones: all or none, so that no load keeps memory
    /// while it waits for more.
    fn try_pin(self: &Arc<Self>, needed: &Needed, may_download: bool) -> Option<CachePin> {
        let entry = &needed.file.entry;
        let mut state = self.state();
        let mut contents = Vec::new();
        let mut gaps = Vec::new();
        let mut position = 0;
        for range in &needed.ranges {
            position = range.start.max(position);
            while position < range.end {
                if let Some((_, chunk)) = state.find(entry.name, position) {
                    chunk.used = Instant::now();
                    contents.push(Arc::clone(&chunk.content));
                    position = chunk.end;
                } else {
                    let gap = state.gap(entry, position, range.end);
                    position = gap.end;
                    gaps.push(gap);
                }
            }
        }
        let has_room = gaps.is_empty() || (may_download && state.make_room(gaps.iter().map(cost).sum()));
        if !has_room {
            return None;
        }
        contents.extend(gaps.into_iter().map(|gap| self.start_download(&mut state, &needed.file, gap)));
        Some(CachePin { contents })
    }

    /// Starts the downloads for the window of a reader at `position`, unless they would delay other reads.
    fn read_ahead(self: &Arc<Self>, file: &StoredFile, mut position: u64, ahead: &ReadAhead) {
        if self.downloads.available_permits() <= DOWNLOADS_MAX / 2 || !self.has_no_queue() {
            return;
        }
        let entry = &file.entry;
        let mut state = self.state();
        let window = state.window(entry.name, position, ahead.bytes);
        let chunk_bytes = window.min(CHUNK_BYTES_MAX);
        let end = position.saturating_add(window);
        while position < end.min(entry.size_bytes) {
            if let Some((_, chunk)) = state.find(entry.name, position) {
                chunk.used = Instant::now();
                position = chunk.end;
                continue;
            }
            // Beyond the window, so that requests are large although the window moves in small steps.
            let gap = state.gap(entry, position, position.saturating_add(chunk_bytes));
            if !state.make_room(cost(&gap)) {
                return;
            }
            position = gap.end;
            self.start_download(&mut state, file, gap);
        }
        drop(state);
        if let Some(file) = ahead.next_file.clone().filter(|_| end > entry.size_bytes) {
            let mut ranges = file.ends().to_vec();
            ranges.push(0..chunk_bytes.min(file.entry.size_bytes));
            drop(self.try_pin(&Needed { file, ranges: merge(ranges) }, true));
        }
    }

    /// Adds a chunk for which there is room. Its download is a task, which continues without its readers.
    fn start_download(
        self: &Arc<Self>,
        state: &mut State,
        file: &StoredFile,
        range: Range<u64>,
    ) -> SharedContent {
        let key = (file.entry.name, range.start);
        let content = Arc::new(watch::Sender::new(Content::Loading));
        state.used_bytes += cost(&range);
        state
            .chunks
            .insert(key, Chunk { end: range.end, used: Instant::now(), content: Arc::clone(&content) });
        if !std::mem::replace(&mut state.has_timer, true) {
            drop(varve_env::spawn_task(drop_idle_chunks(Arc::downgrade(self))));
        }
        let cache = Arc::clone(self);
        let file = file.clone();
        drop(varve_env::spawn_task(async move { cache.download(&file, range).await }));
        content
    }

    async fn download(&self, file: &StoredFile, range: Range<u64>) {
        let key = (file.entry.name, range.start);
        let download = async {
            // The semaphore is never closed.
            let _turn = self.downloads.acquire().await;
            file.download(range).await
        };
        let result = timeout(DOWNLOAD_TIMEOUT, download).await;
        let mut state = self.state();
        let content = match result.unwrap_or_else(|_| Err(file.timed_out(DOWNLOAD_TIMEOUT))) {
            Ok(bytes) => Content::Loaded(bytes),
            Err(error) => {
                state.warn(&error);
                Content::Failed { error, at: Instant::now() }
            }
        };
        // A chunk is not evicted while it is loading.
        if let Some(chunk) = state.chunks.get_mut(&key) {
            chunk.used = Instant::now();
            chunk.content.send_replace(content);
        }
    }

    /// Drops the bytes that a read has used before it found damage. They may have been damaged on their way.
    fn discard(&self, file: &StoredFile, ranges: &[Range<u64>], error: &FormatError) -> StoreError {
        let error = file.damaged(error);
        let name = file.entry.name;
        let mut state = self.state();
        state.warn(&error);
        // The last access has found the damage. The others may belong to readers of intact parts.
        let Some(range) = ranges.last() else { return error };
        for (_, chunk) in state.chunks.range((name, 0)..(name, range.end)) {
            if chunk.end > range.start && matches!(*chunk.content.borrow(), Content::Loaded(_)) {
                chunk.content.send_replace(Content::Failed { error: error.clone(), at: Instant::now() });
            }
        }
        error
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Frees the memory of chunks that are no longer read. Ends when the cache is empty.
async fn drop_idle_chunks(cache: Weak<RemoteCache>) {
    loop {
        sleep(IDLE_TIME / 4).await;
        let Some(cache) = cache.upgrade() else { return };
        let mut state = cache.state();
        let now = Instant::now();
        let is_idle = |chunk: &Chunk| now >= chunk.used + IDLE_TIME && chunk.can_be_evicted(now);
        let idle: Vec<_> =
            state.chunks.iter().filter(|(_, chunk)| is_idle(chunk)).map(|(key, _)| *key).collect();
        for key in idle {
            state.remove(key);
        }
        if state.chunks.is_empty() {
            state.has_timer = false;
            return;
        }
    }
}

/// Sorts ranges, and joins those that touch each other.
fn merge(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let touches = next.start <= previous.end;
        if touches {
            previous.end = previous.end.max(next.end);
        }
        touches
    });
    ranges
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The cached bytes of a file, for one call of [`RemoteCache::read`].
#[derive(Debug)]
struct CachedFile {
    cache: Arc<RemoteCache>,
    entry: FileEntry,
    accesses: Mutex<Accesses>,
}

#[derive(Debug, Default)]
struct Accesses {
    /// The ranges that were read or missed, in this order.
    ranges: Vec<Range<u64>>,
    /// The error of a chunk that was needed.
    failure: Option<StoreError>,
}

impl ReadAt for CachedFile {
    /// Fails with [`io::ErrorKind::WouldBlock`] if a byte is not cached.
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        let end = position.checked_add(buf.len() as u64).filter(|end| *end <= self.entry.size_bytes);
        let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
        lock(&self.accesses).ranges.push(position..end);
        let mut filled = 0;
        while filled < buf.len() {
            let next = position + filled as u64;
            let found = self.cache.state().find(self.entry.name, next).map(|(start, chunk)| {
                chunk.used = Instant::now();
                (start, chunk.content.borrow().clone())
            });
            match found {
                Some((start, Content::Loaded(bytes))) => {
                    let rest = &bytes[(next - start) as usize..];
                    let len = rest.len().min(buf.len() - filled);
                    buf[filled..filled + len].copy_from_slice(&rest[..len]);
                    filled += len;
                }
                Some((_, Content::Failed { error, .. })) => {
                    lock(&self.accesses).failure = Some(error);
                    return Err(io::ErrorKind::Other.into());
                }
                _ => return Err(io::ErrorKind::WouldBlock.into()),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::future::{BoxFuture, join_all};
    use futures::stream::BoxStream;
    use varve_archive::{BoundedRead, FileWriter, StoredBatch};
    use varve_env::ManualClock;
    use varve_env::store::{MemoryStores, Object, StoreFaults, Stores};
    use varve_types::{BatchBuilder, Compression, Offset, PartitionId, Term, Timestamp};

    use super::*;

    const VALUE_BYTES: usize = 64 * 1024;

    /// A store that counts its reads.
    #[derive(Debug)]
    struct CountingStore {
        stores: MemoryStores,
        inner: Arc<dyn ObjectStore>,
        requests: AtomicU64,
        bytes: AtomicU64,
    }

    impl ObjectStore for CountingStore {
        fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
            self.inner.put(key, body)
        }

        fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
            self.requests.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(range.end - range.start, Ordering::Relaxed);
            self.inner.get(key, range)
        }

        fn list<'a>(&'a self, prefix: &'a str) -> BoxStream<'a, Result<Object, StoreError>> {
            self.inner.list(prefix)
        }

        fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
            self.inner.delete(key)
        }
    }

    struct Fixture {
        cache: Arc<RemoteCache>,
        store: Arc<CountingStore>,
    }

    impl Fixture {
        fn new() -> Self {
            let stores = MemoryStores::new(1, Arc::new(ManualClock::new(0)));
            stores.set_faults(StoreFaults { delay_max: Duration::from_millis(20), ..StoreFaults::default() });
            let inner = stores.open(&"s3://bucket/log".parse().unwrap()).unwrap();
            let store =
                CountingStore { stores, inner, requests: AtomicU64::new(0), bytes: AtomicU64::new(0) };
            Self { cache: Arc::default(), store: Arc::new(store) }
        }

        /// Stores a file with a batch for each offset. Also returns its bytes.
        async fn put(&self, offsets: Range<u64>) -> (StoredFile, Vec<u8>) {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push(Timestamp::new(0), None, Some(&vec![0; VALUE_BYTES]), &[]).unwrap();
            let batch = batch.build().unwrap();
            let mut writer = FileWriter::new(PartitionId::new(1), 0, Offset::new(offsets.start));
            let mut bytes = Vec::new();
            for offset in offsets.clone() {
                let batch = batch.clone().with_base_offset(Offset::new(offset));
                let stored = StoredBatch { term: Term::new(1), append_time: Timestamp::new(0), batch };
                writer.push(&stored, None, &mut bytes).unwrap();
            }
            let entry = writer.finish(Offset::new(offsets.end), &mut bytes).unwrap();
            self.store.put(&entry.object_key(), bytes.clone().into()).await.unwrap();
            (StoredFile { store: Arc::clone(&self.store) as _, entry }, bytes)
        }

        fn try_read(
            &self,
            file: &StoredFile,
            offset: u64,
            ahead: Option<ReadAhead>,
        ) -> Result<(), ReadError> {
            let offset = Offset::new(offset);
            let read = self
                .cache
                .read(file.clone(), ahead, |reader| reader.read(offset, offset.next(), usize::MAX))?;
            assert!(
                matches!(read, BoundedRead::Batches(batches) if batches[0].batch.base_offset() == offset)
            );
            let state = self.cache.state();
            assert!(state.used_bytes <= state.capacity_bytes);
            Ok(())
        }

        /// Reads one batch. Returns how often it had to wait.
        async fn read(
            &self,
            file: &StoredFile,
            offset: u64,
            ahead: impl Fn() -> Option<ReadAhead>,
        ) -> Result<u64, StoreError> {
            let mut pin = None;
            for waits in 0..10 {
                match self.try_read(file, offset, ahead()) {
                    Ok(()) => return Ok(waits),
                    Err(ReadError::NotCached(miss)) => {
                        drop(pin.take());
                        pin = Some(self.cache.load(&miss).await?);
                    }
                    Err(ReadError::Store(error)) => return Err(error),
                    Err(error) => panic!("{error}"),
                }
            }
            panic!("the read makes no progress");
        }

        /// Reads a whole file, slower than the store sends it. Returns how often it had to wait.
        async fn read_all(&self, file: &StoredFile, next_file: Option<&StoredFile>) -> u64 {
            let ahead = || Some(ReadAhead { bytes: 256 * 1024, next_file: next_file.cloned() });
            let mut waits = 0;
            for offset in file.entry.start.get()..file.entry.end.get() {
                waits += self.read(file, offset, ahead).await.unwrap();
                sleep(Duration::from_millis(30)).await;
            }
            waits
        }

        fn requests(&self) -> u64 {
            self.store.requests.load(Ordering::Relaxed)
        }

        fn downloaded_bytes(&self) -> u64 {
            self.store.bytes.load(Ordering::Relaxed)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn readers_share_small_downloads_that_are_dropped_when_idle() {
        let fixture = Fixture::new();
        let (file, _) = fixture.put(0..16).await;
        for read in join_all((0..20).map(|_| fixture.read(&file, 8, || None))).await {
            read.unwrap();
        }
        assert_eq!(fixture.requests(), 3, "header, footer and batch");
        assert!(fixture.downloaded_bytes() < 2 * VALUE_BYTES as u64);
        sleep(2 * IDLE_TIME).await;
        assert_eq!(fixture.cache.used_bytes(), 0);
        assert!(!fixture.cache.state().has_timer);
    }

    #[tokio::test(start_paused = true)]
    async fn sequential_reader_only_waits_at_its_start() {
        let fixture = Fixture::new();
        let (first, _) = fixture.put(0..64).await;
        let (second, _) = fixture.put(64..72).await;
        assert_eq!(fixture.read_all(&first, Some(&second)).await, 2);
        assert_eq!(fixture.read_all(&second, None).await, 0);
        assert!(fixture.requests() <= 12, "{} requests", fixture.requests());
        assert_eq!(fixture.downloaded_bytes(), first.entry.size_bytes + second.entry.size_bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn readers_of_many_files_make_progress_in_a_small_cache() {
        let fixture = Fixture::new();
        let mut files = Vec::new();
        for start in (0..64).step_by(8) {
            files.push(fixture.put(start..start + 8).await.0);
        }
        fixture.cache.set_capacity(2 * 1024 * 1024);
        join_all(files.iter().map(|file| fixture.read_all(file, None))).await;
        let size_bytes: u64 = files.iter().map(|file| file.entry.size_bytes).sum();
        assert!(fixture.downloaded_bytes() < 2 * size_bytes, "the readers evict each other's chunks");

        // Only one reader has room at a time.
        sleep(2 * IDLE_TIME).await;
        fixture.cache.set_capacity(3 * VALUE_BYTES);
        join_all(files.iter().map(|file| fixture.read_all(file, None))).await;

        sleep(2 * IDLE_TIME).await;
        fixture.cache.set_capacity(VALUE_BYTES);
        let error = fixture.read(&files[0], 4, || None).await.unwrap_err();
        assert!(error.message.contains("no room"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn damaged_bytes_are_downloaded_again_after_a_pause() {
        let fixture = Fixture::new();
        let (file, bytes) = fixture.put(0..3).await;
        let key = file.entry.object_key();
        let mut flipped = bytes.clone();
        flipped[bytes.len() / 2] ^= 1;
        for damaged in [flipped, bytes[..bytes.len() - 1].to_vec()] {
            fixture.store.put(&key, damaged.into()).await.unwrap();
            assert_eq!(fixture.read(&file, 1, || None).await.unwrap_err().kind, StoreErrorKind::Corrupt);
            fixture.store.put(&key, bytes.clone().into()).await.unwrap();
            let requests = fixture.requests();
            assert!(fixture.read(&file, 1, || None).await.is_err());
            assert_eq!(fixture.requests(), requests);
            sleep(FAILURE_TIME).await;
            fixture.read(&file, 1, || None).await.unwrap();
            sleep(2 * IDLE_TIME).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_store_only_fails_reads_that_need_it() {
        let fixture = Fixture::new();
        let (file, _) = fixture.put(0..8).await;
        fixture.read(&file, 1, || None).await.unwrap();
        fixture.store.stores.set_faults(StoreFaults { hangs: true, ..StoreFaults::default() });
        let began = Instant::now();
        assert_eq!(fixture.read(&file, 5, || None).await.unwrap_err().kind, StoreErrorKind::Unavailable);
        assert!(began.elapsed() < 2 * LOAD_TIMEOUT);
        fixture.try_read(&file, 1, None).unwrap();

        fixture.store.stores.set_faults(StoreFaults::default());
        sleep(LOAD_TIMEOUT).await;
        fixture.try_read(&file, 5, None).expect("the download has continued without its reader");
    }
}
