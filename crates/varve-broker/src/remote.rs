//! The cluster's store: setting it, checking that the servers can use it, and deleting the objects that no partition
//! names any more. `replicas` moves the files there.
//!
//! The cluster has a directory in the store, named after its id:
//!
//! ```text
//! identity-<id>             written when the store is set; a server that does not see it changes nothing
//! files/<upload>-<sha256>   archive files
//! garbage                   since when each of them is not named by any manifest
//! claims/<number>           the last rounds of the sweeper, which reveal a copy of the cluster
//! probes/                   test objects, which are deleted at once
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};
use varve_authz::{Action, Object};
use varve_controller::{ClusterStore, Command, NodeState};
use varve_env::store::{ObjectStore, StoreError, StoreErrorKind, StoreKind, StoreUrl};
use varve_replica::{FileEntry, Place, upload_of_key};
use varve_types::{ApiError, NodeId, Reason, Timestamp};

use crate::access::RequestContext;
use crate::archive_requests::LeaderArchive;
use crate::broker::Broker;
use crate::cluster::{ClusterView, MetadataState, next_change};
use crate::error::{metadata_error, store_error};
use crate::forward::BrokerRequest;
use crate::limits::{CHANGE_TIMEOUT, REPORTS_AT_ONCE};
use crate::local_topics::{Topic, TopicPartition};
use crate::stores::{Identity, NodeStores, StoreTask, decode_json, encode_json};

const FILES: &str = "files";
const GARBAGE: &str = "garbage";
const CLAIMS: &str = "claims";
const PROBES: &str = "probes";

/// Longest time that a server has for trying a store. An operator waits for the result.
const TRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Objects that are remembered as garbage. Further ones are found after these were deleted.
const GARBAGE_OBJECTS_MAX: usize = 200_000;

/// Limit of the object [`GARBAGE`], in bytes.
const GARBAGE_BYTES_MAX: u64 = 64 * GARBAGE_OBJECTS_MAX as u64;

/// Claims that are listed. It is more than the metadata keep, so a longer listing has one of another cluster.
const LISTED_CLAIMS_MAX: usize = 1000;

/// Objects that are deleted at the same time.
const DELETIONS_AT_ONCE: usize = 8;

/// What the servers must be able to do with a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreAccess {
    /// Read an object.
    Read {
        /// Its key.
        key: String,
    },
    /// Write, read, list and delete objects.
    Write,
}

/// For each server that has answered, whether it can use a store.
type StoreTrials = BTreeMap<NodeId, Result<(), ApiError>>;

impl Broker {
    /// Sets the store for topics with remote storage, or removes it. The present address replaces a lost identity.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; as [`Broker::try_store`]; `CHANGE_REFUSED` while a topic has remote storage, or has records
    /// in the present store that the new one lacks.
    pub async fn set_store(&self, ctx: &RequestContext, url: Option<StoreUrl>) -> Result<(), ApiError> {
        ctx.authorize_object(Action::Admin, Object::Cluster).await?;
        self.topics.barrier().await?;
        let state = self.view.state();
        let address = url.as_ref().map(StoreUrl::as_str);
        let unchanged = state.cluster_store().filter(|store| Some(store.url.as_str()) == address);
        if unchanged.is_none() {
            state.check_store_unused().map_err(metadata_error)?;
        }
        let directory = url.as_ref().map(|url| url.join(&self.view.identity.cluster_id));
        if let Some(directory) = &directory {
            self.try_store(directory, StoreAccess::Write).await?;
            if let Some(store) = unchanged
                && self.has_identity(directory, store.id).await?
            {
                return Ok(());
            }
        }
        if state.store().is_some() {
            self.check_files_are_in(directory.as_ref()).await?;
        }
        let store = match address.zip(directory) {
            Some((url, directory)) => {
                Some(ClusterStore { url: url.to_owned(), id: self.write_identity(&directory).await? })
            }
            None => None,
        };
        self.topics.change_metadata(Command::SetStore { store }).await?;
        tracing::info!(store = address, "the cluster's store was changed");
        Ok(())
    }

    async fn has_identity(&self, directory: &StoreUrl, id: u64) -> Result<bool, ApiError> {
        let store = self.stores.open(directory).map_err(store_error)?;
        match store.get(&Identity::Cluster(id).key(), 0..1).await {
            Ok(_) => Ok(true),
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(false),
            Err(error) => Err(store_error(error)),
        }
    }

    /// Gives a directory a new identity, which every server that answers must see. Returns its id.
    async fn write_identity(&self, directory: &StoreUrl) -> Result<u64, ApiError> {
        let id = self.env.entropy.next_u64();
        let key = Identity::Cluster(id).key();
        let body = Bytes::from_static(
            b"The servers of Varve recognize their store by this object. Do not delete it.\n",
        );
        let store = self.stores.open(directory).map_err(store_error)?;
        in_time(directory, store.put_verified(&key, body)).await.map_err(store_error)?;
        self.try_store(directory, StoreAccess::Read { key }).await?;
        Ok(id)
    }

    /// Checks that a directory has all files that partitions have in the present store.
    async fn check_files_are_in(&self, directory: Option<&StoreUrl>) -> Result<(), ApiError> {
        let sizes = match directory {
            Some(directory) => list_uploads(&*self.stores.open(directory).map_err(store_error)?).await?,
            None => BTreeMap::new(),
        };
        let mut missing = None;
        self.for_each_remote_file(|target, upload, file| {
            if missing.is_none() && sizes.get(&upload) != Some(&file.size_bytes) {
                missing = Some(target.to_string());
            }
        })
        .await?;
        let Some(partition) = missing else { return Ok(()) };
        let advice = match directory {
            Some(directory) => {
                format!("copy the directory {}/{FILES} to {directory}", self.view.identity.cluster_id)
            }
            None => "wait until retention has deleted them".to_owned(),
        };
        let message = format!("{partition} has records in the present store: {advice}, or delete the topic");
        Err(ApiError::new(Reason::ChangeRefused, message))
    }

    /// Visits each file that a manifest has in the cluster's store, with the id of its upload. Fails unless the leaders
    /// of all partitions answer.
    async fn for_each_remote_file(
        &self,
        mut visit: impl FnMut(&TopicPartition, u64, &FileEntry),
    ) -> Result<(), ApiError> {
        self.topics.barrier().await?;
        if self.view.state().may_lack_placements() {
            let message = "the controller has continued without lost servers, and may not know all partitions: \
                           replace these servers first";
            return Err(ApiError::new(Reason::ChangeRefused, message));
        }
        let all = self.topics.all();
        let topics = all.values().filter(|topic| !topic.definition.is_internal());
        let targets: Vec<TopicPartition> = topics.flat_map(Topic::partitions).collect();
        let ask = |target: TopicPartition| {
            async move {
                let log = LeaderArchive::new(self, &target).archived_log().await?;
                Ok::<_, ApiError>((target, log))
            }
            .boxed()
        };
        let mut logs = stream::iter(targets).map(ask).buffered(REPORTS_AT_ONCE).boxed();
        while let Some((target, log)) = logs.try_next().await? {
            for file in log.files() {
                if let Place::Remote { upload } = file.place {
                    visit(&target, upload, file);
                }
            }
        }
        Ok(())
    }

    /// Tries a store from every server that answers. For [`StoreAccess::Write`], each one also reads an object that this server
    /// has written, so that a directory that is not shared is noticed. For that, at least one other server must answer. The
    /// caller must have authorized the request.
    ///
    /// # Errors
    /// `STORE_REJECTED` or `STORE_UNAVAILABLE`. The message names the servers that have failed, and why.
    pub async fn try_store(&self, url: &StoreUrl, access: StoreAccess) -> Result<(), ApiError> {
        let answers = match &access {
            StoreAccess::Read { key } => self.try_everywhere(url, key, &access).await,
            StoreAccess::Write => {
                let tried = self.try_writes(url).await;
                tried.unwrap_or_else(|error| BTreeMap::from([(self.view.this(), Err(error))]))
            }
        };
        let failures: BTreeMap<_, _> =
            answers.into_iter().filter_map(|(node, answer)| Some((node, answer.err()?))).collect();
        if failures.is_empty() {
            return Ok(());
        }
        let is_rejected = failures.values().any(|error| error.reason == Reason::StoreRejected);
        let reason = if is_rejected { Reason::StoreRejected } else { Reason::StoreUnavailable };
        Err(ApiError::new(reason, describe_failures(&self.view.state(), &failures)))
    }

    /// Fails if this server cannot write, or cannot tell whether it has a directory of its own.
    async fn try_writes(&self, url: &StoreUrl) -> Result<StoreTrials, ApiError> {
        let store = self.stores.open(url).map_err(store_error)?;
        let key = format!("{PROBES}/{:016x}", self.env.entropy.next_u64());
        in_time(url, store.put_verified(&key, probe_body())).await.map_err(store_error)?;
        let answers = self.try_everywhere(url, &key, &StoreAccess::Write).await;
        // Each server has tried a deletion, so a failure here only leaves a few bytes.
        drop(in_time(url, store.delete(&key)).await);
        let servers = self.view.state().nodes().filter(|node| node.state != NodeState::Lost).count();
        if url.kind() == StoreKind::Directory && servers > 1 && answers.len() == 1 {
            let message = format!("no other server confirms that {url} is shared: start one, and try again");
            return Err(ApiError::new(Reason::StoreUnavailable, message));
        }
        Ok(answers)
    }

    /// Lets each live server read the object `key`. With [`StoreAccess::Write`], it also writes one next to it.
    async fn try_everywhere(&self, url: &StoreUrl, key: &str, access: &StoreAccess) -> StoreTrials {
        let try_on = |node: NodeId| async move {
            let write = (*access == StoreAccess::Write).then(|| format!("{key}-{node}"));
            let tried = if node == self.view.this() {
                self.try_store_here(url.as_str(), key, write.as_deref()).await
            } else {
                let request: BrokerRequest =
                    BrokerRequest::TryStore { url: url.to_string(), read: key.to_owned(), write };
                self.forwarder.change_within(CHANGE_TIMEOUT, node, &request).await
            };
            // Any other error is from a server that is starting, stopping or unreachable, and says nothing about the store.
            let is_of_store =
                |error: &ApiError| matches!(error.reason, Reason::StoreRejected | Reason::StoreUnavailable);
            match tried {
                Err(error) if !is_of_store(&error) => None,
                answer => Some((node, answer)),
            }
        };
        let mut nodes = self.view.alive();
        nodes.retain(|node| self.view.state().node(*node).is_some());
        join_all(nodes.into_iter().map(try_on)).await.into_iter().flatten().collect()
    }

    /// This server's part of [`Broker::try_store`]: reads the object `read`, and writes and deletes the object `write`.
    pub(crate) async fn try_store_here(
        &self,
        url: &str,
        read: &str,
        write: Option<&str>,
    ) -> Result<(), ApiError> {
        let url: StoreUrl = url.parse().map_err(store_error)?;
        let store = self.stores.open(&url).map_err(store_error)?;
        let trial = async {
            store.get(read, 0..1).await?;
            if let Some(key) = write {
                probe(&*store, key).await?;
                store.list(PROBES).try_next().await?;
            }
            Ok(())
        };
        in_time(&url, trial).await.map_err(|error| match error.kind {
            StoreErrorKind::NotFound => ApiError::new(
                Reason::StoreRejected,
                format!("an object that another server sees in {url} is missing: all servers must share this store"),
            ),
            _ => store_error(error),
        })
    }
}

/// Deletes the files in the cluster's store that no manifest has named for the garbage age.
///
/// The files need no leases. Each upload has a key of its own, so a file that no manifest names can only be named again
/// by an upload or a branch that is in progress, and their requests time out long before the garbage age.
struct Sweeper<'a> {
    broker: &'a Broker,
    target: &'a ClusterStore,
    store: Arc<dyn ObjectStore>,
}

impl<'a> Sweeper<'a> {
    fn new(broker: &'a Broker, target: &'a ClusterStore) -> Self {
        Self { broker, target, store: broker.stores.open_identified(broker.stores.cluster_directory(target)) }
    }

    async fn round(&self) -> Result<(), ApiError> {
        let Self { broker, target, store } = self;
        if self.claim().await? == Claimed::Shared {
            // The other cluster may need what this one has taken for garbage, so all ages begin again.
            store.delete(GARBAGE).await.map_err(store_error)?;
            let directory = broker.stores.cluster_directory(target).url;
            let message = format!(
                "a copy of this cluster has used {directory}, and may need them: stop the copy or give it another store, \
                 and then delete {CLAIMS}/ there"
            );
            return Err(ApiError::new(Reason::ChangeRefused, message));
        }
        // The listing comes first. A file that is uploaded and committed during the round is then not in it.
        let mut unnamed: BTreeSet<u64> = list_uploads(&**store).await?.into_keys().collect();
        if !unnamed.is_empty() {
            broker
                .for_each_remote_file(|_, upload, _| {
                    unnamed.remove(&upload);
                })
                .await?;
        }
        let before = match store.get_all(GARBAGE, GARBAGE_BYTES_MAX).await {
            Ok(bytes) => Garbage::decode(&bytes),
            Err(error) if matches!(error.kind, StoreErrorKind::NotFound | StoreErrorKind::Corrupt) => None,
            Err(error) => return Err(store_error(error)),
        };
        let garbage =
            before.as_ref().unwrap_or(&Garbage::default()).after_round(&unnamed, broker.peers.append_time());
        if before.as_ref() != Some(&garbage) {
            store.put_verified(GARBAGE, garbage.encode()).await.map_err(store_error)?;
        }
        let age = broker.stores.timing().garbage_age;
        let expired = garbage.expired(broker.peers.retention_time(age), age);
        if !expired.is_empty() && broker.view.state().cluster_store() == Some(*target) {
            delete_uploads(&**store, &expired).await.map_err(store_error)?;
            tracing::info!(
                files = expired.len(),
                "deleted files that no topic needs from the cluster's store"
            );
        }
        Ok(())
    }

    /// Commits a random number to the metadata, and then writes it to the store.
    ///
    /// A cluster that was started from snapshots of the disks has the same id and the same store as its original, and
    /// neither can know which one it is. But their claims differ, and so each finds one that its metadata lack.
    async fn claim(&self) -> Result<Claimed, ApiError> {
        let Self { broker, store, .. } = self;
        let key_of = |claim: &u64| format!("{CLAIMS}/{claim:016x}");
        let listed = store.list(CLAIMS).map_ok(|object| object.key).take(LISTED_CLAIMS_MAX);
        let listed: Vec<String> = listed.try_collect().await.map_err(store_error)?;
        // After the listing, so that the metadata have the claims of a former leader.
        broker.topics.barrier().await?;
        let own: Vec<String> = broker.view.state().store_claims().iter().map(key_of).collect();
        if let Some((newest, older)) = own.split_last() {
            // While the store fails, no claim is added. The metadata would otherwise forget one that is still there.
            if !listed.contains(newest) {
                store.put_verified(newest, Bytes::new()).await.map_err(store_error)?;
            }
            for key in older.iter().filter(|key| listed.contains(key)) {
                store.delete(key).await.map_err(store_error)?;
            }
        }
        let claim = broker.env.entropy.next_u64();
        broker.topics.change_metadata(Command::ClaimStore { claim }).await?;
        store.put_verified(&key_of(&claim), Bytes::new()).await.map_err(store_error)?;
        Ok(if listed.iter().all(|key| own.contains(key)) { Claimed::Alone } else { Claimed::Shared })
    }
}

/// Whether another cluster has claimed the same directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claimed {
    Alone,
    Shared,
}

/// Tries the cluster's store periodically, for the health of this node. Never returns.
pub(crate) async fn probe_store(view: ClusterView, stores: NodeStores) {
    let key = format!("{PROBES}/server-{}", view.this());
    loop {
        let store = wait_for_store(&view).await;
        let probed = probe(&*stores.open_identified(stores.cluster_directory(&store)), &key).await;
        match (&probed, stores.is_up()) {
            (Err(error), None | Some(true)) => tracing::warn!(%error, "cannot use the cluster's store"),
            (Ok(()), Some(false)) => tracing::info!("the cluster's store works again"),
            _ => {}
        }
        stores.set_probe(Some(probed));
        let mut metadata = view.metadata.follow();
        let has_changed =
            metadata.wait_for(|state| state.cluster_store() != Some(&store)).map(|found| found.is_ok());
        tokio::select! {
            biased;
            true = has_changed => stores.set_probe(None),
            () = sleep(stores.timing().probe_interval) => {}
        }
    }
}

/// Sweeps the cluster's store periodically while this node leads the controller. Never returns.
pub(crate) async fn sweep_store(broker: Arc<Broker>) {
    loop {
        wait_for_store(&broker.view).await;
        sleep(broker.stores.timing().sweep_interval).await;
        sweep_if_leading(&broker).await;
    }
}

async fn sweep_if_leading(broker: &Broker) {
    let is_leading = broker.view.controller_leader() == Some(broker.view.this());
    let store = broker.view.state().cluster_store().cloned();
    let failure = match store {
        Some(store) if is_leading => Sweeper::new(broker, &store).round().await.err(),
        _ => None,
    };
    let describe =
        |error: ApiError| format!("has not deleted unused files from the cluster's store: {}", error.message);
    broker.stores.set_failed_task(StoreTask::Sweep, failure.map(describe));
}

/// Waits until the cluster has a store.
async fn wait_for_store(view: &ClusterView) -> ClusterStore {
    let mut metadata = view.metadata.follow();
    loop {
        if let Some(store) = metadata.borrow_and_update().cluster_store() {
            return store.clone();
        }
        next_change(&mut metadata).await;
    }
}

/// Writes, reads and deletes an object.
async fn probe(store: &dyn ObjectStore, key: &str) -> Result<(), StoreError> {
    store.put_verified(key, probe_body()).await?;
    store.delete(key).await
}

fn probe_body() -> Bytes {
    Bytes::from_static(b"Varve has written this object to test the store. It can be deleted.\n")
}

async fn in_time(
    url: &StoreUrl,
    calls: impl Future<Output = Result<(), StoreError>>,
) -> Result<(), StoreError> {
    timeout(TRY_TIMEOUT, calls).await.unwrap_or_else(|_| {
        let seconds = TRY_TIMEOUT.as_secs();
        let message = format!("{url} has not answered within {seconds} s: check the address and the network");
        Err(StoreError::new(StoreErrorKind::Unavailable, message))
    })
}

/// Names the servers, and describes the error of the first one. The others usually have the same.
fn describe_failures(metadata: &MetadataState, failures: &BTreeMap<NodeId, ApiError>) -> String {
    let name = |id: &NodeId| format!("{id} ({})", metadata.node(*id).map_or("", |node| node.name.as_str()));
    let Some((first, error)) = failures.first_key_value() else { return String::new() };
    let description = format!("server {} cannot use the store: {}", name(first), error.message);
    let others: Vec<String> = failures.keys().skip(1).map(name).collect();
    match others.len() {
        0 => description,
        1 => format!("{description}; it also fails on server {}", others.concat()),
        _ => format!("{description}; it also fails on the servers {}", others.join(", ")),
    }
}

/// The sizes of the archive files in the cluster's directory, by the ids of their uploads. Ids need much less memory
/// than keys. Other objects are ignored, and so never deleted.
async fn list_uploads(store: &dyn ObjectStore) -> Result<BTreeMap<u64, u64>, ApiError> {
    let mut sizes = BTreeMap::new();
    let mut objects = store.list(FILES);
    while let Some(object) = objects.try_next().await.map_err(store_error)? {
        sizes.extend(upload_of_key(&object.key).map(|upload| (upload, object.size_bytes)));
    }
    Ok(sizes)
}

async fn delete_uploads(store: &dyn ObjectStore, uploads: &BTreeSet<u64>) -> Result<(), StoreError> {
    let mut keys = Vec::new();
    let mut objects = store.list(FILES);
    while let Some(object) = objects.try_next().await? {
        if upload_of_key(&object.key).is_some_and(|upload| uploads.contains(&upload)) {
            keys.push(object.key);
        }
    }
    for keys in keys.chunks(DELETIONS_AT_ONCE) {
        try_join_all(keys.iter().map(|key| store.delete(key))).await?;
    }
    Ok(())
}

/// The uploads that no manifest named in the last round of the sweeper, with the time of the first such round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Garbage(BTreeMap<u64, Timestamp>);

impl Garbage {
    /// The garbage after a round at the time `now`. An upload that was named in between starts again.
    fn after_round(&self, unnamed: &BTreeSet<u64>, now: Timestamp) -> Self {
        let known = unnamed.iter().filter_map(|upload| Some((*upload, *self.0.get(upload)?)));
        let new = unnamed.iter().filter(|upload| !self.0.contains_key(upload)).map(|upload| (*upload, now));
        Self(known.chain(new).take(GARBAGE_OBJECTS_MAX).collect())
    }

    /// The uploads that have been garbage for `age`.
    fn expired(&self, now: Timestamp, age: Duration) -> BTreeSet<u64> {
        let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let expired = self.0.iter().filter(|(_, since)| now.get().saturating_sub(since.get()) >= age_ms);
        expired.map(|(upload, _)| *upload).collect()
    }

    /// JSON with a checksum. A damaged time could otherwise delete a file too early.
    fn encode(&self) -> Bytes {
        encode_json(&self.0)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        decode_json(bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use varve_env::store::{StoreFaults, Stores};

    use super::*;
    use crate::test_cluster::{CLUSTER_ID, TestCluster, anyone, register, until, within};

    const AGE: Duration = Duration::from_millis(100);

    fn round(before: &Garbage, unnamed: &[u64], now_ms: i64) -> (Garbage, Vec<u64>) {
        let now = Timestamp::new(now_ms);
        let garbage = before.after_round(&unnamed.iter().copied().collect(), now);
        let expired = garbage.expired(now, AGE).into_iter().collect();
        (garbage, expired)
    }

    #[test]
    fn upload_expires_only_if_no_round_has_found_it_named() {
        let (garbage, expired) = round(&Garbage::default(), &[1, 2], 1_000);
        assert!(expired.is_empty());
        let (garbage, expired) = round(&garbage, &[1, 3], 1_099);
        assert!(expired.is_empty());
        let (garbage, expired) = round(&garbage, &[1, 2, 3], 1_100);
        assert_eq!(expired, [1]);
        assert!(round(&garbage, &[2, 3], 0).1.is_empty(), "the clock was set back");
        assert!(round(&garbage, &[], 9_000).1.is_empty(), "all are named again");
        assert_eq!(round(&garbage, &[2, 3], 1_200).1, [2, 3]);
    }

    #[test]
    fn damaged_garbage_is_not_used() {
        let (garbage, _) = round(&Garbage::default(), &[1, u64::MAX], 1_000);
        let encoded = garbage.encode();
        assert_eq!(Garbage::decode(&encoded), Some(garbage));
        for position in 0..encoded.len() {
            let mut damaged = encoded.to_vec();
            damaged[position] ^= 1;
            assert_eq!(Garbage::decode(&damaged), None, "byte {position}");
        }
    }

    #[tokio::test]
    async fn store_is_only_set_if_it_works() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        let url: StoreUrl = "s3://bucket/prod".parse().unwrap();
        cluster.stores.set_faults(StoreFaults { down: true, ..StoreFaults::default() });
        let error = within(broker.set_store(&anyone(), Some(url.clone()))).await.unwrap_err();
        assert_eq!(error.reason, Reason::StoreUnavailable);
        assert!(error.message.starts_with("server 1 (node-1) cannot use the store: "), "{error}");
        assert_eq!(broker.view.state().store(), None);

        cluster.stores.set_faults(StoreFaults::default());
        let unshared = within(broker.try_store(&url, StoreAccess::Read { key: "missing".to_owned() })).await;
        assert_eq!(unshared.unwrap_err().reason, Reason::StoreRejected);
        within(broker.set_store(&anyone(), Some(url.clone()))).await.unwrap();
        assert_eq!(broker.view.state().store(), Some(url.as_str()));
    }

    /// It would write a backup to its own disk if it lacked the mount, and led all partitions.
    #[tokio::test]
    async fn server_does_not_write_to_a_directory_while_no_other_one_answers() {
        let cluster = TestCluster::start(1).await;
        let broker = cluster.any();
        within(broker.view.metadata.propose(register("node-2"))).await.unwrap().unwrap();
        let write =
            async |url: &str| within(broker.try_store(&url.parse().unwrap(), StoreAccess::Write)).await;
        let error = write("/mnt/backups").await.unwrap_err();
        assert!(error.message.contains("no other server confirms that"), "{error}");
        write("s3://bucket/backups").await.unwrap();
    }

    /// A cluster with a store, and its directory there.
    async fn cluster_with_store() -> (TestCluster, StoreUrl) {
        let cluster = TestCluster::start(1).await;
        let url: StoreUrl = "/mnt/log".parse().unwrap();
        within(cluster.any().set_store(&anyone(), Some(url.clone()))).await.unwrap();
        (cluster, url.join(CLUSTER_ID))
    }

    /// Writes a file that no manifest names. Returns a function that tells whether it exists.
    async fn upload(cluster: &TestCluster, directory: &StoreUrl) -> impl Fn() -> bool + use<> {
        let key = format!("{FILES}/{:016x}-{:064x}", 1, 1);
        let stores = cluster.stores.clone();
        let directory = directory.clone();
        stores.open(&directory).unwrap().put(&key, "x".into()).await.unwrap();
        move || stores.objects(&directory).iter().any(|object| object.key == key)
    }

    async fn sweep(cluster: &TestCluster) -> String {
        within(sweep_if_leading(cluster.any())).await;
        cluster.any().stores.problems().join("; ")
    }

    #[tokio::test]
    async fn server_that_misses_the_identity_says_so_and_deletes_nothing() {
        let (cluster, directory) = cluster_with_store().await;
        let broker = cluster.any();
        let store = broker.view.state().cluster_store().cloned().unwrap();
        let set_again = async || within(broker.set_store(&anyone(), store.url.parse().ok())).await.unwrap();
        set_again().await;
        assert_eq!(broker.view.state().cluster_store(), Some(&store));

        cluster.stores.remove(&directory, &Identity::Cluster(store.id).key());
        let exists = upload(&cluster, &directory).await;
        until("the probe fails", async || (broker.stores.is_up() == Some(false)).then_some(())).await;
        assert!(broker.stores.problems()[0].contains("not the store that was set"));
        assert!(sweep(&cluster).await.contains("has not deleted unused files"));
        assert!(exists());

        set_again().await;
        until("the store works", async || sweep(&cluster).await.is_empty().then_some(())).await;
        until("the file is deleted", async || (sweep(&cluster).await.is_empty() && !exists()).then_some(()))
            .await;
    }

    #[tokio::test]
    async fn neither_a_cluster_nor_its_copy_deletes_files_until_an_operator_has_decided() {
        let (original, directory) = cluster_with_store().await;
        // More rounds than the metadata keep claims.
        for _ in 0..40 {
            assert_eq!(sweep(&original).await, "");
        }
        assert_eq!(original.stores.objects(&directory.join(CLAIMS)).len(), 2);
        let copy = TestCluster::start_beside(&original, CLUSTER_ID).await;
        let snapshot = original.any().view.state();
        let claims = snapshot.store_claims().iter().map(|claim| Command::ClaimStore { claim: *claim });
        for command in claims.chain([Command::SetStore { store: snapshot.cluster_store().cloned() }]) {
            within(copy.any().topics.change_metadata(command)).await.unwrap();
        }

        // The copy comes first, and deletes the claims that both know.
        for _ in 0..3 {
            assert_eq!(sweep(&copy).await, "");
        }
        let exists = upload(&original, &directory).await;
        for cluster in [&original, &copy, &original, &copy] {
            assert!(sweep(cluster).await.contains("a copy of this cluster"));
        }
        assert!(exists());

        let claims = directory.join(CLAIMS);
        original.stores.objects(&claims).iter().for_each(|claim| original.stores.remove(&claims, &claim.key));
        until("the file is deleted", async || (sweep(&original).await.is_empty() && !exists()).then_some(()))
            .await;
    }
}
